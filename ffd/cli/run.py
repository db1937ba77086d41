"""The verb `run`: submit one document, follow it to its end, exit with its result.

Where nobody named an address and no daemon listens at the built-in one, a daemon runs inside this process (`embedded`).
"""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING

import click

from ffd.cli import embedded, exit_codes, output
from ffd.cli.interrupts import Interrupts
from ffd.cli.progress import START, Follower, make_view, progress_option
from ffd.cli.session import Session, Verb, pass_session, run_async, say_wait
from ffd.cli.source import STDIN, given_params, read_source, say_refusal
from ffd.cli.submit import Order, params_options
from ffd.errors import FfdError, PluginError, Refusal, Unavailable
from ffd.view import terminal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.contexts import Config
    from ffd.core.pages import WorkflowPage

OUTAGE_S = 30.0  # in which it is said once that the daemon cannot work
TAKE_OVER_MS = 3_000  # without the daemon that was there; a restart takes less
PRETEND = click.option(
    "--pretend", metavar="NxG:MODEL", default="", help="Simulate GPU nodes, e.g. 16x8:H100, when no daemon is running."
)
Begin = Callable[["Client"], Awaitable[Follower | int]]  # an exit code when there is nothing to follow


@click.command(cls=Verb)
@click.argument("file")
@params_options
@click.option("--logs/--no-logs", default=None, help="Show what the tasks print. By default when there is one task.")
@click.option("--detach", is_flag=True, help="Print the workflow's name and leave; needs a running daemon.")
@click.option("--state", metavar="DIR", default="", help="Where to keep the state when no daemon is running.")
@PRETEND
@progress_option
@pass_session
def run(
    session: Session,
    file: str,
    pairs: tuple[str, ...],
    params_file: str | None,
    priority: int | None,
    no_cache: bool,
    logs: bool | None,
    detach: bool,
    state: str,
    pretend: str,
    progress: str,
) -> int:
    """Run a workflow and watch it until it ends. FILE - reads it from stdin.

    No daemon is needed: if none is running, this command brings its own. ctrl+c asks whether to leave the workflow
    running or to cancel it; without a terminal it cancels. Press it again to leave at once.

    Exit code: 0 succeeded, 1 failed, 9 cancelled.
    """
    session.flags["state"] = state
    if state and session.config.chosen:
        raise click.UsageError(
            f"--state is for runs without a daemon, but {session.config.address.origin} names a daemon"
        )
    if logs and progress in ("json", "quiet"):
        raise click.UsageError(f"--logs cannot be combined with --progress {progress}")
    order = Order(
        read_source(file), *given_params(pairs, params_file), priority, secrets.token_hex(16), no_cache=no_cache
    )
    wants_logs = False if progress in ("json", "quiet") else logs

    async def begin(client: Client) -> Follower | int:
        try:
            result = await order.send(client, session)
        except Refusal as refusal:
            return say_refusal(refusal, order.source)
        if detach:
            output.write(terminal.cell(result.handle) + "\n")
            return exit_codes.OK
        for warning in result.warnings:
            terminal.say(f"warning: {warning}")
        if progress != "quiet":
            terminal.say(f"{result.handle} submitted to project {result.project}")
        document = "" if file == STDIN else file
        view = make_view(progress)
        return Follower(result.workflow, result.handle, view, document, wants_logs, pretend=pretend, state=state)

    return run_async(Run(session, begin, pretend, must_stay=detach).to_the_end)


def no_pretending(config: Config) -> click.UsageError:
    """The nodes are those of the daemon that is there."""
    return click.UsageError(f"--pretend is for runs without a daemon, but a daemon is running at {config.address.text}")


class Run:
    """One workflow that a command begins and follows to its end, with a daemon of its own where none runs. Survives the
    loss of somebody else's embedded daemon: then it continues with its own. `must_stay`: only a lasting daemon will do.
    """

    def __init__(self, session: Session, begin: Begin, pretend: str = "", must_stay: bool = False) -> None:
        self.session = session
        self.begin = begin
        self.pretend = pretend
        self.must_stay = must_stay
        self.interrupts = Interrupts(session.may_ask())
        self.follower: Follower | None = None
        self.said_until_s = -math.inf

    async def to_the_end(self) -> int:
        """Begin (once: an idempotency key sees to that), follow, and turn the end into an exit code."""
        before = START  # how far we were when a daemon was lost
        while True:
            is_embedded = self._must_embed()
            try:
                return await self._with_daemon(is_embedded)
            except Unavailable:
                reached = self.follower.token if self.follower else START
                if is_embedded or self.session.config.chosen or (reached == before and not self._must_embed()):
                    raise  # somebody is there, and of no use
                before = reached
                terminal.say("the daemon has stopped; looking for another one")
            except PluginError as error:
                if error.code != "conflict":
                    raise  # else another `ffd run` was quicker to start one: that will do

    def _must_embed(self) -> bool:
        config = self.session.config
        if config.chosen or embedded.is_listening(config.address.text):
            if self.pretend:
                raise no_pretending(config)
            return False
        if self.must_stay:
            raise Unavailable(
                "no daemon is running, and --detach needs one",
                hint="start one with `ffd daemon run`, in another terminal",
            )
        return True

    async def _with_daemon(self, is_embedded: bool) -> int:
        async with AsyncExitStack() as stack:
            if is_embedded:
                await stack.enter_async_context(embedded.daemon(self.session.config, self.pretend))
            client = await stack.enter_async_context(self.session.client())
            if not self.session.config.chosen:
                client.look_for(TAKE_OVER_MS)
            if self.follower is None:
                begun = await self.begin(client)
                if isinstance(begun, int):
                    return begun
                self.follower = begun
            client.tell_waits(self._say_outage)
            page = await self.follower.follow(client, self.interrupts)
            if is_embedded and page is not None:
                await embedded.say_unfinished(client, self.session.config)
            return self._code(page, is_embedded)

    def _say_outage(self, error: FfdError, left_s: float) -> None:
        """Once, although events and logs both wait. Not of what the picture of the progress asks in between."""
        now_s = time.monotonic()
        if left_s == math.inf and now_s >= self.said_until_s:
            self.said_until_s = now_s + OUTAGE_S
            say_wait(error, left_s)

    def _code(self, page: WorkflowPage | None, is_embedded: bool) -> int:
        if page is not None:
            return exit_codes.BY_STATE[page.state]
        handle = self.follower.handle if self.follower else ""
        if is_embedded:
            terminal.say(f"tasks of {handle} that are running continue; the others wait for a daemon")
            terminal.say(f"continue it:  {embedded.next_daemon(self.session.config)}")
        else:
            terminal.say(f"{handle} continues; wait for it with: ffd wait {handle}")
        return exit_codes.INTERRUPTED
