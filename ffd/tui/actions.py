"""What can be done from the dashboard: a table for workflows, for tasks and for nodes, and what `why` proposes.

Each action names the verb that the daemon must allow (`whoami`), asks one question, and says in one line what came of
it.
Never here: keys of screens that change nothing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from rich.text import Text

from ffd.core.model import TERMINAL
from ffd.core.pages import DrainPage, Explain, NodePage, TaskPage, WorkflowPage
from ffd.errors import Refusal
from ffd.tui import state_styles
from ffd.view import formatting, terminal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.core.commands import Done, NodesMarked

STOPS_SHOWN = 8
MIB = 1 << 20


class Action(NamedTuple):
    """`is_possible` with what is under the cursor; `preview`: what it would do, shown with the question. `is_typed`:
    the answer is a line, not yes or no."""

    key: str
    name: str
    verb: str
    is_possible: Callable[[Any], bool]
    question: Callable[[Any], str]
    act: Callable[[Client, Any, str], Awaitable[str]]
    preview: Callable[[Client, Any], Awaitable[Sequence[Text]]] | None = None
    is_typed: bool = False


def _done(done: Done) -> str:
    return f"{done.handle} {done.state}"


def _marked(marked: NodesMarked, word: str) -> str:
    count = marked.stopping_count
    stopping = f"; {count} attempt{' is' if count == 1 else 's are'} being stopped there" if count else ""
    return f"{', '.join(formatting.marked(marked, word))}{stopping}"


async def _cancel(client: Client, page: WorkflowPage, typed: str) -> str:
    done = await client.cancel(str(page.id))
    return f"{done.handle} {formatting.state(done.state, 'cancelled')}"


async def _suspend(client: Client, page: WorkflowPage, typed: str) -> str:
    return _done(await client.suspend(str(page.id)))


async def _resume(client: Client, page: WorkflowPage, typed: str) -> str:
    return _done(await client.resume(str(page.id)))


async def _retry(client: Client, page: WorkflowPage, typed: str) -> str:
    return _done(await client.retry(str(page.id)))


async def _preview_retry(client: Client, page: WorkflowPage) -> Sequence[Text]:
    return [state_styles.line(formatting.retry(await client.preview_retry(str(page.id))))]


async def _set_priority(client: Client, page: WorkflowPage, typed: str) -> str:
    if not typed.isdecimal():
        raise Refusal(f"a priority is a number from 0 to 1000, not {typed!r}")
    await client.set_priority(str(page.id), int(typed))
    return f"{page.handle} has priority {typed}"


class OfTask(NamedTuple):
    """What is under the cursor among the tasks of a workflow."""

    workflow: WorkflowPage
    page: TaskPage

    @property
    def label(self) -> str:
        return f"{self.workflow.handle}/{self.page.name}"


async def _approve(client: Client, task: OfTask, typed: str) -> str:
    await client.approve(str(task.workflow.id), task.page.name)
    return f"{task.label} approved"


async def _reject(client: Client, task: OfTask, typed: str) -> str:
    await client.approve(str(task.workflow.id), task.page.name, reject=True, reason=typed)
    return f"{task.label} rejected"


async def _cordon(client: Client, page: NodePage, typed: str) -> str:
    return _marked(await client.cordon([page.name], why=typed), "cordoned")


async def _uncordon(client: Client, page: NodePage, typed: str) -> str:
    return _marked(await client.uncordon([page.name]), "open")


async def _drain(client: Client, page: NodePage, typed: str) -> str:
    return _marked(await client.drain([page.name]), "drained")


async def _preview_drain(client: Client, page: NodePage) -> Sequence[Text]:
    return list(_stops(await client.preview_drain([page.name])))


def _stops(page: DrainPage) -> Iterator[Text]:
    if not page.stops:
        yield state_styles.line("nothing runs there")
    for stop in page.stops[:STOPS_SHOWN]:
        lost = f"loses {terminal.duration(stop.lost_ms)}" + ("" if stop.has_checkpoint else ", no checkpoint")
        where = f"can go to {formatting.some(stop.elsewhere, 2)}" if stop.elsewhere else "would wait for room"
        yield state_styles.line(f"stops {formatting.attempt(stop)}: {lost}; {where}")
    if len(page.stops) > STOPS_SHOWN:
        yield state_styles.line(f"and {len(page.stops) - STOPS_SHOWN} more")


def _which(page: WorkflowPage) -> str:
    """Two projects may have workflows of one name."""
    return f"{page.handle} ({page.project})"


OF_WORKFLOWS = (
    Action(
        "x", "cancel", "cancel", lambda page: page.state not in TERMINAL and not page.verdict,
        lambda page: f"Cancel {_which(page)} for good?", _cancel,
    ),
    Action(
        "s", "suspend", "suspend", lambda page: page.state == "running",
        lambda page: f"Suspend {_which(page)}? Running tasks continue, no new ones start.", _suspend,
    ),
    Action(
        "s", "resume", "resume", lambda page: page.state == "suspended", lambda page: f"Resume {_which(page)}?", _resume
    ),
    Action(
        "r", "retry", "retry", lambda page: page.state in ("failed", "cancelled"),
        lambda page: f"Retry {_which(page)}?", _retry, _preview_retry,
    ),
    Action(
        "e", "priority", "set_priority", lambda page: page.state not in TERMINAL,
        lambda page: f"priority of {page.handle}, 0 to 1000; it is {page.priority}", _set_priority, is_typed=True,
    ),
)  # fmt: skip
OF_TASKS = (
    Action(
        "a", "approve", "approve", lambda task: task.page.state == "unapproved",
        lambda task: f"Approve {task.label}, so that it starts?", _approve,
    ),
    Action(
        "A", "reject", "approve", lambda task: task.page.state == "unapproved",
        lambda task: f"why {task.label} is rejected, for others to read", _reject, is_typed=True,
    ),
)  # fmt: skip
OF_NODES = (
    Action(
        "u", "cordon", "cordon", lambda page: page.state in ("ready", "probation"),
        lambda page: f"Give {page.name} no new work? What runs there continues.", _cordon,
    ),
    Action(
        "u", "uncordon", "uncordon", lambda page: page.state in ("cordoned", "draining", "quarantined"),
        lambda page: f"Give {page.name} work again?", _uncordon,
    ),
    Action(
        "D", "drain", "drain", lambda page: page.state not in ("draining", "lost"),
        lambda page: f"Drain {page.name}? What runs there is stopped, and run again elsewhere.", _drain, _preview_drain,
    ),
    Action(
        "U", "cordon with reason", "cordon", lambda page: page.state in ("ready", "probation"),
        lambda page: f"why {page.name} is to take no new work, for others to read", _cordon, is_typed=True,
    ),
)  # fmt: skip


# ------------------------------------------------------------------------------------------------ what `why` proposes


class Remedy(NamedTuple):
    """A what-if that can be made true from here. Others need another document, or more nodes."""

    question: str
    verb: str
    apply: Callable[[Client, str], Awaitable[str]]  # for this workflow


def remedies(page: Explain) -> dict[int, Remedy]:
    """By the place of its hint, from 1: hints begin with one for each what-if."""
    found = {}
    for place, one in enumerate(page.what_ifs, start=1):
        keys = {change.partition("=")[0].partition(".")[0] for change in one.changes}
        if one.outcome == "starts" and len(keys) == 1 and (key := keys.pop()) in APPLY:
            verb, apply = APPLY[key]
            question = f"Set {' and '.join(one.changes)}? {page.subject} would start now."
            found[place] = Remedy(question, verb, _with_changes(apply, one.changes))
    return found


def _with_changes(apply: Apply, changes: Sequence[str]) -> Callable[[Client, str], Awaitable[str]]:
    async def work(client: Client, ref: str) -> str:
        for change in changes:
            key, _, value = change.partition("=")
            await apply(client, ref, key, value)
        return f"{' and '.join(changes)} set"

    return work


async def _apply_priority(client: Client, ref: str, key: str, value: str) -> None:
    await client.set_priority(ref, int(value))


async def _apply_uncordon(client: Client, ref: str, key: str, value: str) -> None:
    await client.uncordon([value])


async def _apply_quota(client: Client, ref: str, key: str, value: str) -> None:
    """Each level of the tenant's path that has a quota of it gets so much more, as in the what-if."""
    resource = key.removeprefix("quota.")
    more = int(value[1:-2]) * MIB if value.endswith("Mi") else int(value[1:])
    levels = (await client.get(ref)).project.split("/")
    for depth in range(len(levels) + 1):
        tenant = "/".join(levels[:depth]) or "/"
        for quota in await client.quotas(tenant):
            if quota.tenant == tenant and quota.resource == resource and quota.nominal is not None:
                nominal = quota.nominal + more
                await client.set_quota(
                    tenant, {resource: {"nominal": int(nominal) if nominal == int(nominal) else nominal}}
                )


Apply = Callable[["Client", str, str, str], Awaitable[None]]
APPLY: dict[str, tuple[str, Apply]] = {  # key of the change -> verb that it needs, and how
    "priority": ("set_priority", _apply_priority),
    "uncordon": ("uncordon", _apply_uncordon),
    "quota": ("set_quota", _apply_quota),
}
