"""Read a simulation's input files: plain or gzipped text, and YAML or JSON with source positions.

No other module in this package opens input files. Every error names the file.
"""

import gzip
import io
import re
import sys
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

from ffd.compiler import DocumentLimits, Fault, render
from ffd.compiler.decoding import read_as
from ffd.compiler.diagnostics import Diagnostics, TooManyErrors
from ffd.compiler.raw import Raw
from ffd.compiler.source import Parsed, parse_source, source_lines
from ffd.errors import Refusal
from ffd.portable.user_files import read_limited, read_stream
from ffd.simulate.diagnostics import FaultList, InvalidInput

STDIN = "-"
MAGIC = b"\x1f\x8b"
LINE_CHARS = 32 << 20  # maximum length of one line in a trace
START_BYTES = 8 << 10  # bytes read to detect a file's format
DECODE_ERRORS = "surrogateescape"  # decodes invalid UTF-8 to characters from U+DC80 up, so that errors can locate it
_INVALID_BYTE = re.compile("[\udc80-\udcff]")


def text_lines(path: str) -> Iterator[str]:
    """Yield the lines of a text file, or of stdin if `path` is `-`. Gzipped input is decompressed as it is read.

    Raises `InvalidInput` unless the encoding is UTF-8.
    """
    number = 0
    try:
        with _open(path) as stream:
            binary: Any = gzip.GzipFile(fileobj=stream) if stream.peek(2)[:2] == MAGIC else stream
            text = io.TextIOWrapper(binary, encoding="utf-8-sig", errors=DECODE_ERRORS, newline="")
            while line := text.readline(LINE_CHARS):
                number += 1
                if len(line) >= LINE_CHARS:
                    raise Refusal(f"{path}: a line exceeds the limit of {LINE_CHARS} characters")
                if not line.isascii():
                    _check_encoding(path, number, line)
                yield line
    except (OSError, EOFError, zlib.error, UnicodeError) as error:
        raise Refusal(f"{path}: {getattr(error, 'strerror', None) or error}", field=path) from None


def _check_encoding(path: str, number: int, line: str) -> None:
    """Raise `InvalidInput` if the line with this number had a byte that is not valid UTF-8."""
    invalid = _INVALID_BYTE.search(line)
    if invalid is None:
        return
    errors = FaultList(path)
    message = f"the file is not UTF-8: found the invalid byte 0x{ord(invalid[0]) - 0xDC00:02x}"
    hint = "save the file as UTF-8 (in Excel: CSV UTF-8)"
    errors.add(Fault(message, line=number, column=invalid.start() + 1, hint=hint))
    errors.raise_if_any()


def peek_lines(path: str) -> list[str]:
    """Return the first lines of a file or of stdin, without consuming them."""
    try:
        stream = _open(path)
        try:
            start = stream.peek(START_BYTES)[:START_BYTES]
        finally:
            if path != STDIN:
                stream.close()
        if start[:2] == MAGIC:
            start = zlib.decompressobj(wbits=31).decompress(start, START_BYTES)
    except (OSError, zlib.error) as error:
        raise Refusal(f"{path}: {getattr(error, 'strerror', None) or error}", field=path) from None
    lines = start.decode("utf-8-sig", errors=DECODE_ERRORS).splitlines(keepends=True)
    for number, line in enumerate(lines[:-1], 1):  # The last line may be cut within a character.
        _check_encoding(path, number, line)
    return lines


def _open(path: str) -> io.BufferedReader:
    """Open a file, or stdin if `path` is `-`, as a binary stream."""
    return cast(io.BufferedReader, sys.stdin.buffer if path == STDIN else Path(path).open("rb", START_BYTES))


def read_mapping[T: Raw](path: str, kind: type[T], finish: Callable[[T, Diagnostics, Parsed], Any]) -> Any:
    """Decode a YAML or JSON file into the struct type `kind`, pass it to `finish`, and return that call's result.

    The call is `finish(struct, errors, parsed_file)`. The struct omits any invalid fields, and `finish` can add its own
    validation errors to `errors`. All errors are then raised together as `InvalidInput`.
    """
    try:
        data = read_stream(sys.stdin.buffer, path) if path == STDIN else read_limited(path)
    except OSError as error:
        raise Refusal(f"{path}: {error.strerror or error}", field=path) from None
    parsed = parse_source(data, path)
    errors: Iterable[Fault] = parsed.faults
    result = None
    if parsed.is_readable:
        faults = Diagnostics(parsed.locate, DocumentLimits().faults_count)
        with suppress(TooManyErrors):  # the errors found so far are reported below
            raw = read_as(kind, parsed.mapping, (), faults)
            if raw is not None:
                result = finish(raw, faults, parsed)
        errors = sorted((*parsed.faults, *faults.sorted()), key=lambda error: (error.line, error.column))
    if errors:
        lines = source_lines(data)
        raise InvalidInput(path, errors, [render(error, lines, path) for error in errors])
    return result
