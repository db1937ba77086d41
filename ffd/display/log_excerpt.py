"""Format the last lines of a log for a summary, such as the answer of `ffd why`."""

import re

from ffd.core.text import TERMINAL_STYLE
from ffd.display import terminal

_STYLE = re.compile(TERMINAL_STYLE)


def without_styles(text: str) -> str:
    return _STYLE.sub("", text)


def excerpt_lines(tail: str) -> list[str]:
    """Return the quoted lines, without colors, with the last state of each progress bar, and safe for a terminal."""
    lines = (line.rstrip("\r").rpartition("\r")[2] for line in without_styles(tail).split("\n"))
    return [f"  | {line}" for line in terminal.sanitise("\n".join(lines)).splitlines()]
