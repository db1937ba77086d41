"""The keys that work on the screen below, read from its bindings; and the command that prints the same."""

from __future__ import annotations

from collections.abc import Iterator

from textual.widget import Widget

from ffd.tui import state_styles
from ffd.tui.screens.frame import Frame
from ffd.tui.widgets.prose import Prose


class Help(Frame):
    crumb = "keys"

    def __init__(self, below: Frame) -> None:
        super().__init__()
        self._twin = below.twin()
        found: dict[str, list[str]] = {}
        for active in sorted(below.active_bindings.values(), key=lambda active: not active.binding.show):
            binding = active.binding
            keys = found.setdefault(binding.tooltip or binding.description, [])
            keys.append(binding.key if binding.tooltip else below.app.get_key_display(binding))
        self._found = {name: ", ".join(dict.fromkeys(keys)) for name, keys in found.items() if name}

    def body(self) -> Iterator[Widget]:
        lines = [state_styles.line((f"{keys:<20}", state_styles.KEY), name) for name, keys in self._found.items()]
        if self._twin:
            lines += [state_styles.line(""), state_styles.line("The same as text: ", (self._twin, state_styles.BOLD))]
        yield Prose(lines)
