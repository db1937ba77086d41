"""Format the last lines of a log for a summary, such as the answer of `ffd why`."""

from __future__ import annotations

import re

from ffd.display import terminal

_STYLE = re.compile(r"\x1b\[[0-9;:?]*[A-Za-z]")  # sets a color, moves the cursor or erases a line
_STYLE_BYTES = re.compile(_STYLE.pattern.encode())


def last_redraw(line: bytes, pattern: re.Pattern[bytes] | None = None) -> bytes | None:
    """Return the last state of a line that carriage returns have redrawn, without colors or a line ending.

    With `pattern`, return the last state that matches it, or None if none does.
    """
    states = _STYLE_BYTES.sub(b"", line).rstrip(b"\r\n").split(b"\r")
    if pattern is not None:
        return next((state for state in reversed(states) if pattern.search(state)), None)
    return next((state for state in reversed(states) if state.strip()), states[-1])


def without_styles(text: str) -> str:
    return _STYLE.sub("", text)


def excerpt_lines(tail: str) -> list[str]:
    """Return the quoted lines, without colors, with the last state of each progress bar, and safe for a terminal."""
    lines = (line.rstrip("\r").rpartition("\r")[2] for line in without_styles(tail).split("\n"))
    return [f"  | {line}" for line in terminal.sanitise("\n".join(lines)).splitlines()]
