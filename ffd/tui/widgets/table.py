"""Live rows in columns. Columns are as wide as there is room; when there is little, the least useful ones go."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

from rich.segment import Segment
from textual.binding import Binding
from textual.message import Message
from textual.strip import Strip

from ffd.tui import state_styles
from ffd.tui.widgets.lines import Lines
from ffd.view import terminal

GAP = 2
NAMES = 9  # worth of a column that names its row
NUMBER = re.compile(r"((?:(?<![^\s=])-)?\d+(?:\.\d+)?(?:e[+-]?\d+\b)?)")
MEASURED_COUNT = 50  # rows that columns are fitted to


class Column(NamedTuple):
    """`text` of a row at an instant. `least` and `most`: its width. `worth`: those with the least are left out first;
    those with NAMES are not cut to make room for them.
    `is_state`: the text is a state, and shown as one. `by`: what rows are sorted by, where the text does not tell."""

    title: str
    text: Callable[[Any, int], str]
    least: int
    most: int = 0
    worth: int = NAMES
    is_right: bool = False
    is_state: bool = False
    by: Callable[[Any, int], Any] | None = None


def arrange(
    columns: Sequence[Column], width: int, needed: Mapping[str, int] = MappingProxyType({})
) -> list[tuple[Column, int]]:
    """Which columns fit, and how wide each is. The last one takes what is left. `needed`: how wide the texts under a
    title are, where that is known.

    NAME 8-20, STATE 11, WHY 20   in 90:  NAME 20, STATE 11, WHY 55
                                  in 47:  NAME 10, STATE 11, WHY 22
                                  in 30:  NAME 12, STATE 16             (WHY is worth less)"""
    kept = [
        column._replace(least=max(column.least, min(column.most, needed.get(column.title, 0))))
        if column.worth == NAMES
        else column
        for column in columns
    ]
    while len(kept) > 1 and sum(column.least + GAP for column in kept) - GAP > width:
        kept.remove(min(reversed(kept), key=lambda column: column.worth))
    spare = width - sum(column.least + GAP for column in kept) + GAP
    widths = []
    for column in kept:
        most = min(column.most, needed.get(column.title, column.most))
        more = max(0, min(spare // 2, most - column.least))
        spare -= more
        widths.append(column.least + more)
    if not kept[-1].is_right:
        widths[-1] += max(0, spare)
    return list(zip(kept, widths, strict=True))


class Table(Lines):
    """Rows of one kind. `key` names a row: the cursor stays on the row, wherever it moves. A cursor that nobody moved
    goes back to the first line rather than scroll away from what is new."""

    BINDINGS = [
        Binding("o", "sort", "sort by the next column", show=False),
        Binding("O", "turn_round", "sort the other way round", show=False),
    ]
    can_be_sorted = True

    class Sorted(Message):
        """The rows are in another order."""

    def __init__(self, columns: Sequence[Column], key: Callable[[Any], object], now_ms: Callable[[], int]) -> None:
        super().__init__()
        self.columns = columns
        self.rows: Sequence[Any] = ()
        self.empty = ""  # said when there are no rows
        self.words = ""  # only rows in which all of these words are found
        self._key = key
        self._now_ms = now_ms
        self._lines: Sequence[Any] = ()  # `rows`, or those of them that match
        self._arranged: tuple[int, list[tuple[Column, int]]] = (-1, [])
        self._needed: dict[str, int] = {}  # width of what was seen under each title
        self._by = ""  # title of the column that rows are sorted by; "" = as they came
        self._is_down = False  # the largest first
        self._wanted: object = None  # key of the row that the cursor goes to as soon as it is there

    @property
    def row(self) -> Any | None:
        """The one under the cursor."""
        return self.page_of(self._lines[self.cursor]) if self.cursor < len(self._lines) else None

    def page_of(self, line: Any) -> Any | None:
        """The row that a line shows."""
        return line

    def choose(self, key: object) -> None:
        """Put the cursor on this row when it comes."""
        self._wanted, self.is_moved = key, key is not None

    def place(self) -> tuple[int, int]:
        """Which of how many rows the cursor is on."""
        return self.cursor + 1, len(self._lines)

    def seen(self) -> Sequence[Any]:
        """The rows on the screen."""
        top = self.scroll_offset.y
        return self._lines[top : top + self.size.height]

    def room(self) -> int:
        """Columns of the terminal that the columns of the table may have."""
        return self.size.width

    def arrange_rows(self, rows: Sequence[Any]) -> Sequence[Any]:
        """The lines for these rows."""
        return rows

    def show(self, rows: Sequence[Any]) -> None:
        """These are the rows now."""
        selected = self._key(self.row) if self.row is not None else None
        self.rows = rows
        found = [row for row in rows if self._matches(row)] if self.words else rows
        self._lines = self.arrange_rows(self._in_order(found))
        if self._wanted is not None and rows:
            selected, self._wanted = self._wanted, None
        if selected is not None:
            self._stay_on(selected)
        if not self.is_moved and self.cursor >= max(1, self.size.height):
            self.cursor = 0
        self._measure()
        self.say_when_empty("nothing matches" if rows else self.empty)
        self.update_lines()
        self.show_cursor()

    def _in_order(self, rows: Sequence[Any]) -> Sequence[Any]:
        column = next((column for column in self.columns if self._by and column.title == self._by), None)
        if column is None:
            return rows
        now_ms, by = self._now_ms(), column.by
        key = (lambda row: by(row, now_ms)) if by else (lambda row: _natural(column.text(row, now_ms)))
        return sorted(rows, key=key, reverse=self._is_down)

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        if action == "turn_round":
            return bool(self._by)
        return action != "sort" or self.can_be_sorted

    def action_sort(self) -> None:
        """By the next column on the screen, numbers with the largest first; behind the last one as they came."""
        shown = [column for column, _ in self.arranged() if column.title]
        titles = [column.title for column in shown]
        place = titles.index(self._by) + 1 if self._by in titles else 0
        self._sort(*((titles[place], shown[place].is_right) if place < len(shown) else ("", False)))

    def action_turn_round(self) -> None:
        self._sort(self._by, not self._is_down)

    def _sort(self, by: str, is_down: bool) -> None:
        self._by, self._is_down = by, is_down
        self.cursor, self._lines = 0, ()  # what is first now is what was looked for
        self.draw_again()
        self.show(self.rows)
        self.post_message(self.Sorted())

    def _measure(self) -> None:
        """Columns grow with what is seen in them, and never shrink: nothing jumps to and fro."""
        now_ms = self._now_ms()
        top = self.scroll_offset.y
        seen = [page for line in self._lines[top : top + MEASURED_COUNT] if (page := self.page_of(line)) is not None]
        for column in self.columns:
            if column.most and seen:
                width = max(terminal.width(column.text(page, now_ms)) for page in seen)
                if width > self._needed.get(column.title, -1):
                    self._needed[column.title] = width
                    self._arranged = (-1, [])
                    self.draw_again()

    def _stay_on(self, key: object) -> None:
        if self.row is not None and self._key(self.row) == key:
            return
        pages = map(self.page_of, self._lines)
        self.cursor = next((y for y, row in enumerate(pages) if row is not None and self._key(row) == key), self.cursor)

    def forget(self) -> None:
        """Other rows are on their way."""
        self.rows = self._lines = ()
        self.draw_again()

    def filter(self, words: str) -> None:
        """Show only rows in which all of these words are found. The cursor goes to the first when its row is not."""
        self.words = words
        if self.row is not None and not self._matches(self.row):
            self.cursor, self._lines = 0, ()
        self.draw_again()
        self.show(self.rows)

    def _matches(self, row: Any) -> bool:
        now_ms = self._now_ms()
        text = " ".join(column.text(row, now_ms) for column in self.columns).lower()
        return all(word in text for word in self.words.lower().split())

    def count(self) -> int:
        return len(self._lines)

    def source(self, y: int) -> Any:
        return self._lines[y]

    def arranged(self) -> list[tuple[Column, int]]:
        """The columns that fit now, with their widths."""
        room = self.room()
        if self._arranged[0] != room:
            self._arranged = (room, arrange(self.columns, room, self._needed))
        return self._arranged[1]

    def draw(self, y: int) -> Strip:
        return Strip(self.cells(self._lines[y]))

    def cells(self, row: Any) -> list[Segment]:
        """The row in its columns."""
        now_ms = self._now_ms()
        segments = []
        for column, width in self.arranged():
            text = terminal.cell(column.text(row, now_ms))
            if column.is_state:
                sign = state_styles.SIGNS.get(text, " ")
                segments.append(Segment(f"{sign} {placed(text, width - 2, False)}  ", state_styles.style(text)))
            else:
                segments.append(Segment(placed(text, width, column.is_right) + " " * GAP))
        return segments

    def titles(self) -> str:
        """The line above the rows. An arrow is behind what they are sorted by."""
        return "".join(self._title(column, width) for column, width in self.arranged())

    def _title(self, column: Column, width: int) -> str:
        if not self._by or column.title != self._by:
            return placed(column.title, width, column.is_right) + " " * GAP
        return placed(f"{column.title}{'↓' if self._is_down else '↑'}", width + 1, column.is_right) + " " * (GAP - 1)


def _natural(text: str) -> list[tuple[float, str]]:
    """`n-9` before `n-10`, `1,204` behind `47`, and `loss=1e-05` before `loss=0.02`."""
    parts = NUMBER.split(text.replace(",", "").lower())
    return [(float(part), "") if place % 2 else (math.inf, part) for place, part in enumerate(parts)]


def placed(text: str, width: int, is_right: bool) -> str:
    """`text` in exactly so many columns."""
    text = terminal.fit(text, width)
    gap = " " * (width - terminal.width(text))
    return gap + text if is_right else text + gap
