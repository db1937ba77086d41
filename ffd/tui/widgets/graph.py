"""A live version of `ffd graph`, which draws the dependency graph to the left of the task table.

Example:
    ✓    tokenize   succeeded  64/64
    ●    train      running     0/1
    ├─╮
    · │  eval       waiting     0/6
    ╰─┤
      ·  publish    waiting     0/1
"""

import heapq
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from rich.segment import Segment
from textual.strip import Strip

from ffd.core.pages import TaskPage
from ffd.tui import state_styles
from ffd.tui.widgets.table import GAP, Table

MAX_GRAPH_WIDTH = 24  # maximum number of parallel edges; a wider graph is shown as a plain list


class Branch(NamedTuple):
    """One line of the drawn dependency graph. It holds the line-drawing characters and, optionally, a task."""

    edges: str
    page: TaskPage | None


class Graph(Table):
    """A task table with a dependency graph on its left.

    The layout is recomputed only when the tasks or their dependencies change.
    """

    can_be_sorted = False

    def __init__(self, *more: Any) -> None:
        super().__init__(*more)
        self._shape: object = None
        self._drawn_edges: list[tuple[str, str]] = []
        self._edges_width = 0

    def row_of(self, line: Branch) -> TaskPage | None:
        return line.page

    def place(self) -> tuple[int, int]:
        has_task = [line.page is not None for line in self._lines]
        return sum(has_task[: self.cursor + 1]), sum(has_task)

    def available_width(self) -> int:
        return self.size.width - self._edges_width - GAP

    def titles(self) -> str:
        return " " * (self._edges_width + GAP) + super().titles()

    def arrange_rows(self, rows: Sequence[TaskPage]) -> Sequence[Branch]:
        shape = [(page.name, page.needs) for page in rows]
        if shape != self._shape:
            self._shape, self._drawn_edges = shape, list(edges(rows))
            self._edges_width = max((len(line) for line, _ in self._drawn_edges), default=0)
            self.redraw()
        pages = {page.name: page for page in rows}
        lines = [Branch(line, pages.get(name)) for line, name in self._drawn_edges]
        for y, (before, after) in enumerate(zip(self._lines, lines, strict=False)):
            if before.page is after.page and before.edges == after.edges:
                lines[y] = before  # reuse the object so that the line is not redrawn
        return lines

    def draw(self, y: int) -> Strip:
        line: Branch = self._lines[y]
        if line.page is None:
            return Strip([Segment(line.edges, state_styles.DIM)])
        before, node, after = line.edges.partition(NODE)
        symbol = Segment(
            state_styles.SYMBOLS.get(line.page.state, node) if node else "", state_styles.style(line.page.state)
        )
        gap = " " * (self._edges_width - len(line.edges) + GAP)
        return Strip(
            [
                Segment(before, state_styles.DIM),
                symbol,
                Segment(after + gap, state_styles.DIM),
                *self.cells(line.page),
            ]
        )

    def go(self, y: int) -> None:
        """Move the cursor to line `y`, skipping over lines that contain only edges."""
        step = 1 if y > self.cursor else -1
        y = max(0, min(y, self.count() - 1))
        while 0 <= y < self.count() and self._lines[y].page is None:
            y += step
        super().go(y)


NODE = "●"


def edges(pages: Sequence[TaskPage]) -> Iterator[tuple[str, str]]:
    """Draw the dependency graph of the tasks in `pages`, and yield (drawing, task name) for each line.

    The drawing is the line's graph characters, e.g. `├─╮`. The name is "" if the line has no task.
    """
    from ffd.compiler import graph_layout  # imported lazily to keep dashboard startup fast

    order, children = sorted_by_needs(pages)
    if graph_layout.width_count(order, children) > MAX_GRAPH_WIDTH:
        yield from (("", name) for name in order)
        return
    names = iter(order)
    for line in graph_layout.draw(order, children, dict.fromkeys(order, "")):
        yield line.rstrip(), next(names) if NODE in line else ""


def sorted_by_needs(pages: Sequence[TaskPage]) -> tuple[list[str], dict[str, list[str]]]:
    """Sort tasks topologically, breaking ties by workflow file order.

    Returns the sorted names and a map from each task to the tasks that directly depend on it.
    """
    positions = {page.name: index for index, page in enumerate(pages)}
    children: dict[str, list[str]] = {}
    in_degree = {}
    for page in pages:
        needs = [name for name in page.needs if name in positions]
        in_degree[page.name] = len(needs)
        for name in needs:
            children.setdefault(name, []).append(page.name)
    ready = [positions[name] for name, count in in_degree.items() if not count]
    order = []
    while ready:
        name = pages[heapq.heappop(ready)].name
        order.append(name)
        for child in children.get(name, ()):
            in_degree[child] -= 1
            if not in_degree[child]:
                heapq.heappush(ready, positions[child])
    return order, children
