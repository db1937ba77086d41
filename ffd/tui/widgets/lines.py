"""The list under every screen: as long as you like, it costs what is seen of it.

A subclass has `count()` lines, says of which `source(y)` each is made, and draws one. A line is drawn again only when
its source is another object than before. So after each change

    100,000 rows, row 7 is new and visible  ->  50 comparisons, 1 line drawn, 1 line sent to the terminal

Pages of the client are frozen, and rows that did not change stay the same objects: that is what makes it exact.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from rich.segment import Segment
from textual import events
from textual.binding import Binding
from textual.geometry import Region, Size
from textual.message import Message
from textual.scroll_view import ScrollView
from textual.strip import Strip

from ffd.tui import state_styles
from ffd.view import terminal

KEPT_COUNT = 2_000  # drawn lines; more are forgotten and drawn again when they are seen


class Drawn(NamedTuple):
    source: Any
    strip: Strip


class Lines(ScrollView, can_focus=True, inherit_bindings=False):
    """Lines with a cursor on one of them, or none (`has_cursor`): then keys scroll."""

    DEFAULT_CSS = "Lines { height: 1fr; scrollbar-size: 0 0; }"
    BINDINGS = [
        Binding("down,j", "move(1)", "down", show=False),
        Binding("up,k", "move(-1)", "up", show=False),
        Binding("pagedown,ctrl+f,space", "page(1)", "page down", show=False),
        Binding("pageup,ctrl+b", "page(-1)", "page up", show=False),
        Binding("home,g", "end(-1)", "first line", show=False),
        Binding("end,G", "end(1)", "last line", show=False),
        Binding("left", "sideways(-1)", "left", show=False),
        Binding("right", "sideways(1)", "right", show=False),
    ]

    class Moved(Message):
        """The cursor is on another row, or other lines are seen."""

    class Beyond(Message):
        """The cursor should go on before the first row (`side` -1) or behind the last."""

        def __init__(self, side: int) -> None:
            super().__init__()
            self.side = side

    class Opened(Message):
        """A row was chosen with the mouse."""

    has_cursor = True

    def __init__(self) -> None:
        super().__init__()
        self.cursor = 0
        self.is_moved = False  # somebody has put the cursor where it is
        self.is_dimmed = False
        self._empty = ""
        self._drawn: dict[int, Drawn] = {}
        self._seen_count = 0

    def count(self) -> int:
        """How many lines there are."""
        return 0

    def source(self, y: int) -> Any:
        """What line `y` is made of. The same object means the same line."""
        return None

    def draw(self, y: int) -> Strip:
        """Line `y`, as it looks now."""
        return Strip([])

    def breadth(self) -> int:
        """Columns of the longest line; those that do not fit are reached sideways."""
        return 0

    def get_content_height(self, container: Size, viewport: Size, width: int) -> int:
        return max(1, self.count())

    # ------------------------------------------------------------------------------------------------------ painting

    def render_line(self, y: int) -> Strip:
        y += self.scroll_offset.y
        width = self.size.width
        if y >= self.count():
            said = "" if y else terminal.fit(self._empty, width)
            return Strip([Segment(said, state_styles.DIM)]).adjust_cell_length(width)
        strip = self._line(y).crop_extend(self.scroll_offset.x, self.scroll_offset.x + width, None)
        if self.has_cursor and y == self.cursor and (self.has_focus or not isinstance(self.screen.focused, Lines)):
            return Strip([Segment(strip.text, state_styles.SELECTED)], width)
        return strip.apply_style(state_styles.DIM) if self.is_dimmed else strip

    def _line(self, y: int) -> Strip:
        source, known = self.source(y), self._drawn.get(y)
        if known is None or known.source is not source:
            if len(self._drawn) >= KEPT_COUNT:
                self._drawn.clear()
            known = self._drawn[y] = Drawn(source, self.draw(y))
        return known.strip

    def update_lines(self, *, is_later: bool = False) -> None:
        """Paint what looks other than it did. `is_later`: time has passed, so all may."""
        count = self.count()
        if count != self._seen_count:
            self.virtual_size = Size(max(self.size.width, self.breadth()), count)
            self._seen_count = count
            self.refresh(layout=self.styles.is_auto_height)
        self.cursor = max(0, min(self.cursor, count - 1))
        before, top = self._drawn, self.scroll_offset.y
        if is_later:
            self._drawn = {}
        for y in range(top, min(top + self.size.height, count)):
            known = before.get(y)
            if known is None or self._line(y) != known.strip:
                self.refresh(Region(0, y - top, self.size.width, 1))

    def say_when_empty(self, text: str) -> None:
        """What is shown when there are no lines."""
        if text != self._empty:
            self._empty = text
            self.refresh()

    def draw_again(self) -> None:
        """Everything looks different: another width, other columns."""
        self._drawn.clear()
        self.refresh()

    def dim(self, is_dimmed: bool) -> None:
        """What is shown is not live."""
        if is_dimmed != self.is_dimmed:
            self.is_dimmed = is_dimmed
            self.refresh()

    def on_resize(self) -> None:
        self.draw_again()
        self.show_cursor()

    # -------------------------------------------------------------------------------------------------------- moving

    def action_move(self, count: int) -> None:
        if self.has_cursor:
            if self.cursor >= self.count() - 1 if count > 0 else self.cursor == 0:
                self.post_message(self.Beyond(1 if count > 0 else -1))
            self.go(self.cursor + count)
        else:
            self.scroll_lines(self.scroll_offset.y + count)

    def action_page(self, count: int) -> None:
        self.action_move(count * max(1, self.size.height - 1))

    def action_end(self, side: int) -> None:
        self.action_move(side * max(1, self.count()))

    def go(self, y: int) -> None:
        """Put the cursor on line `y`, or as near as there is one."""
        before, self.cursor = self.cursor, max(0, min(y, self.count() - 1))
        self.is_moved = True
        for each in {before, self.cursor}:
            self.refresh(Region(0, each - self.scroll_offset.y, self.size.width, 1))
        self.show_cursor()
        self.post_message(self.Moved())

    def show_cursor(self) -> None:
        """Scroll as far as needed to see it."""
        top, height = self.scroll_offset.y, self.size.height
        if self.has_cursor and height:
            self.scroll_lines(min(max(top, self.cursor - height + 1), self.cursor))

    def scroll_lines(self, y: int) -> None:
        """Make line `y` the first that is seen, as far as there are lines below it."""
        y = max(0, min(y, self.count() - self.size.height))
        if y != self.scroll_offset.y:
            self.scroll_to(y=y, animate=False, force=True)  # also when these are the first lines that overflow
            self.post_message(self.Moved())

    def action_sideways(self, side: int) -> None:
        x = self.scroll_offset.x + side * self.size.width // 2
        self.scroll_to(x=max(0, min(x, self.breadth() - self.size.width)), animate=False)

    def on_click(self, event: events.Click) -> None:
        y = event.y + self.scroll_offset.y
        if self.has_cursor and y < self.count():
            is_second = y == self.cursor and event.chain > 1
            self.go(y)
            if is_second:
                self.post_message(self.Opened())
