"""A list that keeps itself up to date: one page of it, and the next one when the cursor goes there.

`Rows` is the list with its titles, to stand on any screen; `LiveList` is a screen that has one.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, cast

from textual.app import ComposeResult
from textual.binding import Binding
from textual.containers import Vertical
from textual.widget import Widget

from ffd.errors import FfdError
from ffd.tui import state_styles
from ffd.tui.lists import Listing
from ffd.tui.screens.frame import Frame
from ffd.tui.widgets.bars import Bar, Part
from ffd.tui.widgets.lines import Lines
from ffd.tui.widgets.table import Table

if TYPE_CHECKING:
    from ffd.tui.app import Dashboard
    from ffd.tui.feed import Feed

PAGE_COUNT = 500  # rows that the daemon keeps up to date for us at once


class Rows(Vertical):
    """`where` and `query` go to the daemon, as in `Client.live`. `drawn`: how the rows look."""

    DEFAULT_CSS = "Rows { height: 1fr; }"

    def __init__(
        self,
        listing: Listing,
        *where: str,
        limit: int = PAGE_COUNT,
        drawn: type[Table] = Table,
        id: str | None = None,
        **query: Any,
    ) -> None:
        super().__init__(id=id)
        self.listing = listing
        self.is_known = False  # the daemon has answered
        self._where = where
        self._query = query
        self._limit = limit
        self._starts: list[str] = []  # keys behind which the pages after the first one begin, up to this one

        self.titles = Bar("")
        self.table = drawn(listing.columns, lambda row: getattr(row, listing.key), self._now_ms)

    @property
    def feed(self) -> Feed:
        return cast(Frame, self.screen).feed

    def _now_ms(self) -> int:
        return cast("Dashboard", self.app).now_ms()

    def compose(self) -> ComposeResult:
        yield self.titles
        yield self.table

    def on_mount(self) -> None:
        self._follow_again()

    def on_resize(self) -> None:
        self.show_titles()

    def show_titles(self) -> None:
        """They move with the columns."""
        self.titles.show([Part(self.table.titles().rstrip(), state_styles.DIM)])

    def ask(self, **query: Any) -> None:
        """Other rows: those that the daemon finds with this."""
        if query == self._query:
            return
        self._query = query
        self._starts.clear()
        self.table.cursor = 0
        self._follow_again()

    def _follow_again(self) -> None:
        self.table.forget()
        self.run_worker(self._follow(), exclusive=True, group="rows")

    async def _follow(self) -> None:
        frame = cast(Frame, self.screen)
        after = {"after": self._starts[-1]} if self._starts else {}
        pages = frame.live(self.listing.kind, *self._where, **self._query, **after, limit=self._limit)
        try:
            async with aclosing(pages) as found:
                async for page in found:
                    before = self.table.row, self.place()
                    self.is_known = True
                    self.table.empty = self.listing.empty
                    self.table.show(page.rows)
                    self.show_titles()
                    if before != (self.table.row, self.place()):
                        frame.update_frame()
        except FfdError as error:
            frame.complain(error)

    def on_lines_beyond(self, event: Lines.Beyond) -> None:
        """The next page, or the one before."""
        rows = self.table.rows
        if event.side > 0 and len(rows) == self._limit:
            self._starts.append(str(getattr(rows[-1], self.listing.key)))
            self.table.cursor = 0
        elif event.side < 0 and self._starts:
            self._starts.pop()
            self.table.cursor = self._limit - 1
        else:
            return
        event.stop()
        self._follow_again()

    def on_table_sorted(self) -> None:
        self.show_titles()
        cast(Frame, self.screen).update_frame()

    def place(self) -> str:
        """`12 of 312`; "" when there are none."""
        place, count = self.table.place()
        if not count:
            return ""
        before = self._limit * len(self._starts)
        return f"{before + place} of {before + count}" + ("+" if len(self.table.rows) == self._limit else "")


class LiveList(Frame):
    """A screen with the `listing`, and what else the subclass puts `below`."""

    BINDINGS = [
        Binding("enter", "open", "open"),
        Binding("slash", "filter", "filter"),
    ]

    listing: Listing

    def __init__(self) -> None:
        super().__init__()
        self.filtered = ""  # by these words
        self.rows = self.listed()

    def listed(self) -> Rows:
        """What is listed."""
        return Rows(self.listing)

    def body(self) -> Iterator[Widget]:
        yield self.rows
        yield from self.below()

    def below(self) -> Iterator[Widget]:
        """More of this screen."""
        yield from ()

    @property
    def row(self) -> Any | None:
        """What the cursor is on."""
        return self.rows.table.row if self.rows.is_known else None

    def twin(self) -> str:
        return self.rows.listing.twin

    def facts(self) -> list[Part]:
        words = self.filtered
        return [
            Part(f"/{words}" if words else "", state_styles.KEY, worth=4),
            Part(self.rows.place(), state_styles.DIM, worth=3),
        ]

    def on_lines_opened(self) -> None:
        self.action_open()

    def action_open(self) -> None:
        """Show what is under the cursor."""

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        if action == "open":
            return type(self).action_open is not LiveList.action_open
        return super().check_action(action, parameters)

    def action_filter(self) -> None:
        self.type("words that a line must have", self.filtered, self.filter)

    def filter(self, words: str) -> None:
        """Show only rows with these words."""
        self.filtered = words
        self.rows.table.filter(words)
        self.update_frame()

    def action_back(self) -> None:
        """First the filter goes, then the screen."""
        if self._typed is None and self.filtered:
            self.filter("")
        else:
            super().action_back()
