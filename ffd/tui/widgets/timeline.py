"""Tasks on one scale of time, beside their columns.

TASK      STATE        TOOK  14:00            14:20            14:40
tokenize  succeeded   12m    ████████████
train     running     20m               ░░░░▒▒▒▒██████████████
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rich.segment import Segment
from textual.strip import Strip

from ffd.core.pages import TaskPage
from ffd.tui import state_styles
from ffd.tui.widgets.table import Table
from ffd.view import terminal

WAITS, TRIED, RUNS = "░", "▒", "█"
LEGEND = f"{WAITS} waits  {TRIED} attempts before  {RUNS} runs"
TITLE_COLUMNS = 16  # from one time on the scale to the next
NARROW = 100  # columns of a terminal on which only names stand beside the bars


class Timeline(Table):
    """From when the first task could run until now, or until the last one has ended."""

    def __init__(self, *more: Any) -> None:
        super().__init__(*more)
        self._begin_ms = self._end_ms = 0

    def room(self) -> int:
        return self.size.width // 3 if self.size.width >= NARROW else 30

    def arrange_rows(self, rows: Sequence[TaskPage]) -> Sequence[TaskPage]:
        self._begin_ms = min((page.opened_at_ms for page in rows if page.opened_at_ms), default=0)
        is_over = all(page.ended_at_ms or not page.opened_at_ms for page in rows)
        self._end_ms = max((page.ended_at_ms for page in rows), default=0) if is_over else 0
        return rows

    def _scale(self) -> tuple[int, float]:
        """Columns of the bars, and milliseconds of one."""
        columns = max(1, self.size.width - self.room() - 2)
        return columns, max(1, (self._end_ms or self._now_ms()) - self._begin_ms) / columns

    def titles(self) -> str:
        columns, column_ms = self._scale()
        times = [
            terminal.clock(round(self._begin_ms + place * column_ms)) if self._begin_ms else ""
            for place in range(0, columns - TITLE_COLUMNS // 2, TITLE_COLUMNS)
        ]
        return terminal.fit(super().titles(), self.room() + 2) + "".join(f"{text:<{TITLE_COLUMNS}}" for text in times)

    def draw(self, y: int) -> Strip:
        page: TaskPage = self._lines[y]
        beside = Strip(self.cells(page)).adjust_cell_length(self.room() + 2)
        return Strip([*beside, *self._bar(page)])

    def _bar(self, page: TaskPage) -> list[Segment]:
        if not page.opened_at_ms:
            return []
        columns, column_ms = self._scale()
        end_ms = page.ended_at_ms or self._now_ms()
        started_ms = page.started_at_ms or end_ms
        begin, start, end = (
            min(columns - 1, int((at_ms - self._begin_ms) / column_ms))
            for at_ms in (page.opened_at_ms, started_ms, end_ms)
        )
        ran = max(end - start, 1) if page.started_at_ms else 0
        waited = TRIED if page.attempt > 1 else WAITS
        return [
            Segment(" " * begin),
            Segment(waited * (start - begin), state_styles.DIM),
            Segment(RUNS * ran, state_styles.style(page.state)),
        ]
