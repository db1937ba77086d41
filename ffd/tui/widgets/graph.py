"""Tasks as a graph, each below what it needs, with its columns beside it: the picture of `ffd graph`, live.

✓    tokenize   succeeded  64/64
●    train      running     0/1
├─╮
· │  eval       waiting     0/6
╰─┤
  ·  publish    waiting     0/1
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from rich.segment import Segment
from textual.strip import Strip

from ffd.core.pages import TaskPage
from ffd.tui import state_styles
from ffd.tui.widgets.table import GAP, Table

LANES_COUNT = 24  # side by side; tasks of a graph that needs more stand below each other, with what they need


class Branch(NamedTuple):
    """One line: edges, and the task that they lead to, if any."""

    edges: str
    page: TaskPage | None


class Graph(Table):
    """The cursor goes from task to task. The graph is laid out anew only when its shape is another."""

    can_be_sorted = False

    def __init__(self, *more: Any) -> None:
        super().__init__(*more)
        self._shape: object = None
        self._drawn_edges: list[tuple[str, str]] = []
        self._edges_width = 0

    def page_of(self, line: Branch) -> TaskPage | None:
        return line.page

    def place(self) -> tuple[int, int]:
        pages = [line.page is not None for line in self._lines]
        return sum(pages[: self.cursor + 1]), sum(pages)

    def room(self) -> int:
        return self.size.width - self._edges_width - GAP

    def titles(self) -> str:
        return " " * (self._edges_width + GAP) + super().titles()

    def arrange_rows(self, rows: Sequence[TaskPage]) -> Sequence[Branch]:
        shape = [(page.name, page.needs) for page in rows]
        if shape != self._shape:
            self._shape, self._drawn_edges = shape, list(edges(rows))
            self._edges_width = max((len(line) for line, _ in self._drawn_edges), default=0)
            self.draw_again()
        pages = {page.name: page for page in rows}
        lines = [Branch(line, pages.get(name)) for line, name in self._drawn_edges]
        for y, (before, now) in enumerate(zip(self._lines, lines, strict=False)):
            if before.page is now.page and before.edges == now.edges:
                lines[y] = before  # the same object: it need not be drawn again
        return lines

    def draw(self, y: int) -> Strip:
        line: Branch = self._lines[y]
        if line.page is None:
            return Strip([Segment(line.edges, state_styles.DIM)])
        before, node, after = line.edges.partition(NODE)
        sign = Segment(
            state_styles.SIGNS.get(line.page.state, node) if node else "", state_styles.style(line.page.state)
        )
        gap = " " * (self._edges_width - len(line.edges) + GAP)
        return Strip(
            [Segment(before, state_styles.DIM), sign, Segment(after + gap, state_styles.DIM), *self.cells(line.page)]
        )

    def go(self, y: int) -> None:
        """On to the next line with a task."""
        step = 1 if y > self.cursor else -1
        y = max(0, min(y, self.count() - 1))
        while 0 <= y < self.count() and self._lines[y].page is None:
            y += step
        super().go(y)


NODE = "●"


def edges(pages: Sequence[TaskPage]) -> Iterator[tuple[str, str]]:
    """The lines of the graph: edges, and the name of the task at their end ("" = none)."""
    from ffd.core.document import graph_layout  # loads what documents need: only who looks at a graph waits for it

    order, children = sorted_by_needs(pages)
    if graph_layout.width_count(order, children) > LANES_COUNT:
        yield from (("", name) for name in order)
        return
    names = iter(order)
    for line in graph_layout.draw(order, children, dict.fromkeys(order, "")):
        yield line.rstrip(), next(names) if NODE in line else ""


def sorted_by_needs(pages: Sequence[TaskPage]) -> tuple[list[str], dict[str, list[str]]]:
    """Names in the order of the document, but each behind all that it needs; and who needs each."""
    places = {page.name: place for place, page in enumerate(pages)}
    children: dict[str, list[str]] = {}
    missing = {}
    for page in pages:
        needs = [name for name in page.needs if name in places]
        missing[page.name] = len(needs)
        for name in needs:
            children.setdefault(name, []).append(page.name)
    ready = [places[name] for name, count in missing.items() if not count]
    order = []
    while ready:
        name = pages[heapq.heappop(ready)].name
        order.append(name)
        for child in children.get(name, ()):
            missing[child] -= 1
            if not missing[child]:
                heapq.heappush(ready, places[child])
    return order, children
