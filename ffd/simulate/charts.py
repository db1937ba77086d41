"""Inline SVG charts for the HTML report: stacked resource usage, queue length, and a Gantt chart of gangs.

The charts need no scripts, because tooltips are <title> elements. Every string from the input must pass through
`escape`. Colors are CSS classes (`t0`, `t1`, ...), so the report's style sheet can keep them legible in light and dark
mode.
"""

import math
from collections.abc import Mapping, Sequence
from html import escape
from itertools import accumulate
from typing import NamedTuple

from ffd.core.text import short_duration
from ffd.simulate.record import Bar
from ffd.simulate.result import Line, Plot, Result

WIDTH, LEFT, RIGHT, TOP, BOTTOM = 960, 56, 12, 10, 24
INNER = WIDTH - LEFT - RIGHT
HEIGHT = 220
LANE, GAP = 12, 2  # height and spacing of the rows in the Gantt chart
CHAR = 6.2  # approximate width of one character in a bar's label
_STEPS_S = (1, 5, 15, 60, 300, 900, 3_600, 10_800, 21_600, 43_200, 86_400, 2 * 86_400, 7 * 86_400, 30 * 86_400)


class Scale(NamedTuple):
    """The axis ranges that all results in a report share, so that their charts are comparable."""

    length_s: float
    used: float
    waiting: float


def scale_of(results: Sequence[Result]) -> Scale:
    plots = [result.plot for result in results]
    return Scale(
        max([0.0, *((result.end_ms - result.begin_ms) / 1_000 for result in results)]),
        max([1.0, *(level for plot in plots for level in (*plot.capacity, *_sums(plot)))]),
        max([1.0, *(level for plot in plots for line in plot.lines for level in line.waiting)]),
    )


def used_chart(result: Result, colours: Mapping[str, int], scale: Scale) -> str:
    """Draw each tenant's resource usage as a stacked area, with the cluster's capacity as a line."""
    plot = result.plot
    frame = _Frame(scale.length_s, scale.used, HEIGHT)
    parts = []
    below = [0.0] * len(plot.capacity)
    for line in plot.lines:
        above = [low + used for low, used in zip(below, line.used, strict=True)]
        mean = sum(line.used) / max(1, len(line.used))
        title = f"{line.tenant}: {mean:.1f} {result.unit}s on average"
        parts.append(
            f'<path class="t{colours[line.tenant]} area" d="{frame.band(below, above, plot.bin_s)}">'
            f"<title>{escape(title)}</title></path>"
        )
        below = above
    parts.append(
        f'<path class="capacity" d="{frame.steps(plot.capacity, plot.bin_s)}"><title>cluster capacity</title></path>'
    )
    return frame.svg(parts, f"{result.unit}s allocated, by project")


def waiting_chart(result: Result, colours: Mapping[str, int], scale: Scale) -> str:
    """Draw the number of pending gangs over time, with one line per tenant."""
    plot = result.plot
    frame = _Frame(scale.length_s, scale.waiting, HEIGHT)
    parts = []
    for line in plot.lines:
        title = f"{line.tenant}: at most {max(line.waiting, default=0):.1f} pending gangs"
        parts.append(
            f'<path class="t{colours[line.tenant]} line" d="{frame.steps(line.waiting, plot.bin_s)}">'
            f"<title>{escape(title)}</title></path>"
        )
    return frame.svg(parts, "pending gangs, by project")


def gantt(result: Result, colours: Mapping[str, int], scale: Scale) -> str:
    """Draw a Gantt chart of the attempts that used the most GPU time, or replica time if there are no GPUs."""
    lanes = _lanes(result.gantt)
    height = TOP + BOTTOM + max(1, len(lanes)) * (LANE + GAP)
    frame = _Frame(scale.length_s, 0, height)
    parts = []
    for row, bars in enumerate(lanes):
        y = TOP + row * (LANE + GAP)
        for bar in bars:
            x = frame.x((bar.begin_ms - result.begin_ms) / 1_000)
            width = max(1.0, frame.x((bar.end_ms - result.begin_ms) / 1_000) - x)
            where = f" on {bar.nodes}" if bar.nodes else ""
            title = (
                f"{bar.name} of {bar.tenant}: {bar.amount / 1_000:g} {result.unit}s in {bar.replicas} replicas{where}, "
                f"{span_text((bar.end_ms - bar.begin_ms) / 1_000)}, {bar.outcome}"
            )
            kind = f"t{colours.get(bar.tenant, len(colours))} bar {escape(bar.outcome)}"
            parts.append(
                f'<g><title>{escape(title)}</title><rect class="{kind}" x="{x:.1f}" y="{y}" width="{width:.1f}" '
                f'height="{LANE}" rx="2"/>{_label(bar, x, y, width)}</g>'
            )
    return frame.svg(parts, "gangs over time")


