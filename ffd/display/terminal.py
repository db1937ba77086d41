"""Terminal output helpers: escaping, display widths, colors, durations and sizes.

To prevent escape sequence injection, commands must pass untrusted text (names, messages, logs) through `sanitise` or
`cell`. This module must not import third-party packages.
"""

import os
import re
import sys
import time
import unicodedata
from typing import TextIO

from ffd.core.text import short_duration
from ffd.portable.byte_size import size as size

# Unsafe characters are C0 controls (except newline and tab), DEL, C1 controls, characters that reorder or hide text,
# and lone surrogates.
_HIDDEN = (
    "\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\ud800-\udfff\U000e0000-\U000e007f"
)
_NOT_ASCII = re.compile(r"[^\n\x20-\x7e]")
_UNSAFE = re.compile(f"[\x00-\x08\x0b-\x1f\x7f-\x9f{_HIDDEN}]")
_UNSAFE_IN_LINE = re.compile(f"[\x00-\x1f\x7f-\x9f{_HIDDEN}]")
_SHORT_ESCAPES = {"\n": "\\n", "\t": "\\t", "\r": "\\r"}

ACCENTS = {"error:": "31", "warning:": "33", "hint:": "36", "^": "31"}
_ACCENTS = re.compile(r"^ *(error|warning|hint):|(?<=\| ) *\^$", re.MULTILINE)

STATE_COLOURS = {
    "succeeded": "32", "pass": "32", "ok": "32",
    "running": "36", "launching": "36", "admitted": "36",
    "failed": "31", "fail": "31", "lost": "31",
    "cancelling": "33", "failing": "33", "degraded": "33", "resting": "33", "restarted": "33", "preempted": "33",
    "stopping": "33", "backoff": "33", "cancelled": "33", "suspended": "33", "wait": "33", "warn": "33",
    "waiting": "2", "unapproved": "33", "ready": "2", "queued": "2", "accepted": "2", "skipped": "2",
}  # fmt: skip


def _escape(match: re.Match[str]) -> str:
    character = match[0]
    if character in _SHORT_ESCAPES:
        return _SHORT_ESCAPES[character]
    code = ord(character)
    if code < 0x100:
        return f"\\x{code:02x}"
    if code < 0x10000:
        return f"\\u{code:04x}"
    return f"\\U{code:08x}"


def sanitise(text: str) -> str:
    r"""Replace terminal control characters with visible escapes such as `\x1b`.

    Newlines and tabs are preserved, and CR LF becomes a newline. The function is idempotent.
    """
    return _UNSAFE.sub(_escape, text.replace("\r\n", "\n"))


def cell(text: str) -> str:
    """Escape control characters, including newlines and tabs, so that `text` prints safely on one line."""
    return _UNSAFE_IN_LINE.sub(_escape, text)


def is_safe(text: str) -> bool:
    """Return whether `text` contains no characters that need escaping for a terminal."""
    return _UNSAFE.search(text) is None


def json_safe(text: str) -> str:
    """Escape terminal control characters in encoded JSON without changing its value.

    If stdout does not use a Unicode encoding, all non-ASCII characters are escaped too.
    """
    is_unicode = (getattr(sys.stdout, "encoding", "") or "utf-8").lower().startswith("utf")
    return (_UNSAFE if is_unicode else _NOT_ASCII).sub(_json_escape, text)


def _json_escape(match: re.Match[str]) -> str:
    code = ord(match[0])
    if code < 0x10000:
        return f"\\u{code:04x}"
    code -= 0x10000
    return f"\\u{0xD800 + (code >> 10):04x}\\u{0xDC00 + (code & 0x3FF):04x}"


def width(text: str) -> int:
    """Return the width of a line in terminal columns. Control characters must already be escaped."""
    if text.isascii():
        return len(text)
    columns = 0
    for character in text:
        if unicodedata.category(character) not in ("Mn", "Me", "Cf"):
            columns += 2 if unicodedata.east_asian_width(character) in "WF" else 1
    return columns


def fit(text: str, columns: int) -> str:
    """Truncate `text` to a display width of `columns`, ending with an ellipsis if it was too long."""
    if width(text) <= columns:
        return text
    kept, used = [], 0
    for character in text:
        used += width(character)
        if used > columns - 1:
            break
        kept.append(character)
    return "".join(kept) + "…" if columns > 0 else ""


def fit_middle(text: str, columns: int) -> str:
    """Cut out the middle of a long text, because commands, paths and URLs tend to differ at their ends."""
    if width(text) <= columns:
        return text
    start_columns = columns // 2
    end = fit(text[::-1], columns - start_columns + 1)[:-1][::-1]
    return fit(text, start_columns) + end


def fit_command(text: str, columns: int) -> str:
    """Escape a line such as `python train.py --lr 3 # in ~/mnist`, and shorten it to `columns`.

    Cut the comment first, then `python train.py`, and only then the middle of what remains.
    """
    line = cell(text)
    command = line.rsplit(" # ", 1)[0]
    if width(f"{command} # …") < columns:
        return fit(line, columns)
    if width(command) > columns:
        command = re.sub(r"^python[\d.]* \S+\.py ", "… ", command)
    return fit_middle(command, columns)


def columns(stream: TextIO) -> int:
    """Return the terminal's width, or 0 (meaning unlimited) if `stream` is not a terminal."""
    if not stream.isatty():
        return 0
    try:
        return os.get_terminal_size(stream.fileno()).columns or 80
    except OSError, ValueError:
        return 80


def use_color(stream: TextIO) -> bool:
    """Return whether to use color: `stream` is a terminal, `NO_COLOR` is unset or empty, and `TERM` is not `dumb`."""
    return stream.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def paint(text: str, state: str, on: bool) -> str:
    """Color `text` with the color of a task or workflow state, e.g. red for `failed`. Do nothing unless `on` is true.

    The text must remain understandable without the color.
    """
    code = STATE_COLOURS.get(state, "") if on else ""
    return f"\x1b[{code}m{text}\x1b[0m" if code else text


def say(text: str) -> None:
    """Print a message to stderr, with control characters escaped."""
    print(accented(text, sys.stderr), file=sys.stderr, flush=True)


def accented(text: str, stream: TextIO) -> str:
    """Prepare a message for printing on `stream` by escaping its control characters.

    If color is enabled, also highlight prefixes such as `error:` and the `^` markers that point at errors.
    """
    return _ACCENTS.sub(_accented, sanitise(text)) if use_color(stream) else sanitise(text)


def _accented(match: re.Match[str]) -> str:
    return f"\x1b[1;{ACCENTS[match[0].strip(' |')]}m{match[0]}\x1b[0m"


duration = short_duration


def timestamp(at_ms: int) -> str:
    """Format a timestamp as the local date and time with its UTC offset. Return "-" for 0."""
    return time.strftime("%Y-%m-%d %H:%M:%S%z", time.localtime(at_ms / 1000)) if at_ms else "-"


def clock(at_ms: int) -> str:
    """Format a timestamp as the local time of day, e.g. `14:02:11`."""
    return time.strftime("%H:%M:%S", time.localtime(at_ms / 1000))


def now_ms() -> int:
    """Return the wall-clock time in milliseconds. Use it only to display elapsed times."""
    return time.time_ns() // 1_000_000


def since(at_ms: int) -> str:
    """Format the time elapsed since `at_ms`, or return "" if `at_ms` is 0."""
    return duration(now_ms() - at_ms) if at_ms else ""
