"""Format a user's value for an error message, so that it is short and safe to print to a terminal."""

from __future__ import annotations

import unicodedata


def clean(text: str) -> str:
    """Escape control, format and surrogate characters so that the text is safe to print to a terminal."""
    if text.isascii() and text.isprintable():
        return text
    return "".join(
        char if char == " " or unicodedata.category(char) not in ("Cc", "Cf", "Cs", "Zl", "Zp") else _escape(char)
        for char in text
    )


def _escape(char: str) -> str:
    return f"\\x{ord(char):02x}" if ord(char) < 256 else f"\\u{ord(char):04x}"


def quote(value: object, *, length: int = 40) -> str:
    """Format a value for an error message. Strings are escaped, truncated to `length` and wrapped in backticks."""
    if isinstance(value, str):
        text = clean(value)
        return f"`{text[:length]}...`" if len(text) > length else f"`{text}`"
    if isinstance(value, bool):
        return "true" if value else "false"
    if value is None:
        return "no value"
    if isinstance(value, int | float):
        return str(value) if abs(value) < 1e30 else f"{value:.6g}"
    return "a map" if isinstance(value, dict) else "a list"
