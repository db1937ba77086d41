"""Format the log lines of `ffd.log`, and print the SDK's own warnings.

A log line has the form `LEVEL message key=value`, with control characters escaped and the task token masked.
"""

from __future__ import annotations

import json
import sys

from ffd.errors import Refusal

LEVELS = ("DEBUG", "INFO", "WARNING", "ERROR", "CRITICAL")
OTHER_NAMES = {"WARN": "WARNING", "FATAL": "CRITICAL"}  # the same level aliases as in `logging`
MAX_LINE_CHARS = 16_384
_TRUNCATION_MARKER = "...(cut)"


def format_line(level: str, message: str, fields: dict[str, object], secret: str = "") -> str:
    """Format a log line without a trailing newline, truncating it to MAX_LINE_CHARS.

    Field values that contain spaces, quotes or `=` are quoted as JSON strings. Occurrences of `secret` are masked.
    """
    level_name = OTHER_NAMES.get(str(level).upper(), str(level).upper())
    if level_name not in LEVELS:
        raise Refusal(f"unknown log level {str(level)[:40]!r}", hint=f"use one of {', '.join(LEVELS)}", field="level")
    parts = [level_name, clean(str(message))]
    parts += [f"{clean(key)}={clean(_format_value(value))}" for key, value in fields.items()]
    line = " ".join(parts)
    if secret:
        line = line.replace(secret, "***")
    return (
        line if len(line) <= MAX_LINE_CHARS else line[: MAX_LINE_CHARS - len(_TRUNCATION_MARKER)] + _TRUNCATION_MARKER
    )


def clean(text: str) -> str:
    """Escape non-printable characters, such as line breaks and terminal control codes."""
    if text.isprintable():
        return text
    return "".join(ch if ch.isprintable() else _escape(ch) for ch in text)


def notice(message: str) -> None:
    """Print a one-line message from the SDK to stderr. Ignore write errors, so a closed stderr cannot fail the task."""
    try:
        sys.stderr.write(f"ffd: {clean(message)}\n")
        sys.stderr.flush()
    except (OSError, ValueError, AttributeError):
        return


def _escape(ch: str) -> str:
    return ch.encode("unicode_escape").decode("ascii")


def _format_value(value: object) -> str:
    text = value if isinstance(value, str) else str(value)
    plain = text != "" and not any(ch in ' "=' or not ch.isprintable() for ch in text)
    return text if plain else json.dumps(text, ensure_ascii=False)
