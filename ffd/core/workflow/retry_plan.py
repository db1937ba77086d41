"""What runs again when a user retries an ended workflow. The rest is kept.

    what went wrong                              what runs again
    -------------------------------------------  -------------------------------------------------------
    main tasks failed or were cancelled          they, every task behind them, all finally tasks
    else finally tasks failed or were cancelled  they, and the finally tasks behind them
    else failures that `allow_failure` allows    as above; they are kept when anything else went wrong
    else the workflow, cancelled as it ended     all finally tasks

So no task keeps what it made of one that ran again, whether it had succeeded or not. Of a fan-out that failed in part
only the items that did not succeed run again, unless something before it does. With a mended document (`mended`) the
tasks that it changes count like those that failed. Called by `control`, and by `views` for a preview.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from ffd.core.model import Workflow
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.live import LiveTask, LiveWorkflow
from ffd.core.workflow.spec_diff import SpecDiff
from ffd.errors import Refusal

WANTED: Final = ("input", "expression")  # causes of a task that failed because a value was missing


class RetryPlan(msgspec.Struct, frozen=True):
    """`waiting`: tasks that start over, or are new. `partly`: tasks that keep what succeeded of them, and how many
    of their items run again. `lost`: tasks that succeeded, or of whose items some did, which counts no more only for a
    change of the document."""

    waiting: tuple[str, ...] = ()
    partly: tuple[tuple[str, int], ...] = ()
    lost: tuple[str, ...] = ()

    def names(self) -> dict[str, None]:
        """In an order that is always the same."""
        return dict.fromkeys((*self.waiting, *(name for name, _ in self.partly)))


def plan_retry(live: LiveWorkflow, mended: SpecDiff | None = None) -> RetryPlan:
    """Of an ended workflow. Refusal (conflict) when all went well, and the document changes nothing."""
    found = _again(live, mended.dag, mended.changed) if mended else _again(live, live.dag, frozenset())
    if live.row.state == "succeeded" and not found.names():
        message = f"{live.row.handle} succeeded: there is nothing to retry"
        raise Refusal(message, code="conflict", hint="to run all of it again, submit it again")
    if mended is None:
        return found
    anyway = _again(live, live.dag, frozenset()).waiting
    dropped = (name for name in (*found.waiting, *mended.gone) if name in live.tasks and name not in anyway)
    lost = tuple(name for name in dropped if _has_made_something(live.tasks[name]))
    return RetryPlan(found.waiting, found.partly, lost)


def _has_made_something(task: LiveTask) -> bool:
    return task.row.state == "succeeded" or any(item.state == "succeeded" for item in task.items)


def _again(live: LiveWorkflow, dag: Dag, changed: frozenset[str]) -> RetryPlan:
    """By the graph of `dag`. Tasks that are `changed` start over; new ones are among them."""
    states = {name: "changed" if name in changed else live.tasks[name].row.state for name in dag.names}
    wrong = [name for name, state in states.items() if state in ("failed", "cancelled", "changed")]
    counted = [name for name in wrong if states[name] != "failed" or not dag.is_excused(name)]
    first = counted or wrong
    if not first:
        return RetryPlan() if live.row.state == "succeeded" else RetryPlan(dag.finally_names)
    main = [name for name in first if not dag.vertices[name].is_final]
    again = dict.fromkeys(main or first)
    for name in tuple(again):
        if states[name] == "failed":
            again.update(dict.fromkeys(_wanted(live, dag, name)))
    _add_all_behind(dag, again)
    if main:
        again.update(dict.fromkeys(dag.finally_names))
    waiting: list[str] = []
    partly: list[tuple[str, int]] = []
    for name in filter(again.__contains__, dag.names):
        is_behind = any(need.task in again for need in dag.tasks[name].needs) or (main and dag.vertices[name].is_final)
        found = () if is_behind or name in changed else live.tasks[name].items
        if found and live.tasks[name].failed + live.tasks[name].cancelled:
            partly.append((name, live.tasks[name].failed + live.tasks[name].cancelled))
        else:
            waiting.append(name)
    return RetryPlan(tuple(waiting), tuple(partly))


def _wanted(live: LiveWorkflow, dag: Dag, name: str) -> Iterable[str]:
    """The allowed failures for want of whose outputs this task failed: without them it could never succeed."""
    cause = live.tasks[name].row.cause
    if cause is None or cause.kind not in WANTED:
        return ()
    return [need.task for need in dag.tasks[name].needs if live.tasks[need.task].row.state == "failed"]


def _add_all_behind(dag: Dag, again: dict[str, None]) -> None:
    walk = list(again)
    while walk:
        behind = [child for child, _ in dag.vertices[walk.pop()].children if child not in again]
        again.update(dict.fromkeys(behind))
        walk.extend(behind)


# ------------------------------------------------------------------------------------------------------------ refusals


def not_ended(row: Workflow) -> Refusal:
    return Refusal(f"{row.handle} is {row.state}: only an ended workflow can be retried", code="conflict")


def discarded_results_error(row: Workflow, lost: Sequence[str]) -> Refusal:
    """The document changes what had succeeded."""
    more = f" and {len(lost) - 10} more" if len(lost) > 10 else ""
    return Refusal(
        f"{row.handle}: what {', '.join(lost[:10])}{more} had made would be lost, because the document was changed",
        code="conflict",
        field="may_lose",
        hint="agree to that (`ffd retry --yes`), or leave these tasks as they were",
    )
