"""The live view on a terminal, drawn in place with Rich: what runs, what failed, what waits and why, then counts.

Redrawn at most five times a second, and only as many lines as fit: the cost does not grow with the workflow.
Never here: what happened (`board`).
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from rich.console import Console
from rich.live import Live as RichLive
from rich.text import Text

from ffd.cli import progress_text
from ffd.core.pages import PublicEvent, WorkflowPage
from ffd.view import formatting, terminal
from ffd.view.workflow_tracker import WARNED, Board, Change, Row

if TYPE_CHECKING:
    from ffd.client.client import Client

REDRAW_SECONDS = 0.2
ASKS_EVERY = 10  # redraws: what waits and what runs is asked about every two seconds
BAR_COLUMNS = 20
ROWS_SHOWN = {"running": 10, "failed": 5, "waiting": 5}
RUNNING = ("running", "stopping", "launching", "admitted", "ended", "backoff")
STYLES = {
    "running": "cyan", "failed": "red", "succeeded": "green", "backoff": "yellow", "stopping": "yellow",
    "cancelled": "yellow", "unapproved": "yellow", "ready": "dim", "waiting": "dim",
}  # fmt: skip


class Live:
    """A View (see `progress`). It leaves a summary behind, and nothing of itself."""

    is_raw = False

    def __init__(self, console: Console | None = None) -> None:
        self.console = console or Console(file=sys.stderr, highlight=False, markup=False, emoji=False)
        self.reasons: dict[str, str] = {}
        self.steps: dict[str, str] = {}
        self.sweeps: dict[str, list[str]] = {}
        self.live: RichLive | None = None

    def begin(self, board: Board) -> None:
        self.board = board
        self.resume()

    def told(self, event: PublicEvent, changes: list[Change]) -> None:
        for change in changes:
            if change.word in ("failed", WARNED) and self.live is not None:
                style = "red" if change.word == "failed" else "yellow"
                self.live.console.print(Text(terminal.cell(progress_text.sentence(change, event.at_ms)), style))

    def ended(self, page: WorkflowPage, lines: list[str]) -> None:
        self.pause()
        terminal.say("\n".join(lines))

    def pause(self) -> None:
        if self.live is not None:
            self.live.stop()
            self.live = None

    def resume(self) -> None:
        self.live = RichLive(
            console=self.console,
            auto_refresh=False,
            transient=True,
            redirect_stdout=sys.stdout.isatty(),  # what tasks print appears above; a pipe or file gets it as it is
            get_renderable=lambda: self.draw(terminal.now_ms()),
        )
        self.live.start(refresh=True)

    async def keep_fresh(self, client: Client) -> None:
        import anyio

        turn = 0
        while True:
            if self.live is not None:
                self.live.refresh()
            if turn % ASKS_EVERY == 0:
                self.reasons = await progress_text.reasons(client, self.board)
                self.steps = await progress_text.steps(client, self.board)
                self.sweeps = await progress_text.sweeps(client, self.board)
            turn += 1
            await anyio.sleep(REDRAW_SECONDS)

    # ------------------------------------------------------------------------------------------------------ drawing

    def draw(self, now_ms: int) -> Text:
        """The whole view now."""
        board = self.board
        is_waiting = board.state == "running" and not board.verdict and not board.in_state(*RUNNING)
        head = f"{board.handle} {'waiting' if is_waiting else formatting.state(board.state, board.verdict)}"
        head += f"  {terminal.duration(now_ms - board.accepted_at_ms)}" if board.accepted_at_ms else ""
        text = Text(no_wrap=True, overflow="ellipsis").append(terminal.cell(head), "bold")
        self._rows(text, board.in_state(*RUNNING), "running", now_ms)
        self._rows(text, board.in_state("failed"), "failed", now_ms)
        self._rows(text, board.in_state("unapproved", "ready", "waiting"), "waiting", now_ms)
        text.append(f"\n  {formatting.counts(board.counts)}", "dim")
        return text

    def _rows(self, text: Text, rows: list[Row], group: str, now_ms: int) -> None:
        limit = min(ROWS_SHOWN[group], max(self.console.height // 4, 1))
        for row in rows[:limit]:
            line = f"\n  {formatting.shown(row.word):<10} {terminal.fit(row.name, 24):<24} {self._told(row, now_ms)}"
            text.append(terminal.fit(line, self.console.width), STYLES.get(row.word, ""))
            for item in self.sweeps.get(row.name, []) if group == "running" else []:
                text.append(terminal.fit(f"\n{'':<13}{terminal.cell(item)}", self.console.width))
        if len(rows) > limit:
            text.append(f"\n  ... and {len(rows) - limit} more {group}", "dim")

    def _told(self, row: Row, now_ms: int) -> str:
        """What is said of one task: a bar for a fan-out, else where it runs, why it failed or what it waits for."""
        since = terminal.duration(now_ms - row.since_at_ms) if row.since_at_ms else ""
        if row.word == "unapproved":
            return terminal.cell(f"`ffd approve {self.board.handle}/{row.name}`  {since}".strip())
        if row.fanout and row.word not in ("waiting", "ready"):
            return f"{bar(row)}  {since}"
        if row.word == "backoff":
            return terminal.cell(
                f"next try in {terminal.duration(row.retry_at_ms - now_ms)}, attempt {row.attempt} failed"
            )
        if row.word == "failed" and row.cause is not None:
            return terminal.cell(formatting.ended_how(row.cause))
        if row.word == "ready":
            return terminal.cell(f"{self.reasons.get(row.name, '')}  {since}".strip())
        if row.word == "waiting":
            return self._needs(row)
        where = ", ".join(row.nodes[:2]) + (f" +{len(row.nodes) - 2}" if len(row.nodes) > 2 else "")
        tries = f"attempt {row.attempt}" if row.attempt > 1 else ""
        return terminal.cell("  ".join(part for part in (since, self.steps.get(row.name), where, tries) if part))

    def _needs(self, row: Row) -> str:
        left = [need for need in row.page.needs if self.board.rows[need].word not in ("succeeded", "skipped")]
        if not left:
            return "runs at the end" if row.page.finally_ else ""
        return f"waits for {formatting.some(left, 3)}"


def bar(row: Row) -> str:
    """`━━━━━━──────────────  40/64  8 running, 1 failed`."""
    filled = row.settled_count * BAR_COLUMNS // max(row.item_count, 1)
    others = formatting.counts(
        {word: count for word, count in row.counts.items() if word not in ("succeeded", "ready")}
    )
    return f"{'━' * filled}{'─' * (BAR_COLUMNS - filled)}  {row.settled_count}/{row.item_count}  {others}".rstrip()
