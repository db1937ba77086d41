"""A Gantt chart of a workflow's tasks.

Example:
    TASK      STATE        TOOK  14:00            14:20            14:40
    tokenize  succeeded   12m    ████████████
    train     running     20m                ░░░░░░░██████████████
"""

from collections.abc import Sequence
from typing import Any

from rich.segment import Segment
from textual.strip import Strip

from ffd.core.pages import TaskPage
from ffd.display import formatting, terminal
from ffd.tui import state_styles
from ffd.tui.widgets.table import Table, pad_to_width

WAITS, TRIED, RUNS = "░", "▒", "█"
LEGEND = f"{WAITS} queued  {TRIED} past attempts  {RUNS} running"
TITLE_COLUMNS = 16  # distance between labels on the time axis
NARROW = 100  # below this terminal width, the table columns get a small fixed width


class Timeline(Table):
    """A task table with a time bar for each task.

    The time axis starts when the first task became ready. It extends to the current time, or to the end of the last
    task if all have finished.
    """

    def __init__(self, *more: Any) -> None:
        super().__init__(*more)
        self._begin_ms = self._end_ms = 0

    def available_width(self) -> int:
        return self.size.width // 3 if self.size.width >= NARROW else 30

    def arrange_rows(self, rows: Sequence[TaskPage]) -> Sequence[TaskPage]:
        self._begin_ms = min((page.opened_at_ms for page in rows if page.opened_at_ms), default=0)
        is_over = all(page.ended_at_ms or not page.opened_at_ms for page in rows)
        self._end_ms = max((page.ended_at_ms for page in rows), default=0) if is_over else 0
        return rows

    def _scale(self) -> tuple[int, float]:
        """Return the chart's width in columns and the number of milliseconds per column."""
        columns = max(1, self.size.width - self.available_width() - 2)
        return columns, max(1, (self._end_ms or self._now_ms()) - self._begin_ms) / columns

    def titles(self) -> str:
        columns, column_ms = self._scale()
        times = [
            terminal.clock(round(self._begin_ms + offset * column_ms)) if self._begin_ms else ""
            for offset in range(0, columns - TITLE_COLUMNS // 2, TITLE_COLUMNS)
        ]
        return pad_to_width(super().titles(), self.available_width() + 2, False) + "".join(
            f"{text:<{TITLE_COLUMNS}}" for text in times
        )

    def draw(self, y: int) -> Strip:
        page: TaskPage = self._lines[y]
        cells = Strip(self.cells(page)).adjust_cell_length(self.available_width() + 2)
        return Strip([*cells, *self._bar(page)])

    def as_selected(self, strip: Strip) -> Strip:
        """Leave the time bar as it is, because reverse video would swap its filled and empty parts."""
        split = self.available_width() + 1
        return Strip.join([super().as_selected(strip.crop(0, split)), strip.crop(split)])

    def _bar(self, page: TaskPage) -> list[Segment]:
        if not page.opened_at_ms:
            return []
        columns, column_ms = self._scale()
        end_ms = page.ended_at_ms or self._now_ms()
        started_ms = formatting.ran_since_ms(page) or end_ms
        begin, start, end = (
            min(columns - 1, int((at_ms - self._begin_ms) / column_ms))
            for at_ms in (page.opened_at_ms, started_ms, end_ms)
        )
        run_width = max(end - start, 1) if formatting.ran_since_ms(page) else 0
        wait_symbol = TRIED if page.attempt > 1 else WAITS
        return [
            Segment(" " * begin),
            Segment(wait_symbol * (start - begin), state_styles.DIM),
            Segment(RUNS * run_width, state_styles.style(page.state)),
        ]
