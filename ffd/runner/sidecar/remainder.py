"""The format in which a sidecar prints the end of a log that it could not deliver, for the daemon to fetch later.

Each line is `ffd-log OFFSET DATA`, where DATA is compressed with zlib and encoded in Base64. The last has no data.
"""

from __future__ import annotations

import base64
import binascii
import re
import zlib

PIECE_BYTES = 256 << 10  # The maximum size of one line's data.
MAX_BYTES = 8 << 20  # The size of all lines. The kubelet rotates a log at 10 MiB, and serves only the newest file.
_LINE = re.compile(rb"ffd-log (\d{1,18}) (\S+)")


def format_line(offset: int, data: bytes) -> bytes:
    return b"ffd-log %d %s\n" % (offset, base64.b64encode(zlib.compress(data, 1)))


def parse_line(line: bytes) -> tuple[int, bytes] | None:
    """Return a line's offset and data, or None if the line is damaged or is some other message."""
    match, decoder = _LINE.fullmatch(line), zlib.decompressobj()
    if match is None:
        return None
    try:
        data = decoder.decompress(base64.b64decode(match[2]), PIECE_BYTES + 1)
    except (binascii.Error, zlib.error):
        return None
    return (int(match[1]), data) if decoder.eof else None
