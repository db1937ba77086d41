"""Verbs that change a workflow: cancel, suspend, resume, set; and `wait`, which waits for a change.

Each prints `handle state` after it. With several REFs all are tried; the first refusal decides the exit code.
Never here: waiting by asking again and again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import click
import msgspec

from ffd.cli import exit_codes, output, refs
from ffd.cli.session import KEY, DurationType, Session, Verb, pass_session
from ffd.errors import Refusal
from ffd.view import formatting, terminal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.core.commands import Done
    from ffd.core.pages import WorkflowPage

ENDED = ("succeeded", "failed", "cancelled")
WAIT_STATES = ("running", "suspended", *ENDED, "ended")
PRIORITY_MAX = 1000

REFS = click.argument("targets", type=refs.WORKFLOW, metavar="REF...", nargs=-1, required=True)


def each(session: Session, targets: tuple[refs.Target, ...], act: Callable[[Client, str], Awaitable[Done]]) -> int:
    """Act on each workflow; say how it is then."""

    async def say(client: Client, target: refs.Target) -> str:
        done = await act(client, target.workflow)
        return f"{done.handle} {done.state}"

    return each_of(session, targets, say)


def each_of(
    session: Session, targets: tuple[refs.Target, ...], act: Callable[[Client, refs.Target], Awaitable[str]]
) -> int:
    """Act on each REF; say how it went. Refusals of one do not keep the others from it."""

    async def work(client: Client) -> int:
        code = exit_codes.OK
        for target in targets:
            try:
                said = await act(client, target)
            except Refusal as refusal:
                for line in exit_codes.lines_of(refusal, about=target.workflow):
                    terminal.say(line)
                code = code or exit_codes.code_of(refusal)
                continue
            output.write(terminal.cell(said) + "\n")
        return code

    return session.call(work)


@click.command(cls=Verb)
@REFS
@click.option("--now", is_flag=True, help="Skip the `finally` tasks as well.")
@KEY
@pass_session
def cancel(session: Session, targets: tuple[refs.Target, ...], now: bool, key: str) -> int:
    """Cancel workflows: running tasks are stopped and nothing new starts, except `finally` tasks."""

    async def act(client: Client, ref: str) -> Done:
        done = await client.cancel(ref, now=now, key=key)
        return msgspec.structs.replace(done, state=formatting.state(done.state, "cancelled"))

    return each(session, targets, act)


@click.command(cls=Verb)
@REFS
@KEY
@pass_session
def suspend(session: Session, targets: tuple[refs.Target, ...], key: str) -> int:
    """Stop starting new tasks; running tasks continue."""
    return each(session, targets, lambda client, ref: client.suspend(ref, key=key))


@click.command(cls=Verb)
@REFS
@KEY
@pass_session
def resume(session: Session, targets: tuple[refs.Target, ...], key: str) -> int:
    """Continue suspended workflows."""
    return each(session, targets, lambda client, ref: client.resume(ref, key=key))


@click.command(cls=Verb)
@click.argument("targets", type=refs.TARGET, metavar="REF/TASK...", nargs=-1, required=True)
@click.option("--reject", is_flag=True, help="It does not start, and fails.")
@click.option("--reason", default="", metavar="TEXT", help="Why, for others to read.")
@KEY
@pass_session
def approve(session: Session, targets: tuple[refs.Target, ...], reject: bool, reason: str, key: str) -> int:
    """Let tasks start that wait for a person, or reject them.

    Those may who are named under `approve` in the workflow file, and administrators. `ffd why` shows who that is.
    """
    for target in targets:
        if target.item >= 0:
            raise click.BadParameter(f"an approval is for all items: write {target.workflow}/{target.task}")

    async def act(client: Client, target: refs.Target) -> str:
        done = await client.approve(target.workflow, target.task, reject=reject, reason=reason, key=key)
        return f"{done.handle}/{target.task} {'rejected' if reject else 'approved'}"

    return each_of(session, targets, act)


@click.command("set", cls=Verb)
@click.argument("target", type=refs.WORKFLOW, metavar="REF")
@click.argument("changes", nargs=-1, required=True, metavar="KEY=VALUE")
@KEY
@pass_session
def set_(session: Session, target: refs.Target, changes: tuple[str, ...], key: str) -> int:
    """Change a workflow that has not ended. KEY is priority (0-1000): it applies to tasks that have not started."""
    priority = -1
    for change in changes:
        name, equals, value = change.partition("=")
        if name != "priority" or not equals:
            raise click.BadParameter(f'"{change}": expected priority=NUMBER')
        if not value.isascii() or not value.isdecimal() or int(value) > PRIORITY_MAX:
            raise click.BadParameter(f'priority: expected a number from 0 to {PRIORITY_MAX}, got "{value}"')
        priority = int(value)
    return each(session, (target,), lambda client, ref: client.set_priority(ref, priority, key=key))


# ------------------------------------------------------------------------------------------------------------- wait


@click.command(cls=Verb)
@REFS
@click.option(
    "--timeout",
    "timeout_ms",
    type=DurationType(),
    default=0,
    help="Give up after this time, e.g. 90s or 5m, with exit code 8.",
)
@click.option(
    "--for", "wanted", type=click.Choice(WAIT_STATES), default="ended", show_default=True, help="The state to wait for."
)
@pass_session
def wait(session: Session, targets: tuple[refs.Target, ...], timeout_ms: int, wanted: str) -> int:
    """Wait until all of these workflows have ended, or have reached another state.

    Exit code: 0 if all did, 1 if one failed, 9 if one was cancelled (the first to do so counts), 8 after --timeout.
    """
    import anyio

    async def work(client: Client) -> int:
        code, handle = exit_codes.OK, ""
        pages = [await client.get(target.workflow) for target in targets]  # a wrong REF is told now, not in hours
        with anyio.move_on_after(timeout_ms / 1000 if timeout_ms else None):
            for page in pages:
                handle = page.handle
                found = _told(await until(client, page, wanted), wanted)
                code = code or found
            return code
        awaited = "has not ended" if wanted == "ended" else f"is not {wanted}"
        terminal.say(f"error: {handle} {awaited} after {terminal.duration(timeout_ms)}")
        return exit_codes.TIMED_OUT

    return session.call(work)


def _told(page: WorkflowPage, wanted: str) -> int:
    """Say how a workflow is now that it need not be waited for; the exit code that goes with it."""
    terminal.say(formatting.summary(page))
    if wanted == "ended":
        return exit_codes.BY_STATE[page.state]
    if wanted == page.state:
        return exit_codes.OK
    terminal.say(f"error: {page.handle} has ended ({page.state}) and can no longer be {wanted}")
    return exit_codes.BY_STATE[page.state] or exit_codes.FAILED


async def until(client: Client, page: WorkflowPage, wanted: str) -> WorkflowPage:
    """The workflow's page as soon as it is in `wanted` ("ended" = any end), or has ended otherwise.

    Watches from the commit that the first page reflects, so that no change falls between the two."""
    while page.state != wanted and page.state not in ENDED:
        # Use raw events so that `ffd wait` also works with daemons that predate public events.
        async for seen in client.watch(str(page.id), token=f"{page.number}.0"):
            if seen.gap or any(not event.task for event in seen.events):
                page = await client.get(str(page.id))
                if page.state == wanted or page.state in ENDED:
                    return page
        page = await client.get(str(page.id))
    return page