def _label(bar: Bar, x: float, y: int, width: float) -> str:
    max_chars = int((width - 6) / CHAR)
    if max_chars < 4:
        return ""
    text = bar.name if len(bar.name) <= max_chars else bar.name[: max_chars - 1] + "…"
    return f'<text class="inbar" x="{x + 3:.1f}" y="{y + LANE - 3}">{escape(text)}</text>'


def _lanes(bars: Sequence[Bar]) -> list[list[Bar]]:
    """Pack the bars into rows, putting each bar in the first row that is free at its start time."""
    lanes: list[list[Bar]] = []
    for bar in sorted(bars, key=lambda bar: (bar.begin_ms, -bar.amount, bar.name)):
        lane = next((lane for lane in lanes if lane[-1].end_ms <= bar.begin_ms), None)
        if lane is None:
            lanes.append([bar])
        else:
            lane.append(bar)
    return lanes


def _sums(plot: Plot) -> list[float]:
    return [sum(levels) for levels in zip(*(line.used for line in plot.lines), strict=True)]


def tenant_colors(results: Sequence[Result]) -> dict[str, int]:
    """Assign a color index to each plotted tenant. A tenant has the same color in all results."""
    lines: list[Line] = [line for result in results for line in result.plot.lines]
    return {name: number for number, name in enumerate(dict.fromkeys(line.tenant for line in lines))}


def span_text(seconds: float) -> str:
    """Format a duration in seconds with at most two units, e.g. `3m05s`."""
    return short_duration(round(seconds * 1_000) if seconds < 1 else int(seconds) * 1_000)


class _Frame:
    """The coordinate system of a chart.

    The x axis shows time in seconds. The y axis runs from 0 to `y_max`, and is omitted if `y_max` is 0.
    """

    def __init__(self, length_s: float, y_max: float, height: int) -> None:
        self.length_s = max(length_s, 1e-3)
        self.y_max = _round_up(y_max) if y_max else 0.0
        self.height = height

    def x(self, at_s: float) -> float:
        return LEFT + INNER * min(1.0, max(0.0, at_s / self.length_s))

    def y(self, level: float) -> float:
        return TOP + (self.height - TOP - BOTTOM) * (1 - level / self.y_max)

    def steps(self, levels: Sequence[float], bin_s: float) -> str:
        """Return the SVG path of a step function that holds each value in `levels` for `bin_s` seconds."""
        if not levels:
            return ""
        parts = [f"M{LEFT:.1f} {self.y(levels[0]):.1f}"]
        last = levels[0]
        for index, level in enumerate(levels):
            if level != last:
                parts.append(f"H{self.x(index * bin_s):.1f}V{self.y(level):.1f}")
                last = level
        return "".join([*parts, f"H{self.x(len(levels) * bin_s):.1f}"])

    def band(self, below: Sequence[float], above: Sequence[float], bin_s: float) -> str:
        """Return the SVG path of the area between two step functions."""
        if not above:
            return ""
        back = [f"V{self.y(below[-1]):.1f}"]
        for index in range(len(below) - 1, 0, -1):
            if below[index - 1] != below[index]:
                back.append(f"H{self.x(index * bin_s):.1f}V{self.y(below[index - 1]):.1f}")
        return self.steps(above, bin_s) + "".join(back) + f"H{LEFT:.1f}Z"

    def svg(self, parts: Sequence[str], label: str) -> str:
        bottom = self.height - BOTTOM
        lines = []
        step_s = next((step for step in _STEPS_S if self.length_s / step <= 10), self.length_s / 8)
        for at_s in accumulate([0.0] + [step_s] * int(self.length_s / step_s)):
            x = self.x(at_s)
            lines.append(f'<path class="grid" d="M{x:.1f} {TOP}V{bottom}"/>')
            lines.append(f'<text class="tick" x="{x:.1f}" y="{bottom + 15}" text-anchor="middle">{_tick(at_s)}</text>')
        for share in (0, 0.5, 1) if self.y_max else ():
            y = self.y(self.y_max * share)
            lines.append(f'<path class="grid" d="M{LEFT} {y:.1f}H{WIDTH - RIGHT}"/>')
            lines.append(
                f'<text class="tick" x="{LEFT - 6}" y="{y + 4:.1f}" text-anchor="end">{self.y_max * share:g}</text>'
            )
        inner = "".join([*lines, *parts])
        return (
            f'<svg viewBox="0 0 {WIDTH} {self.height}" role="img" aria-label="{escape(label)}" '
            f'xmlns="http://www.w3.org/2000/svg">{inner}</svg>'
        )


def _tick(at_s: float) -> str:
    return span_text(at_s).replace("h00m", "h").replace("d00h", "d").replace("m00s", "m") if at_s else "0"


def _round_up(level: float) -> float:
    """Round an axis maximum up so that the tick halfway up is a round number too, e.g. 47 to 50 or 5 to 6."""
    power = 10.0 ** math.floor(math.log10(level))
    factors = (1, 1.2, 1.6, 2, 3, 4, 5, 6, 8, 10) if power >= 10 else (2, 4, 6, 8, 10)
    return next(power * factor for factor in factors if power * factor >= level)
