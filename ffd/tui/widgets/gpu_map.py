"""Every GPU as one sign, node beside node:

    n-0101  ████████ ████████ ███·····
    n-0104  ▒▒▒▒▒▒▒▒ ········ ✗✗✗✗✗✗✗✗

█ in use, ▓ partly in use, · free, ▒ free on a node that takes no work, ✗ on a node that is quarantined or lost. When
there is no room for that, a node is one sign.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rich.segment import Segment
from textual.strip import Strip

from ffd.core.pages import NodePage
from ffd.tui import state_styles
from ffd.tui.widgets.lines import Lines
from ffd.view import terminal

NAME_COLUMNS = 14
LEGEND = "█ in use ▓ partly · free ▒ closed ✗ broken"
CLOSED = {"cordoned": "▒", "draining": "▒", "quarantined": "✗", "lost": "✗"}
STYLES = {"█": state_styles.style("running"), "▓": state_styles.style("running"), "·": state_styles.style("succeeded"),
          "▒": state_styles.style("wait"), "✗": state_styles.style("failed")}  # fmt: skip


def signs(node: NodePage) -> str:
    """Its GPUs, by index."""
    free = CLOSED.get(node.state, "·")
    known = node.gpu_free_millis or (1_000,) * node.gpu_count
    if free == "✗":
        return free * len(known)
    return "".join("█" if not millis else free if millis == 1_000 else "▓" for millis in known)


def sign(node: NodePage) -> str:
    """Its GPUs as one sign: `·` when all are free, `█` when none is."""
    found = set(signs(node))
    return found.pop() if len(found) == 1 else "▓"


class GpuMap(Lines):
    """As many nodes in a line as there is room for; nodes without GPUs are left out."""

    has_cursor = False

    def __init__(self) -> None:
        super().__init__()
        self._shown: Sequence[NodePage] = ()
        self._rows: list[tuple[NodePage, ...]] = []
        self._is_short = False  # a node is one sign

    def show(self, nodes: Sequence[NodePage]) -> None:
        """These are the nodes now."""
        self._shown = [node for node in nodes if node.gpu_count]
        self._arrange()
        self.update_lines()

    def on_resize(self) -> None:
        self._arrange()
        super().on_resize()

    def _arrange(self) -> None:
        """Lines whose nodes are all as before stay the same object."""
        most = max((node.gpu_count for node in self._shown), default=1)
        step = max(1, (self.size.width - NAME_COLUMNS) // (most + 1))
        is_short = len(self._shown) > step * max(1, self.size.height)
        if is_short != self._is_short:
            self._is_short = is_short
            self.draw_again()
        if is_short:
            step = max(1, self.size.width - NAME_COLUMNS)
        rows = [tuple(self._shown[start : start + step]) for start in range(0, len(self._shown), step)]
        for y, (before, now) in enumerate(zip(self._rows, rows, strict=False)):
            if len(before) == len(now) and all(one is other for one, other in zip(before, now, strict=True)):
                rows[y] = before
        self._rows = rows

    def count(self) -> int:
        return len(self._rows)

    def source(self, y: int) -> Any:
        return self._rows[y]

    def draw(self, y: int) -> Strip:
        row = self._rows[y]
        name = terminal.fit(terminal.cell(row[0].name), NAME_COLUMNS - 2)
        segments = [Segment(f"{name:<{NAME_COLUMNS}}", state_styles.DIM)]
        for node in row:
            shown = sign(node) if self._is_short else f"{signs(node)} "
            segments += [Segment(each, STYLES.get(each)) for each in shown]
        return Strip(segments).simplify()
