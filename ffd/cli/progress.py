"""Follow one workflow to its end, and tell how it goes: `--progress auto|tty|plain|json|quiet`.

A Follower reads the tasks once and then lives on events alone; a View tells them. Called by `run` and `submit --wait`.
Never here: the picture itself (`board`), the live drawing (`live`), ctrl+c (`interrupts`).
"""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING, Protocol, cast

import click

from ffd.cli import output, run_summary
from ffd.cli.logs import Printer
from ffd.cli.progress_text import reasons, sentence
from ffd.core.pages import EventPage, PublicEvent, WorkflowPage
from ffd.errors import only_error
from ffd.view import terminal
from ffd.view.workflow_tracker import Board, Change

if TYPE_CHECKING:
    from ffd.cli.interrupts import Interrupts
    from ffd.client.client import Client

MODES = ("auto", "tty", "plain", "json", "quiet")
START = "0.0"  # the beginning of the story
LOGS_SECONDS = 5  # after its end, for the last lines that its tasks printed
SILENCE_SECONDS = 10  # after so long without any event the plain view says what waits

progress_option = click.option(
    "--progress", type=click.Choice(MODES), default="auto", show_default=True, help="How progress is shown."
)


class View(Protocol):
    """Tells how a workflow goes. `told` is called for each event, in order, after the board took it in. `is_raw`: it
    wants the daemon's own events, which no board takes in."""

    is_raw: bool

    def begin(self, board: Board) -> None: ...

    def told(self, event: PublicEvent, changes: list[Change]) -> None: ...

    def ended(self, page: WorkflowPage, lines: list[str]) -> None:
        """`lines`: how it ended, for people (`ending`)."""
        ...

    def pause(self) -> None:
        """Leave the terminal to somebody else, until `resume`."""
        ...

    def resume(self) -> None: ...

    async def keep_fresh(self, client: Client) -> None:
        """Runs beside the events, until cancelled: for what no event tells (durations, reasons)."""
        ...


class Quiet:
    """Says nothing but why it failed."""

    is_raw = False

    def begin(self, board: Board) -> None:
        self.board = board

    def told(self, event: PublicEvent, changes: list[Change]) -> None:
        pass

    def ended(self, page: WorkflowPage, lines: list[str]) -> None:
        if page.state != "succeeded":
            terminal.say("\n".join(lines))

    def pause(self) -> None:
        pass

    def resume(self) -> None:
        pass

    async def keep_fresh(self, client: Client) -> None:
        pass


class Json(Quiet):
    """Each event as one JSON object per line on stdout; nothing else there."""

    is_raw = True  # existing scripts parse the raw event form

    def told(self, event: PublicEvent | EventPage, changes: list[Change]) -> None:
        output.write(output.encode(event) + "\n")


class Plain(Quiet):
    """One line per change of a task on stderr; fan-outs in tenths, each of their failures; why nothing goes on."""

    told_count = 0

    def told(self, event: PublicEvent, changes: list[Change]) -> None:
        self.told_count += 1
        for change in changes:
            terminal.say(f"{_clock(event.at_ms)} {sentence(change, event.at_ms)}")

    def ended(self, page: WorkflowPage, lines: list[str]) -> None:
        terminal.say("\n".join(lines))

    async def keep_fresh(self, client: Client) -> None:
        import anyio

        said: dict[str, str] = {}
        while True:
            before = self.told_count
            await anyio.sleep(SILENCE_SECONDS)
            if self.told_count == before:
                fresh = await reasons(client, self.board)
                for name, reason in fresh.items():
                    if said.get(name) != reason:
                        terminal.say(terminal.cell(f"{_clock(terminal.now_ms())} {name} waits: {reason}"))
                said = fresh


def _clock(at_ms: int) -> str:
    return time.strftime("%H:%M:%S", time.localtime(at_ms / 1000))


def make_view(mode: str) -> View:
    """The view for a mode; `auto`: live on a terminal, else plain."""
    if mode == "auto":
        mode = "tty" if sys.stderr.isatty() else "plain"
    if mode == "tty":
        from ffd.cli.live import Live

        return Live()
    return {"plain": Plain, "json": Json, "quiet": Quiet}[mode]()


