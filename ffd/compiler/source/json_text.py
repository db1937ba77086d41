"""Parse JSON while tracking source positions.

This is the slow path, used mainly to report errors. Most valid workflow files are decoded directly by msgspec.
"""

import re
from typing import Any

import msgspec

from ffd.compiler import Nowhere, Path
from ffd.compiler.source.tree import FENCE_HINT, Builder, Positions

_TOKEN = re.compile(r'[ \t\r\n]*(?:("[^"\\]*(?:\\.[^"\\]*)*")|([{}\[\],:])|([^\s{}\[\],:"]+)|(.))', re.DOTALL)
_HINTS = (  # How the text at the position of an error starts, and what to do about it.
    (("```",), FENCE_HINT),
    (("//", "/*", "#"), "JSON has no comments: remove the comment, or use YAML"),
    (("NaN", "Infinity", "-Infinity"), "JSON allows only finite numbers"),
)
_BYTE = re.compile(r"\(byte (\d+)\)")


def has_duplicate_keys(data: bytes, decoded: Any) -> bool:
    """Return whether a JSON object in `data` has a duplicate key, which decoding silently drops.

    The check encodes `decoded` again and counts the quote characters. If a key was dropped, the result has at least two
    fewer quotes than `data`.
    """
    return _count_quotes(data) != _count_quotes(msgspec.json.encode(decoded))


def _count_quotes(data: bytes) -> int:
    plain = data.replace(b"\\\\", b"") if b"\\" in data else data
    return plain.count(b'"') - plain.count(b'\\"')


def read_json(text: str, builder: Builder) -> None:
    """Feed valid JSON text to the builder. Raise `ParseAborted` if a limit is exceeded."""
    for match in _TOKEN.finditer(text):
        string, punctuation, literal, _ = match.groups()
        start, end = match.start(match.lastindex or 0), match.end()
        if punctuation == "{":
            builder.open_map(start)
        elif punctuation == "[":
            builder.open_list(start)
        elif punctuation in ("}", "]"):
            builder.close()
        elif string:
            value = msgspec.json.decode(string) if "\\" in string else string[1:-1]
            if builder.wants_key:
                builder.key(value, start)
            else:
                builder.scalar(value, start, end)
        elif literal:
            builder.scalar(msgspec.json.decode(literal), start, end)


class RootKeys(Nowhere):
    """A position lookup for top-level JSON keys that scans only as far as the requested key."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def __call__(
        self, path: Path, *, key: bool = False, text: str = "", offset: int = 0, template: int = 0, skip: int = 0
    ) -> tuple[int, int]:
        source = self._data.decode("utf-8-sig")
        depth, previous = 0, ""
        for match in _TOKEN.finditer(source):
            string, punctuation = match.group(1), match.group(2)
            if punctuation:
                depth, previous = depth + (punctuation in "{[") - (punctuation in "}]"), punctuation
            elif depth == 1 and previous != ":" and string == f'"{path[0]}"':
                return Positions(source).at(match.start(1))
        return (0, 0)


def report_syntax_error(data: bytes, text: str, error: msgspec.DecodeError, builder: Builder) -> None:
    """Report a msgspec decoding error with its line and column."""
    message = str(error)
    match = _BYTE.search(message)
    offset = len(data[: int(match.group(1))].decode("utf-8", "replace")) if match else max(len(text.rstrip()) - 1, 0)
    message = _BYTE.sub("", message).removeprefix("JSON is malformed: ").strip()
    if "truncated" in message:
        message = "unexpected end of file"
    hint = next((hint for starts, hint in _HINTS if text.startswith(starts, offset)), "")
    builder.fault(f"invalid JSON: {message}", min(offset, max(len(text) - 1, 0)), hint)
