"""Lines that replicas wrote, each headed by who wrote it; searched, and followed while the end is seen."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

from rich.segment import Segment
from rich.style import Style
from textual.strip import Strip

from ffd.protocol.shapes import LogLines
from ffd.tui import state_styles
from ffd.tui.widgets.lines import Lines
from ffd.view import terminal

KEPT_LINES = 50_000
LINE_CHARS = 10_000  # of a longer line the rest is not shown
HEADS = tuple(Style(color=name) for name in ("cyan", "magenta", "yellow", "green", "blue", "red"))
COLOURS = re.compile(r"\x1b\[[0-9;:]*m")  # a program's own colours would end ours


class Entry(NamedTuple):
    """One line of one replica."""

    head: str
    style: Style
    text: str


class Writers:
    """Makes lines of the bytes of many replicas. A line that is not finished is kept until it is."""

    def __init__(self) -> None:
        self._partial: dict[str, bytes] = {}
        self._styles: dict[str, Style] = {}

    def take(self, head: str, lines: LogLines, is_end: bool) -> list[Entry]:
        """What became whole. `is_end`: only the end of each log was asked for, so it may begin within a line."""
        if head not in self._styles:
            self._styles[head] = HEADS[len(self._styles) % len(HEADS)]
            data = lines.data.partition(b"\n")[2] if is_end and lines.offset else lines.data
        else:
            data = self._partial.pop(head, b"") + lines.data
        whole, newline, rest = data.rpartition(b"\n")
        if rest:
            self._partial[head] = rest[-LINE_CHARS:]
        style = self._styles[head]
        lost = [Entry(head, style, f"-- {lines.dropped_bytes} bytes dropped --")] if lines.dropped_bytes else []
        return lost + [Entry(head, style, as_text(line)) for line in (whole.split(b"\n") if newline else ())]

    def end(self) -> list[Entry]:
        """Nothing follows: lines are whole as they are."""
        left, self._partial = self._partial, {}
        return [Entry(head, self._styles[head], as_text(line)) for head, line in left.items()]


def as_text(line: bytes) -> str:
    """One safe line. Of a progress bar that drew over itself the last state is left."""
    shown = line.rstrip(b"\r").rpartition(b"\r")[2][:LINE_CHARS]
    return terminal.cell(COLOURS.sub("", shown.decode(errors="backslashreplace")).expandtabs())


class Log(Lines):
    """All lines, or only those in which `words` are found."""

    has_cursor = False

    def __init__(self) -> None:
        super().__init__()
        self.entries: list[Entry] = []
        self.words = ""
        self.is_only_found = False
        self._shown = self.entries
        self._breadth = 0
        self._height = 0  # when it was painted last

    def is_at_end(self) -> bool:
        """Whether the last line is seen."""
        return self.scroll_offset.y + self._height >= self.count()

    def on_resize(self) -> None:
        is_at_end, self._height = self.is_at_end(), self.size.height
        super().on_resize()
        if is_at_end:
            self.action_end(1)

    def clear(self) -> None:
        self.entries.clear()
        self.search(self.words, self.is_only_found)

    def add(self, entries: list[Entry]) -> None:
        """New lines at the end. Who sees the end goes on seeing it."""
        is_at_end = self.is_at_end()
        self.entries += entries
        if self._shown is not self.entries:
            self._shown += [entry for entry in entries if self._is_found(entry)]
        for lines in {id(kept): kept for kept in (self.entries, self._shown)}.values():
            del lines[: len(lines) - KEPT_LINES]
        self._breadth = max(
            self._breadth, max((len(one.head) + 1 + terminal.width(one.text) for one in entries), default=0)
        )
        self.update_lines()
        if is_at_end:
            self.action_end(1)

    def breadth(self) -> int:
        return self._breadth

    def count(self) -> int:
        return len(self._shown)

    def source(self, y: int) -> Any:
        return self._shown[y]

    def draw(self, y: int) -> Strip:
        head, style, text = self._shown[y]
        segments = [Segment(f"{head} ", style)] if head else []
        place = 0
        for start in self._places(text):
            end = start + len(self.words)
            segments += [Segment(text[place:start]), Segment(text[start:end], state_styles.FOUND)]
            place = end
        return Strip([*segments, Segment(text[place:])])

    # ----------------------------------------------------------------------------------------------------- searching

    def _places(self, text: str) -> list[int]:
        """Where the words begin."""
        if not self.words:
            return []
        return [match.start() for match in re.finditer(re.escape(self.words), text, re.IGNORECASE)]

    def _is_found(self, entry: Entry) -> bool:
        return bool(self._places(entry.text))

    def search(self, words: str, is_only_found: bool) -> None:
        """Light up these words; `is_only_found`: show no other lines."""
        self.words, self.is_only_found = words, is_only_found and bool(words)
        self._shown = [one for one in self.entries if self._is_found(one)] if self.is_only_found else self.entries
        self.draw_again()
        self.update_lines()

    def found_count(self) -> int:
        return sum(map(self._is_found, self.entries)) if self.words else 0

    def go_to_found(self, step: int) -> None:
        """Put the next line (`step` 1) or the one before (-1) in which they are found on top."""
        y = self.scroll_offset.y + step
        while 0 <= y < self.count():
            if self._is_found(self._shown[y]):
                self.scroll_lines(y)
                return
            y += step