class Follower:
    """Follows one workflow. `follow` may be called again, with another client, after it raised Unavailable: it
    continues where it was, and tells nothing twice.

    `document`: the file it was submitted from. `logs`: print what its tasks print; None = when it has one task.
    `known`: the commit up to which everything was told before, as when it is retried. `pretend`: the nodes that were
    simulated for it; a retry needs them again. `state`: where it is kept, if elsewhere than other commands look."""

    def __init__(
        self,
        workflow: int,
        handle: str,
        view: View,
        document: str = "",
        logs: bool | None = False,
        known: int = 0,
        pretend: str = "",
        state: str = "",
    ) -> None:
        self.workflow = workflow
        self.handle = handle
        self.view = view
        self.document = document
        self.known = known
        self.pretend = pretend
        self.state = state
        self.board: Board | None = None
        self.token = START
        self._wants_logs = logs
        self._printer: Printer | None = None
        self._cursor = ""  # of the logs

    @property
    def ref(self) -> str:
        return str(self.workflow)

    async def follow(self, client: Client, interrupts: Interrupts | None = None) -> WorkflowPage | None:
        """Tell everything until the workflow has ended; its last page. None: `interrupts` made us leave before."""
        import anyio

        if self.board is None:
            await self._begin(client)
        assert self.board is not None
        try:
            async with anyio.create_task_group() as group:
                group.start_soon(self.view.keep_fresh, client)
                if interrupts is not None:
                    group.start_soon(interrupts.listen, client, self, group.cancel_scope)
                async with anyio.create_task_group() as told:
                    told.start_soon(self._logs, client, self._printer)
                    if self.view.is_raw:
                        await self._raw_events(client, cast(Json, self.view))
                    else:
                        await self._events(client, self.board)
                    told.cancel_scope.deadline = anyio.current_time() + LOGS_SECONDS
                group.cancel_scope.cancel()
        except BaseExceptionGroup as errors:
            self.view.pause()
            raise only_error(errors) from None
        if interrupts is not None and interrupts.left:
            self.view.pause()
            return None
        page = await client.get(self.ref)
        is_printed = self._printer is not None and bool(self._printer.seen)
        again = {"--with": self.document, "--pretend": self.pretend}
        self.view.ended(page, await run_summary.lines(client, self.board, page, again, is_printed, self.state))
        return page

    async def _begin(self, client: Client) -> None:
        tasks = {page.name: page async for page in client.all_tasks(self.ref)}
        self.board = Board(self.handle, tasks.values())
        is_one = len(tasks) == 1 and not any(page.fanout for page in tasks.values())
        if self._wants_logs or (self._wants_logs is None and is_one):
            self._printer = Printer(tasks, is_one and all(page.replicas == 1 for page in tasks.values()))
        self.view.begin(self.board)

    async def _logs(self, client: Client, printer: Printer | None) -> None:
        """What the tasks print, on stdout, until the workflow has ended."""
        if printer is None:
            return
        async for batch in client.follow_log(self.ref, cursor=self._cursor):
            printer.take(batch.lines)
            self._cursor = batch.cursor
        printer.end()

    async def _events(self, client: Client, board: Board) -> None:
        """Apply each event to the board and pass it to the view, until the workflow ends."""
        async for batch in client.events(self.ref, token=self.token):
            for event in batch.events:
                changes = board.apply(event)
                commit, _, _ = event.id.partition(".")
                if int(commit) > self.known:
                    self.view.told(event, changes)
            self.token = batch.token

    async def _raw_events(self, client: Client, view: Json) -> None:
        """Pass each raw event to the view of `--progress json`. After a gap, resume from the last event received."""
        while True:
            async for page in client.watch(self.ref, token=self.token):
                if page.gap:
                    break
                for event in page.events:
                    if event.number > self.known:
                        view.told(event, [])
                self.token = page.token
            else:
                return
