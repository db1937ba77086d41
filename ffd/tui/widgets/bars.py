"""The lines around the body of a screen: the connection, where one is, and the keys that work here."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from rich.segment import Segment
from rich.style import Style
from textual.geometry import Size
from textual.strip import Strip
from textual.widget import Widget

from ffd.tui import state_styles
from ffd.view import terminal

LEAST_CUT = 30  # columns that are worth showing of a longer text


class Part(NamedTuple):
    """A piece of a bar. Those that are worth least are left out first when the terminal is narrow."""

    text: str
    style: Style = state_styles.PLAIN
    worth: int = 5
    key: str = ""  # that does what the text says

    @property
    def size(self) -> int:
        return terminal.width(self.text) + (terminal.width(self.key) + 1 if self.key else 0)


def fitting(parts: Sequence[Part], width: int, between: str) -> list[Part]:
    """What fits, in order. The part that is worth least is cut, or left out when little would be left of it."""
    kept = [part for part in parts if part.text]
    while (over := sum(part.size + len(between) for part in kept) - len(between) - width) > 0 and len(kept) > 1:
        least = min(reversed(kept), key=lambda part: part.worth)
        left = terminal.width(least.text) - over
        if left >= LEAST_CUT and not least.key:
            return [part._replace(text=terminal.fit(part.text, left)) if part is least else part for part in kept]
        kept.remove(least)
    return [part._replace(text=terminal.fit(part.text, width)) if not part.key else part for part in kept]


class Bar(Widget):
    """One line of parts."""

    DEFAULT_CSS = "Bar { height: 1; }"

    def __init__(self, between: str, parts: Sequence[Part] = (), **more: Any) -> None:
        super().__init__(**more)
        self._between = between
        self._parts = parts

    def show(self, parts: Sequence[Part]) -> None:
        if parts != self._parts:
            self._parts = parts
            self.refresh()

    def get_content_width(self, container: Size, viewport: Size) -> int:
        return container.width

    def render_line(self, y: int) -> Strip:
        segments: list[Segment] = []
        for part in fitting(self._parts, self.size.width, self._between):
            segments += [Segment(self._between, state_styles.DIM)] if segments else []
            segments += [Segment(part.key, state_styles.KEY), Segment(" ")] if part.key else []
            segments.append(Segment(terminal.cell(part.text), part.style))
        return Strip(segments).adjust_cell_length(self.size.width, state_styles.PLAIN)
