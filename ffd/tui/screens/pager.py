"""Lines that grow, searched and followed: what logs and events have in common."""

from __future__ import annotations

from collections.abc import Iterator

from textual.binding import Binding
from textual.widget import Widget

from ffd.tui import state_styles
from ffd.tui.screens.frame import Frame
from ffd.tui.widgets.bars import Part
from ffd.tui.widgets.log import Entry, Log


class Reading(Frame):
    """Subclasses `add` lines. Who sees the last one goes on seeing it."""

    BINDINGS = [
        Binding("slash", "search", "search"),
        Binding("n", "found(1)", "next"),
        Binding("N", "found(-1)", "previous"),
        Binding("ampersand", "only_found", "only found"),
    ]

    def __init__(self) -> None:
        super().__init__()
        self.log_lines = Log()
        self._found_count = 0

    def body(self) -> Iterator[Widget]:
        yield self.log_lines

    def add(self, entries: list[Entry]) -> None:
        """More lines at the end."""
        self.log_lines.add(entries)
        self._found_count = self.log_lines.found_count()
        self.update_frame()

    def facts(self) -> list[Part]:
        log = self.log_lines
        count = f"{log.count():,} line{'' if log.count() == 1 else 's'}"
        found = f"/{log.words}: {self._found_count:,} found" if log.words else ""
        return [Part(found, state_styles.KEY, worth=6), Part(count, state_styles.DIM, worth=3)]

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        if action in ("found", "only_found"):
            return bool(self.log_lines.words)
        return super().check_action(action, parameters)

    def action_search(self) -> None:
        self.type("search", self.log_lines.words, self.search)

    def search(self, words: str, is_only_found: bool = False) -> None:
        """Light up these words, and show the last line that has them; `is_only_found`: show no others."""
        self.log_lines.search(words, is_only_found)
        self._found_count = self.log_lines.found_count()
        if words and not is_only_found:
            self.log_lines.go_to_found(-1)
        self.update_frame()

    def action_found(self, step: int) -> None:
        self.log_lines.go_to_found(step)

    def action_only_found(self) -> None:
        self.search(self.log_lines.words, not self.log_lines.is_only_found)
