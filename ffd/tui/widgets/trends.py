"""Charts of utilization, queue depth and failures over the last 30 minutes. Every chart starts at zero."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from rich.segment import Segment
from rich.style import Style
from textual.strip import Strip

from ffd.core.overview_pages import OverviewPage
from ffd.tui import state_styles
from ffd.tui.widgets.lines import Lines

WINDOW_MINUTES = 30
BLOCKS = " ▁▂▃▄▅▆▇█"
LABEL_COLUMNS = 16


class Series(NamedTuple):
    """One chart. `values` ends at the current time, and `top` is the value of a full column."""

    label: str
    short_label: str
    summary: str
    detail: str
    values: Sequence[int]
    top: int
    style: Style


def series_of(page: OverviewPage) -> list[Series]:
    used, queued, failed = (
        [getattr(point, field) for point in page.trends] or [0]
        for field in ("used_permille", "queued_count", "failed_count")
    )
    unit = "GPUs" if page.resource == "gpus" else "CPUs"
    styles = [Style(color=f"color({color})") for color in (74, 178, 167)]
    peak = f"peak {max(failed):,}/{page.trend_step_ms // 1_000}s"
    return [
        Series(f"{unit} allocated", unit, f"{used[-1] // 10}%", f"low {min(used) // 10}%", used, 1_000, styles[0]),
        Series("Queued tasks", "Queue", f"{queued[-1]:,}", f"peak {max(queued):,}", queued, max(queued), styles[1]),
        Series("Failed attempts", "Failed", f"{sum(failed):,}", peak, failed, max(failed), styles[2]),
    ]


def chart(values: Sequence[int], top: int, window_count: int, width: int, height: int) -> list[str]:
    """Draw the last `window_count` values as columns, and return the lines from top to bottom.

    Time without data is blank, and zero is the lowest block. If a column covers several values, it shows the largest.
    """
    padded = [-1] * (window_count - len(values)) + list(values[-window_count:])
    levels = []
    highest = 8 * height - 1
    if height > 1:
        highest -= 2  # leaves a gap below the chart above
    for column in range(width):
        start = column * window_count // width
        value = max(padded[start : max(start + 1, (column + 1) * window_count // width)])
        if value < 0:
            levels.append(0)
        elif not value:
            levels.append(1)
        else:
            levels.append(max(2, round(highest * value / top)))
    return ["".join(BLOCKS[max(0, min(8, level - 8 * row))] for level in levels) for row in reversed(range(height))]


class TrendCharts(Lines, can_focus=False):
    """The three charts, one below the other if there is room and otherwise side by side."""

    has_cursor = False

    def __init__(self) -> None:
        super().__init__()
        self._page: OverviewPage | None = None
        self._strips: list[Strip] = []

    def show(self, page: OverviewPage | None) -> None:
        self._page, self._strips = page, []
        if page is not None and page.trend_step_ms and self.size.width > LABEL_COLUMNS:
            series, window_count = series_of(page), WINDOW_MINUTES * 60_000 // page.trend_step_ms
            is_stacked = self.size.height >= len(series)
            self._strips = (self._stacked if is_stacked else self._side_by_side)(series, window_count)
        self.update_lines()

    def on_resize(self) -> None:
        self.show(self._page)

    def _stacked(self, all_series: Sequence[Series], window_count: int) -> list[Strip]:
        height, width = self.size.height // len(all_series), self.size.width - LABEL_COLUMNS
        strips = []
        for series in all_series:
            labels = [(series.label, state_styles.PLAIN), (series.summary, series.style + state_styles.BOLD)]
            if height == 1:
                labels = [(f"{series.short_label:7}{series.summary}", state_styles.PLAIN)]
            labels += [(series.detail, state_styles.DIM), *[("", state_styles.PLAIN)] * height]
            lines = chart(series.values, series.top, window_count, width, height)
            for (text, style), line in zip(labels, lines, strict=False):
                strips.append(
                    Strip([Segment(f"{text:{LABEL_COLUMNS}.{LABEL_COLUMNS}}", style), Segment(line, series.style)])
                )
        return strips

    def _side_by_side(self, all_series: Sequence[Series], window_count: int) -> list[Strip]:
        labels_width = sum(len(series.short_label) + len(series.summary) + 4 for series in all_series) - 2
        width = max(1, (self.size.width - labels_width) // len(all_series))
        segments = []
        for series in all_series:
            (line,) = chart(series.values, series.top, window_count, width, 1)
            segments += [Segment(f"{series.short_label} "), Segment(series.summary, state_styles.BOLD)]
            segments += [Segment(f" {line}  ", series.style)]
        return [Strip(segments)]

    def count(self) -> int:
        return len(self._strips)

    def source(self, y: int) -> Any:
        return self._strips[y]

    def draw(self, y: int) -> Strip:
        return self._strips[y]
