"""The help screen, which lists the previous screen's key bindings and its equivalent CLI command."""

from collections.abc import Iterator

from textual.widget import Widget

from ffd.tui import state_styles
from ffd.tui.screens.frame import Frame
from ffd.tui.widgets.prose import Prose


class Help(Frame):
    crumb = "keys"

    def __init__(self, below: Frame) -> None:
        super().__init__()
        self._cli_command = below.cli_command()
        keys_by_action: dict[str, list[str]] = {}
        for active in sorted(below.active_bindings.values(), key=lambda active: not active.binding.show):
            binding = active.binding
            keys = keys_by_action.setdefault(binding.tooltip or binding.description, [])
            keys.append(binding.key if binding.tooltip else below.app.get_key_display(binding))
        self._keys_by_action = {name: ", ".join(dict.fromkeys(keys)) for name, keys in keys_by_action.items() if name}

    def body(self) -> Iterator[Widget]:
        lines = [
            state_styles.line((f"{keys:<20}", state_styles.KEY), name) for name, keys in self._keys_by_action.items()
        ]
        if self._cli_command:
            lines += [
                state_styles.line(""),
                state_styles.line("Equivalent command: ", (self._cli_command, state_styles.BOLD)),
            ]
        yield Prose(lines)
