"""Linux's inotify, which reports what the processes of this machine do with files, in any language.

It does not report `stat`, the processes of other machines, or which process caused an event. See inotify(7).
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

IN_ACCESS = 0x1
IN_MODIFY = 0x2
IN_CLOSE_WRITE = 0x8
IN_CLOSE_NOWRITE = 0x10
IN_OPEN = 0x20
IN_MOVED_TO = 0x80
IN_DELETE_SELF = 0x400
IN_Q_OVERFLOW = 0x4000  # Events were lost.
IN_ONESHOT = 0x80000000  # The watch ends after its first event.
READS = IN_ACCESS | IN_CLOSE_NOWRITE  # A file that is mapped into memory causes only the second.
_HEADER = struct.Struct("iIII")  # the watch, the mask, a cookie, and the size of the name that follows
_READ_BYTES = 1 << 16


class Event(NamedTuple):
    """An event. `name` is an entry of the watched directory, or "" for the watched path itself."""

    watch: int
    mask: int
    name: str


class Inotify:
    """An inotify instance that watches `paths` for the events in `mask`. `self.paths` has the path of each such watch.

    Creating it raises OSError if the system has no inotify, a path is missing, or a limit of the user is reached.
    """

    def __init__(self, paths: Iterable[str] = (), mask: int = 0) -> None:
        try:
            import ctypes  # It is slow to import, and an image's Python may lack it.

            self._libc = ctypes.CDLL(None)
            self.descriptor: int = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        except (ImportError, AttributeError):
            raise OSError("this system has no inotify") from None
        if self.descriptor < 0:
            raise OSError("the user has too many inotify instances")
        try:
            self.paths = {self.watch(path, mask): path for path in paths}
        except OSError:
            self.close()
            raise

    def watch(self, path: str, mask: int) -> int:
        """Watch a file or directory for the events in `mask`. Return the watch's number, or raise OSError."""
        watch: int = self._libc.inotify_add_watch(self.descriptor, os.fsencode(path), mask)
        if watch < 0:
            raise OSError(f"cannot watch {path}")
        return watch

    def events(self) -> Iterator[Event]:
        """Yield the queued events, without waiting for more."""
        with suppress(BlockingIOError):
            while data := os.read(self.descriptor, _READ_BYTES):
                end = 0
                while end < len(data):
                    watch, mask, _, name_bytes = _HEADER.unpack_from(data, end)
                    start = end + _HEADER.size
                    end = start + name_bytes
                    yield Event(watch, mask, os.fsdecode(data[start:end].rstrip(b"\0")))

    def close(self) -> None:
        os.close(self.descriptor)
