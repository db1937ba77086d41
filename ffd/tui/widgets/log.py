"""A searchable log widget that prefixes each line with the replica that wrote it."""

import re
from typing import Any, NamedTuple

from rich.cells import chop_cells
from rich.segment import Segment
from rich.style import Style
from textual.strip import Strip

from ffd.display import terminal
from ffd.protocol.log_text import describe_loss, last_redraw
from ffd.protocol.shapes import LogLines
from ffd.tui import state_styles
from ffd.tui.widgets.lines import Lines

MAX_LINES = 50_000
LINE_CHARS = 10_000  # longer lines are truncated
MIN_WRAPPED_COLUMNS = 20
PREFIX_STYLES = tuple(Style(color=name) for name in ("cyan", "magenta", "yellow", "green", "blue", "red"))
CUT_START = re.compile(rb"\A[^\r\n]*(?:\r\n?|\n)")  # the rest of the line or bar state in which a tail starts


class Entry(NamedTuple):
    """A log line with its prefix (`head`) and the style of that prefix."""

    head: str
    style: Style
    text: str


class Row(NamedTuple):
    """The part of a log line that fills one row of the screen."""

    entry: Entry
    start: int
    end: int


class LineAssembler:
    """A line splitter for the log streams of multiple replicas. It buffers each replica's incomplete last line."""

    def __init__(self) -> None:
        self._partial: dict[str, bytes] = {}
        self._styles: dict[str, Style] = {}

    def take(self, head: str, lines: LogLines, is_end: bool) -> list[Entry]:
        """Add a chunk of one replica's log (`lines`), and return the lines that are now complete.

        Args:
            head: The prefix to show before each line, which also identifies the replica.
            is_end: Whether only the tail of the log is being read. The replica's first chunk may then start in the
                middle of a line, so its first line is dropped unless it is at the very start of the log.
        """
        has_gap = bool(lines.dropped_bytes or lines.dropped_reason)
        cut_line = self._partial.pop(head, b"") if has_gap else b""
        if head not in self._styles:
            self._styles[head] = PREFIX_STYLES[len(self._styles) % len(PREFIX_STYLES)]
            data = CUT_START.sub(b"", lines.data) if is_end and lines.offset else lines.data
        else:
            data = self._partial.pop(head, b"") + lines.data
        complete, newline, rest = data.rpartition(b"\n")
        if rest:
            self._partial[head] = rest[-LINE_CHARS:]
        style = self._styles[head]
        gap_marker = []
        if has_gap:
            detail = as_text(lines.dropped_detail.encode())
            notice = describe_loss(lines.offset, lines.dropped_bytes, lines.dropped_reason, "this log", detail)
            gap_marker = [Entry(head, style, text) for text in (as_text(cut_line), notice) if text]
        return gap_marker + [Entry(head, style, as_text(line)) for line in (complete.split(b"\n") if newline else ())]

    def end(self) -> list[Entry]:
        """Flush the buffered incomplete lines at the end of the stream."""
        remaining, self._partial = self._partial, {}
        return [Entry(head, self._styles[head], as_text(line)) for head, line in remaining.items()]


def as_text(line: bytes) -> str:
    """Decode a log line, remove its colors, and escape other control characters.

    If carriage returns overwrite the line, as in a progress bar, only the final text is kept.
    """
    shown = (last_redraw(line) or b"")[:LINE_CHARS]
    return terminal.cell(shown.decode(errors="backslashreplace").expandtabs())


