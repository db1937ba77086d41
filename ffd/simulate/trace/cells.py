"""Parse the timestamps, durations and integers in a trace's cells. Invalid values raise `CellError`."""

import math
import re
import unicodedata
from datetime import UTC, datetime

LONGEST_S = 10 * 365 * 86_400.0
LATEST_S = 1e11  # the latest valid timestamp (year 5138); larger values are probably milliseconds
EARLIEST_MS = 1_000_000_000_000  # September 2001; smaller numbers are not accepted as calendar dates
_DATE = re.compile(r"[0-9][-/.][0-9]+[-/.][0-9]|[a-z]{3}", re.ASCII | re.IGNORECASE)
_CONTROLS = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_NUMBER = re.compile(r"[0-9]{1,9}(\.[0-9]*)?([eE]\+?[0-9]{1,2})?", re.ASCII)
_CLOCK = re.compile(r"(?:(\d{1,5})-)?(?:(\d{1,5}):)?(\d{1,5}):(\d{1,2}(?:\.\d+)?)", re.ASCII)


class CellError(Exception):
    """Raised when a cell in a trace is invalid.

    `column` is the name of the cell's column. It can be the name in the trace or the equivalent in ffd's CSV format.
    """

    def __init__(self, column: str, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.column, self.message, self.hint = column, message, hint


def timestamp_ms(column: str, text: str) -> int:
    """Parse a timestamp, given in seconds or as a date such as `2026-03-02T08:00:00`, into milliseconds."""
    try:
        seconds = float(text)
    except ValueError:
        seconds = _date_s(column, text)
    if 0 <= seconds <= LATEST_S:
        return round(seconds * 1_000)
    hint = "if the values are milliseconds, divide them by 1000" if LATEST_S < seconds < math.inf else ""
    raise CellError(column, f"expected a number of seconds from 0 to {LATEST_S:.0f}, got {text[:40]}", hint)


def _date_s(column: str, text: str) -> float:
    """Parse an ISO 8601 date into Unix seconds. The default time zone is UTC, since only differences matter."""
    try:
        date = datetime.fromisoformat(text.strip())
    except ValueError:
        hint = "write dates as 2026-03-02 08:00:00" if _DATE.search(text) else ""
        raise CellError(column, f"expected a number of seconds, got `{text[:40]}`", hint) from None
    return (date if date.tzinfo else date.replace(tzinfo=UTC)).timestamp()


def date_ms(column: str, text: str) -> int:
    """Parse a timestamp that must be a calendar date into Unix milliseconds.

    Small numbers are rejected. Excel saves some dates as days since 1900, which would be misread as Unix seconds.
    """
    at_ms = timestamp_ms(column, text)
    if at_ms < EARLIEST_MS:
        hint = "write dates as 2026-03-02T08:00:00; in a spreadsheet, import the column as text"
        raise CellError(column, f"expected a date, got `{text[:40]}`", hint)
    return at_ms


def seconds_ms(column: str, text: str) -> int:
    try:
        seconds = float(text)
    except ValueError:
        raise CellError(column, f"expected a number of seconds, got `{text[:40]}`") from None
    if not (math.isfinite(seconds) and 0 <= seconds <= LONGEST_S):
        raise CellError(column, f"expected a number of seconds from 0 to {LONGEST_S:.0f}, got {text[:40]}")
    return round(seconds * 1_000)


def clock_s(column: str, text: str) -> float:
    """Parse a duration such as `1-02:03:04` (days first), `02:03:04` or `03:04` into seconds."""
    match = _CLOCK.fullmatch(text.strip())
    if match is None:
        raise CellError(column, f"expected a time such as 1-12:00:00, got `{text[:40]}`")
    days, hours, minutes, seconds = (float(part or 0) for part in match.groups())
    return days * 86_400 + hours * 3_600 + minutes * 60 + seconds


def parse_int(column: str, text: str, most: int) -> int:
    """Parse an integer from 0 to `most`.

    Also accepts `8E+00` and `8.0`. Pandas writes integers as floats if their column has empty cells.
    """
    text = text.strip()
    value = float(text) if _NUMBER.fullmatch(text) else 0.5
    if not value.is_integer() or value > most:
        raise CellError(column, f"expected a whole number from 0 to {most}, got `{text[:40]}`")
    return int(value)


def normalize_name(text: str) -> str:
    """Normalize a name: collapse whitespace, remove control characters and convert to Unicode NFC."""
    return unicodedata.normalize("NFC", _CONTROLS.sub("", " ".join(text.split())))
