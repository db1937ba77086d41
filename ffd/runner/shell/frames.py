"""The messages between `host` and `attach`. Each is a type, a length and that many bytes."""

from __future__ import annotations

import struct

SOCKET = "socket"  # Both sides use a relative path, because the absolute one can be too long for a socket.
HELLO, KEYS, SIZE = b"h", b"k", b"s"  # to the host; HELLO is JSON, and SIZE is a `struct winsize`
OUTPUT, EXIT = b"o", b"x"  # from the host; EXIT is one byte with the exit code of `attach`
READ_BYTES = 1 << 16
_HEADER = struct.Struct("!cI")


def frame(kind: bytes, data: bytes) -> bytes:
    return _HEADER.pack(kind, len(data)) + data


def take_frames(buffer: bytearray) -> list[tuple[bytes, bytes]]:
    """Remove the complete messages from the start of `buffer`, and return them."""
    frames = []
    while len(buffer) >= _HEADER.size:
        kind, size = _HEADER.unpack_from(buffer)
        if len(buffer) < (end := _HEADER.size + size):
            break
        frames.append((kind, bytes(buffer[_HEADER.size : end])))
        del buffer[:end]
    return frames
