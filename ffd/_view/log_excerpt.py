"""Format the last lines of a log for a summary, such as the answer of `ffd why`."""

from __future__ import annotations

import re

from ffd._view import terminal

_STYLE = re.compile(r"\x1b\[[0-9;:?]*[A-Za-z]")  # sets a color, moves the cursor or erases a line


def excerpt_lines(tail: str) -> list[str]:
    """Return the quoted lines, without colors, with the last state of each progress bar, and safe for a terminal."""
    lines = (line.rstrip("\r").rpartition("\r")[2] for line in _STYLE.sub("", tail).split("\n"))
    return [f"  | {line}" for line in terminal.sanitise("\n".join(lines)).splitlines()]
