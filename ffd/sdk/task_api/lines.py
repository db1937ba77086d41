"""Format the log lines of `ffd.log`.

A log line has the form `LEVEL message key=value`, with control characters escaped and the task token masked.
"""

from __future__ import annotations

import json

from ffd.errors import Refusal
from ffd.portable.notices import clean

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


def _format_value(value: object) -> str:
    text = value if isinstance(value, str) else str(value)
    plain = text != "" and not any(ch in ' "=' or not ch.isprintable() for ch in text)
    return text if plain else json.dumps(text, ensure_ascii=False)
