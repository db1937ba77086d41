"""How states look: a sign, the word, a colour. Colour only repeats what sign and word say.

Colours are the terminal's own sixteen, as on the command line, so they fit light and dark terminals alike.
"""

from __future__ import annotations

from rich.segment import Segment
from rich.style import Style
from rich.text import Text
from textual.color import Color
from textual.filter import LineFilter

from ffd.view import terminal

PLAIN = Style()
DIM = Style(dim=True)
BOLD = Style(bold=True)
SELECTED = Style(reverse=True)
FOUND = Style(reverse=True, bold=True)
WARNING = Style(color="yellow", bold=True)
KEY = Style(color="cyan", bold=True)

ANSI = {"2": "dim", "31": "red", "32": "green", "33": "yellow", "36": "cyan"}  # codes of terminal.STATE_COLOURS
STYLES = {word: Style.parse(ANSI[code]) for word, code in terminal.STATE_COLOURS.items()}

SIGNS = {
    "accepted": "·", "waiting": "·", "unapproved": "‖", "queued": "○", "ready": "○",
    "admitted": "◐", "launching": "◐", "running": "●", "stopping": "◑", "backoff": "↻", "suspended": "‖",
    "cancelling": "◑", "failing": "◑",
    "succeeded": "✓", "failed": "✗", "cancelled": "⊘", "skipped": "⊘",
    "pass": "✓", "wait": "○", "fail": "✗",
    "cordoned": "▒", "draining": "▒", "quarantined": "✗", "lost": "✗", "probation": "◐",
}  # fmt: skip
ASCII = dict(  # for terminals without Unicode
    zip("·○◐●◑↻‖✓✗⊘░▒▓│─╭╮╰╯├┤┬┴┼›…█↑↓←→⏎", ".o~*~r=+x-:%@|-+++++++++>~#^v<>>", strict=True)
)


def style(word: str) -> Style:
    """Of a state."""
    return STYLES.get(word, PLAIN)


def signed(word: str) -> str:
    """`● running`."""
    return f"{SIGNS[word]} {word}" if word in SIGNS else word


def line(*parts: str | tuple[str, Style]) -> Text:
    """One safe line of several parts, some of them styled."""
    text = Text()
    for part in parts:
        said, look = part if isinstance(part, tuple) else (part, PLAIN)
        text.append(terminal.cell(said), look)
    return text


class AsciiOnly(LineFilter):
    """For terminals without Unicode: what is not ASCII is shown by something that is, in as many columns."""

    def apply(self, segments: list[Segment], background: Color) -> list[Segment]:
        return [
            segment if segment.text.isascii() else Segment(ascii_of(segment.text), segment.style)
            for segment in segments
        ]


def ascii_of(text: str) -> str:
    """`✓ München` -> `+ M?nchen`."""
    return "".join(each if each.isascii() else ASCII.get(each, "?" * terminal.width(each)) for each in text)