class Log(Lines):
    """A scrolling log view that wraps long lines, highlights search matches and can hide the other lines."""

    has_cursor = False

    def __init__(self) -> None:
        super().__init__()
        self.entries: list[Entry] = []
        self.words = ""
        self.is_only_found = False
        self.is_wrapped = True
        self.all_matches: list[Entry] | None = None  # if set, what `is_only_found` shows in place of the loaded lines
        self._rows: list[Row] = []
        self._width = 0  # the width for which the rows were made
        self._breadth = 0
        self._height = 0  # height at the last resize

    def is_at_end(self) -> bool:
        """Return whether the last line is visible."""
        return self.scroll_offset.y + self._height >= self.count()

    def on_resize(self) -> None:
        is_at_end, self._height = self.is_at_end(), self.size.height
        super().on_resize()
        if self._width != self.size.width:
            self._rebuild()
        if is_at_end:
            self.action_end(1)

    def clear(self) -> None:
        self.entries.clear()
        self.search(self.words, self.is_only_found)

    def add(self, entries: list[Entry]) -> None:
        """Append lines, and scroll to the new end if the view was already at the end."""
        is_at_end = self.is_at_end()
        self.entries += entries
        del self.entries[:-MAX_LINES]
        if not self.is_only_found or self.all_matches is None:
            self._add_rows(entries)
        self._breadth = max(
            self._breadth, max((len(entry.head) + 1 + terminal.width(entry.text) for entry in entries), default=0)
        )
        self.update_lines()
        if is_at_end:
            self.action_end(1)

    def _add_rows(self, entries: list[Entry]) -> None:
        for entry in filter(self._has_match, entries) if self.is_only_found else entries:
            room = max(MIN_WRAPPED_COLUMNS, self._width - len(entry.head) - 1)
            start = 0
            for piece in chop_cells(entry.text, room) if self._needs_wrap(entry.text, room) else (entry.text,):
                self._rows.append(Row(entry, start, start + len(piece)))
                start += len(piece)
        del self._rows[:-MAX_LINES]

    def _needs_wrap(self, text: str, room: int) -> bool:
        return self.is_wrapped and bool(self._width) and terminal.width(text) > room

    def _rebuild(self) -> None:
        self._width, self._rows = self.size.width, []
        self._add_rows(self.all_matches if self.is_only_found and self.all_matches is not None else self.entries)
        self.redraw()
        self.update_lines()
        self.scroll_lines(self.scroll_offset.y)

    def toggle_wrap(self) -> None:
        is_at_end, self.is_wrapped = self.is_at_end(), not self.is_wrapped
        self._rebuild()
        self.scroll_to(x=0, animate=False, force=True)
        if is_at_end:
            self.action_end(1)

    def breadth(self) -> int:
        return 0 if self.is_wrapped else self._breadth

    def count(self) -> int:
        return len(self._rows)

    def source(self, y: int) -> Any:
        return self._rows[y]

    def draw(self, y: int) -> Strip:
        (head, style, text), offset, row_end = self._rows[y]
        segments = [Segment(f"{' ' * len(head) if offset else head} ", style)] if head else []
        for match in self._match_offsets(text):
            start, end = max(match, offset), min(match + len(self.words), row_end)
            if start < end:
                segments += [Segment(text[offset:start]), Segment(text[start:end], state_styles.SEARCH_MATCH)]
                offset = end
        return Strip([*segments, Segment(text[offset:row_end])])

    # ----------------------------------------------------------------------------------------------------- searching

    def _match_offsets(self, text: str) -> list[int]:
        """Return the start offsets of all case-insensitive search matches in `text`."""
        if not self.words:
            return []
        return [match.start() for match in re.finditer(re.escape(self.words), text, re.IGNORECASE)]

    def _has_match(self, entry: Entry) -> bool:
        return bool(self._match_offsets(entry.text))

    def search(self, words: str, is_only_found: bool) -> None:
        """Highlight the search text. If `is_only_found` is true, also hide the lines that do not match."""
        self.words, self.is_only_found = words, is_only_found and bool(words)
        self._rebuild()

    def found_count(self) -> int:
        return sum(map(self._has_match, self.entries)) if self.words else 0

    def go_to_match(self, step: int) -> None:
        """Scroll to the next matching line if `step` is 1, or to the previous one if it is -1."""
        y = self.scroll_offset.y + step
        while 0 <= y < self.count():
            if not self._rows[y].start and self._has_match(self._rows[y].entry):
                self.scroll_lines(y)
                return
            y += step
