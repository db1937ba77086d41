"""Divide the screen between the overview's panels.

large terminal               small terminal
workflows | map              workflows
pending   | tenants          pending
alerts    | trends           alerts, map, tenants, trends
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from textual.geometry import Region

MIN_FRAMED_WIDTH, MIN_FRAMED_HEIGHT = 140, 28
MAP_WIDTH = 80  # with its frame, enough for a block of four racks of 16 nodes
# Each step grows a panel to this many lines of content, if it has that much to show and there is room. The first panel
# of a column gets the remaining lines.
SINGLE_STEPS = (
    ("workflows", 2), ("pending", 3), ("map", 4), ("tenants", 3), ("pending", 6), ("tenants", 5), ("workflows", 4),
    ("alerts", 3), ("workflows", 6), ("tenants", 8), ("map", 8), ("pending", 10), ("workflows", 10), ("map", 16),
    ("alerts", 6),
)  # fmt: skip
LEFT_STEPS = (("workflows", 6), ("pending", 6), ("alerts", 4), ("workflows", 12), ("pending", 10), ("alerts", 9))
RIGHT_STEPS = (("map", 8), ("tenants", 6), ("trends", 6), ("map", 18), ("trends", 9), ("tenants", 12), ("trends", 12))


def is_framed(width: int, height: int) -> bool:
    return width >= MIN_FRAMED_WIDTH and height >= MIN_FRAMED_HEIGHT


def regions(width: int, height: int, wanted: Mapping[str, int]) -> dict[str, Region]:
    """Place the panels in `wanted`, which gives the number of lines that each could fill, in display order."""
    if not is_framed(width, height):
        return _column(Region(0, 0, width, height), wanted, SINGLE_STEPS, 1)
    left_names = {name for name, _ in LEFT_STEPS}
    left = {name: lines for name, lines in wanted.items() if name in left_names}
    right = {name: lines for name, lines in wanted.items() if name not in left_names}
    split = width - max(width // 2, min(MAP_WIDTH, width - MIN_FRAMED_WIDTH // 2))
    return {
        **_column(Region(0, 0, split, height), left, LEFT_STEPS, 2),
        **_column(Region(split, 0, width - split, height), right, RIGHT_STEPS, 2),
    }


def _column(area: Region, wanted: Mapping[str, int], steps: Sequence[tuple[str, int]], frame: int) -> dict[str, Region]:
    """Stack panels in `area`. Each panel needs `frame` lines in addition to its content."""
    lines = dict.fromkeys(wanted, 1)
    spare = max(0, area.height - len(lines) * (1 + frame))
    for name, most in steps:
        if name in lines:
            extra = max(0, min(spare, min(most, wanted[name]) - lines[name]))
            lines[name] += extra
            spare -= extra
    lines[next(iter(lines))] += spare
    placed, y = {}, area.y
    for name, count in lines.items():
        placed[name] = Region(area.x, y, area.width, count + frame)
        y += count + frame
    return placed
