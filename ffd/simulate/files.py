"""Reading the files of a simulation: text lines, gzipped or not; YAML and JSON with positions. Refuses by name.

The only place of this room that opens anything. Called by `scenario`, `inventory` and `synthetic`.
"""

from __future__ import annotations

import codecs
import gzip
import io
import re
import sys
import zlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, TypeVar, cast

from ffd.core.document import DocumentLimits, Fault, render
from ffd.core.document.decoding import read_as
from ffd.core.document.diagnostics import Faults
from ffd.core.document.raw import Raw
from ffd.errors import Refusal
from ffd.simulate.diagnostics import FaultList, InputFaults
from ffd.source import Parsed, parse_source, source_lines

T = TypeVar("T", bound=Raw)
STDIN = "-"
MAGIC = b"\x1f\x8b"
LINE_CHARS = 32 << 20  # one line of a trace
START_BYTES = 8 << 10  # that tell what a file is
BYTES = "surrogateescape"  # what is no UTF-8 becomes characters from U+DC80 on, so that its place is known
_STRAY = re.compile("[\udc80-\udcff]")


def text_lines(path: str) -> Iterator[str]:
    """The lines of a text file in UTF-8, or in UTF-16 with a byte-order mark; `.gz` unpacked as it is read; `-` is
    stdin. InputFaults: it has another encoding."""
    number = 0
    try:
        with _opened(path) as stream:
            binary: Any = gzip.GzipFile(fileobj=stream) if stream.peek(2)[:2] == MAGIC else stream
            buffered = binary if isinstance(binary, io.BufferedReader) else io.BufferedReader(binary)
            text = io.TextIOWrapper(buffered, encoding=_encoding(buffered.peek(2)), errors=BYTES, newline="")
            while line := text.readline(LINE_CHARS):
                number += 1
                if len(line) >= LINE_CHARS:
                    raise Refusal(f"{path}: a line has more than {LINE_CHARS} characters (limit LINE_CHARS)")
                if not line.isascii() and (stray := _STRAY.search(line)):
                    _refuse_encoding(path, number, stray.start() + 1, ord(stray[0]) - 0xDC00)
                yield line
    except (OSError, EOFError, zlib.error, UnicodeError) as error:
        raise Refusal(f"{path}: {getattr(error, 'strerror', None) or error}", field=path) from None


def _encoding(start: bytes) -> str:
    return "utf-16" if start[:2] in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE) else "utf-8-sig"


def _refuse_encoding(path: str, line: int, column: int, byte: int) -> None:
    faults = FaultList(path)
    message = f"not UTF-8: the byte 0x{byte:02x} stands here"
    faults.add(Fault(message, line=line, column=column, hint="save the file as UTF-8 (in Excel: CSV UTF-8)"))
    faults.refuse()


def beginning(path: str) -> list[str]:
    """The first lines of a file, or of stdin, which can still be read from its start."""
    try:
        stream = _opened(path)
        try:
            start = stream.peek(START_BYTES)[:START_BYTES]
        finally:
            if path != STDIN:
                stream.close()
        if start[:2] == MAGIC:
            start = zlib.decompressobj(wbits=31).decompress(start, START_BYTES)
    except (OSError, zlib.error) as error:
        raise Refusal(f"{path}: {getattr(error, 'strerror', None) or error}", field=path) from None
    return start.decode(_encoding(start), errors="replace").splitlines(keepends=True)


def _opened(path: str) -> io.BufferedReader:
    """The bytes of a file, or of stdin."""
    return cast(io.BufferedReader, sys.stdin.buffer if path == STDIN else Path(path).open("rb", START_BYTES))


def read_mapping(path: str, kind: type[T], finish: Callable[[T, Faults, Parsed], Any]) -> Any:
    """What `finish(raw, faults, parsed)` makes of a YAML or JSON file that has the shape of `kind`. Raises InputFaults
    with the faults of shape and those that `finish` added; `raw` is without the parts that have a fault."""
    try:
        data = sys.stdin.buffer.read() if path == STDIN else Path(path).read_bytes()
    except OSError as error:
        raise Refusal(f"{path}: {error.strerror or error}", field=path) from None
    parsed = parse_source(data, path)
    found: Iterable[Fault] = parsed.faults
    result = None
    if parsed.is_readable:
        faults = Faults(parsed.locate, DocumentLimits().faults_count)
        raw = read_as(kind, parsed.mapping, (), faults)
        if raw is not None:
            result = finish(raw, faults, parsed)
        found = sorted((*parsed.faults, *faults.sorted()), key=lambda fault: (fault.line, fault.column))
    if found:
        lines = source_lines(data)
        raise InputFaults(path, found, [render(fault, lines, path) for fault in found])
    return result
