"""The `ffd restart` command, which restarts a running task on its nodes and from its checkpoints."""

import asyncio
from typing import TYPE_CHECKING

import click

from ffd.cli import exit_codes, hints, output, refs
from ffd.cli.lifecycle import embedded, spawn
from ffd.cli.refs import pinned
from ffd.cli.running.retry import PARAMS, updated_submission, warn_of_other_python, with_new_snapshot
from ffd.cli.running.submit import CODE
from ffd.cli.session import KEY, ClientCommand, Session, pass_session
from ffd.cli.source import Source, read_source, report_rejection
from ffd.display import terminal
from ffd.errors import Refusal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.core.commands import Restarted

POLL_S = 0.5


@click.command(cls=ClientCommand)
@click.argument("target", type=refs.TARGET, metavar="REF[/TASK]")
@click.option(
    "--with", "path", metavar="FILE", help="Use an updated workflow file and its code. Pass - to read from stdin."
)
@PARAMS
@CODE
@click.option("--without", multiple=True, metavar="NODE", help="Avoid this node for a day. Can be repeated.")
@click.option("--pause", is_flag=True, help="Suspend the run, and start the task only at `ffd resume`.")
@KEY
@pass_session
def restart(
    session: Session,
    target: refs.Target,
    path: str | None,
    pairs: tuple[str, ...],
    code_dir: str,
    without: tuple[str, ...],
    pause: bool,
    key: str,
) -> int:
    """Restart a running task, keeping its nodes and checkpoints.

    The task gets its grace period to save a checkpoint, and uses no retry. A task that is waiting for a retry starts at
    once. Everything is checked and uploaded first, so a refused restart stops nothing. You can omit TASK if only one
    task is active. For a finished run, use `ffd retry`.

    A run without `code` takes your files as they are now. A job that is still waiting does so too, and keeps its place.

    \b
      ffd restart llm/train
      ffd restart llm/train --with llm.yaml -p lr=2e-4
      ffd restart llm/train --without node-0042
      ffd restart llm/train --pause
    """
    if path is None and (pairs or code_dir):
        raise click.UsageError(f"{'-p' if pairs else '--code'} requires --with FILE, which can be the unchanged file")
    if target.attempt or target.rank >= 0:
        whole = refs.format_ref(target.workflow, target.task, target.item)
        raise click.BadParameter(f"an attempt or a rank cannot restart alone; specify {whole}")
    source = Source(b"", "") if path is None else read_source(path, code_dir)
    document = None if path is None else updated_submission(source, pairs)
    nodes = [node for names in without for node in names.split(",")]

    async def work(client: Client) -> int:
        nonlocal target
        try:
            target = await pinned(client, target)
            updated = document and await with_new_snapshot(client, target, document, source, code_dir)
            done = await client.restart(
                target.workflow, target.task, target.item, document=updated, without=nodes, pause=pause, key=key
            )
        except Refusal as refusal:
            return report_rejection(refusal, source)
        for warning in (*done.warnings, *done.preemptions):
            hints.warn(warning)
        if document:
            await warn_of_other_python(client, session, source, done.workflow)
        ref = refs.format_ref(done.handle, done.task or target.task, target.item)
        ref += f" ({done.restarted_count} items)" if done.restarted_count > 1 else ""
        if not (done.restarted_count or done.duplicate or document):
            lines = [f"{ref} keeps its place, and will run your files as they are now"]
        elif done.state == "suspended":
            resume = await _resume_command(client, session, done.handle)
            lines = [*await _wait_until_paused(client, done, ref), f"to continue: {resume}"]
        else:
            lines = [f"{ref} restarting"]
        output.write("".join(f"{terminal.cell(line)}\n" for line in lines))
        return exit_codes.OK

    return session.call(work)


async def _wait_until_paused(client: Client, done: Restarted, ref: str) -> list[str]:
    """Wait until the task no longer writes checkpoints, so that they are safe to edit. Return the lines to print."""
    terminal.say(f"waiting for {ref} to stop")
    while True:
        pages = [page async for page in client.all_tasks(str(done.workflow)) if done.task in ("", page.name)]
        if not any(page.counts.get("stopping") for page in pages):
            break
        await asyncio.sleep(POLL_S)
    until = f"; it keeps its nodes until {terminal.timestamp(done.held_until_at_ms)}" if done.held_until_at_ms else ""
    checkpoints = [f"checkpoints: {location}" for location in done.checkpoints]
    return [f"{ref} paused{until}", *checkpoints]


async def _resume_command(client: Client, session: Session, handle: str) -> str:
    """Return the shell command that resumes a paused run. A temporary daemon exits during the pause, so start one."""
    resume = f"{session.program()} resume {handle}"
    if (await client.status()).lifetime != "temporary":
        return resume
    if spawn.last_temporary(session.config.state.text) is None:
        return resume  # The daemon simulates nodes. It stays as long as its `ffd run`, and cannot be replaced.
    start = embedded.daemon_start_command(session.config)
    return f"{start}; {resume}"  # With `&&`, the run would stay paused if a daemon is already running.
