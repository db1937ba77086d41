"""Draw a directed acyclic graph as text, in the style of `git log --graph`.

Each node takes one line. Edges run from top to bottom in columns, called lanes, to the left of the labels.
"""

from collections.abc import Mapping, Sequence

NODE = "\N{BLACK CIRCLE}"


def draw(order: Sequence[str], children: Mapping[str, Sequence[str]], labels: Mapping[str, str]) -> list[str]:
    """Return the lines of the drawing. `order` must list all nodes in topological order."""
    drawing = _Drawing()
    for name in order:
        drawing.node(name, labels[name])
        drawing.edges(children.get(name, ()))
    return drawing.lines


def width_count(order: Sequence[str], children: Mapping[str, Sequence[str]]) -> int:
    """Return an upper bound on the number of edge columns that `draw` needs for this graph."""
    waiting: set[str] = set()
    widest = 0
    for name in order:
        waiting.discard(name)
        waiting.update(children.get(name, ()))
        widest = max(widest, len(waiting) + 1)
    return widest


class _Drawing:
    """A partially drawn graph, which grows from top to bottom.

    Edges run downward in columns. `lanes[i]` is the node that the edge in column i leads to, or "" for a free column.
    """

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.lanes: list[str] = []
        self._current_lane = -1  # The column of the most recently drawn node.
        self._is_leaf = False  # Whether that node has no children.

    def node(self, name: str, label: str) -> None:
        is_root = name not in self.lanes
        above, self._current_lane = self._current_lane, self._lane_of(name)
        if is_root and self._is_leaf and above == self._current_lane:  # Separate unconnected nodes.
            self.lines.append(" ".join("│" if target and target != name else " " for target in self.lanes).rstrip())
        cells = ["│" if target else " " for target in self.lanes]
        cells[self._current_lane] = NODE
        self.lines.append(" ".join(cells).rstrip() + "  " + label)
        self.lanes[self._current_lane] = ""

    def edges(self, children: Sequence[str]) -> None:
        """Draw the edges from the current node to its children.

        Each child is reached through one column of the drawing. The first child that has no column yet takes over the
        current node's column. The edges to all other children branch sideways.
        """
        self._is_leaf = not children
        before = list(self.lanes)
        known = [child for child in children if child in self.lanes]
        fresh = [child for child in children if child not in self.lanes]
        targets = [self.lanes.index(child) for child in known]
        if fresh:
            self.lanes[self._current_lane] = fresh[0]
            before[self._current_lane] = ""
            targets += [self._lane_of(child) for child in fresh[1:]]
        if targets:
            self._turn(targets, before, goes_down=bool(fresh))
        while self.lanes and not self.lanes[-1]:
            self.lanes.pop()

    def _lane_of(self, name: str) -> int:
        if name in self.lanes:
            return self.lanes.index(name)
        if "" in self.lanes:
            lane = self.lanes.index("")
            self.lanes[lane] = name
            return lane
        self.lanes.append(name)
        return len(self.lanes) - 1

    def _turn(self, targets: list[int], before: list[str], *, goes_down: bool) -> None:
        """Draw a horizontal line that connects the current node to the columns in `targets`."""
        left, right = min(*targets, self._current_lane), max(*targets, self._current_lane)
        pieces: list[str] = []
        for lane in range(len(self.lanes)):
            is_old = lane < len(before) and bool(before[lane])
            inside = left <= lane <= right
            if lane == self._current_lane:
                cell = _NODE_TURNS[(left < lane, right > lane, goes_down)]
            elif lane in targets:
                cell = _TARGET_TURNS[(is_old, lane > left, lane < right)]
            elif is_old:
                cell = "│"
            else:
                cell = "─" if inside else " "
            pieces += [cell, "─" if left <= lane < right else " "]
        self.lines.append("".join(pieces).rstrip())


# The character below a node, keyed by whether it has an edge going (left, right, down).
_NODE_TURNS = {
    (False, True, True): "├",
    (True, False, True): "┤",
    (True, True, True): "┼",
    (False, True, False): "╰",
    (True, False, False): "╯",
    (True, True, False): "┴",
    (False, False, True): "│",
}
# The character where an edge joins a column, keyed by whether the junction connects (up, left, right).
_TARGET_TURNS = {
    (True, True, False): "┤",
    (True, False, True): "├",
    (True, True, True): "┼",
    (False, True, False): "╮",
    (False, False, True): "╭",
    (False, True, True): "┬",
}
