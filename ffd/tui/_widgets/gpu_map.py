"""A map of the cluster that draws one symbol per GPU, grouped by node.

Example:
    n-0101  ████████ ████████ ███·····
    n-0104  ▒▒▒▒▒▒▒▒ ········ ✗✗✗✗✗✗✗✗

Symbols:
    █  in use
    ▓  partly in use
    ·  free
    ▒  free, but the node is cordoned or draining
    ✗  the node is quarantined or lost

If the map does not fit on the screen, each node is reduced to a single symbol.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rich.segment import Segment
from textual.strip import Strip

from ffd._view import terminal
from ffd.core.pages import NodePage
from ffd.tui import _state_styles
from ffd.tui._widgets.lines import Lines

NAME_COLUMNS = 14
LEGEND = "█ used ▓ partly · free ▒ cordoned ✗ broken"
CLOSED = {"cordoned": "▒", "draining": "▒", "quarantined": "✗", "lost": "✗"}
STYLES = {
    "█": _state_styles.style("running"),
    "▓": _state_styles.style("running"),
    "·": _state_styles.style("succeeded"),
    "▒": _state_styles.style("wait"),
    "✗": _state_styles.style("failed"),
}


def gpu_symbols(node: NodePage) -> str:
    """Return one status symbol for each of a node's GPUs, in index order."""
    free = CLOSED.get(node.state, "·")
    free_millis = node.gpu_free_millis or (1_000,) * node.gpu_count
    if free == "✗":
        return free * len(free_millis)
    symbols = {0: "█", 1_000: free}
    return "".join(symbols.get(millis, "▓") for millis in free_millis)


def node_symbol(node: NodePage) -> str:
    """Return one symbol for a whole node. If the node's GPUs are in different states, return `▓` (partly used)."""
    distinct = set(gpu_symbols(node))
    return distinct.pop() if len(distinct) == 1 else "▓"


class GpuMap(Lines):
    """A widget that shows GPU usage with as many nodes per line as fit. Nodes without GPUs are omitted."""

    has_cursor = False

    def __init__(self) -> None:
        super().__init__()
        self._gpu_nodes: Sequence[NodePage] = ()
        self._rows: list[tuple[NodePage, ...]] = []
        self._is_compact = False  # draw one symbol per node instead of one per GPU

    def show(self, nodes: Sequence[NodePage]) -> None:
        """Replace the displayed nodes."""
        self._gpu_nodes = [node for node in nodes if node.gpu_count]
        self._arrange()
        self.update_lines()

    def on_resize(self) -> None:
        self._arrange()
        super().on_resize()

    def _arrange(self) -> None:
        """Group the nodes into lines, reusing unchanged line objects so that they are not redrawn."""
        max_gpus = max((node.gpu_count for node in self._gpu_nodes), default=1)
        nodes_per_line = max(1, (self.size.width - NAME_COLUMNS) // (max_gpus + 1))
        is_compact = len(self._gpu_nodes) > nodes_per_line * max(1, self.size.height)
        if is_compact != self._is_compact:
            self._is_compact = is_compact
            self.redraw()
        if is_compact:
            nodes_per_line = max(1, self.size.width - NAME_COLUMNS)
        rows = [
            tuple(self._gpu_nodes[start : start + nodes_per_line])
            for start in range(0, len(self._gpu_nodes), nodes_per_line)
        ]
        for y, (before, after) in enumerate(zip(self._rows, rows, strict=False)):
            if len(before) == len(after) and all(old is new for old, new in zip(before, after, strict=True)):
                rows[y] = before
        self._rows = rows

    def count(self) -> int:
        return len(self._rows)

    def source(self, y: int) -> Any:
        return self._rows[y]

    def draw(self, y: int) -> Strip:
        row = self._rows[y]
        name = terminal.fit(terminal.cell(row[0].name), NAME_COLUMNS - 2)
        segments = [Segment(f"{name:<{NAME_COLUMNS}}", _state_styles.DIM)]
        for node in row:
            symbols = node_symbol(node) if self._is_compact else f"{gpu_symbols(node)} "
            segments += [Segment(symbol, STYLES.get(symbol)) for symbol in symbols]
        return Strip(segments).simplify()
