"""Let a command finish after the reader of its output has left, so that its exit code still reports its result.

For example, `ffd run -- make | head` exits with 1 if `make` fails, and `ffd cancel a b | head -1` cancels both runs.
"""

import errno
import io
import os
import stat
from typing import Any, TextIO


class _Output(io.FileIO):
    """An output file that discards what it cannot write because its pipe or terminal is closed."""

    def write(self, data: Any, /) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if error.errno == errno.EPIPE or (error.errno == errno.EIO and self.is_device):
                return len(data)
            raise

    @property
    def is_device(self) -> bool:
        return stat.S_ISCHR(os.fstat(self.fileno()).st_mode)  # A closed terminal no longer passes `isatty`.


def discarding(stream: TextIO | None) -> Any:
    """Return a replacement for a standard stream that discards its output once nobody reads it."""
    if not isinstance(stream, io.TextIOWrapper):
        return stream
    stream.flush()
    buffer = io.BufferedWriter(_Output(stream.fileno(), "w", closefd=False))
    is_line_buffered = stream.line_buffering or stream.write_through
    return io.TextIOWrapper(buffer, stream.encoding, stream.errors, line_buffering=is_line_buffered)
