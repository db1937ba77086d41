"""Observe with Linux's inotify whether a program reads files before it replaces them.

This works for any language and does not affect the program. It misses `stat` and the processes of other machines, and
it cannot tell the program from other processes of this machine.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Collection, Iterator

IN_ACCESS, IN_CLOSE_WRITE, IN_CLOSE_NOWRITE, IN_MOVED_TO, IN_Q_OVERFLOW = 0x1, 0x8, 0x10, 0x80, 0x4000
WRITES = IN_CLOSE_WRITE | IN_MOVED_TO
READS = IN_ACCESS | IN_CLOSE_NOWRITE  # A file that is mapped into memory causes only the second.
EVENT = struct.Struct("iIII")  # the watch, the kind, a cookie, and the size of the name that follows
DIRECTORIES_COUNT = 1_000
READ_BYTES = 1 << 16


class AccessWatch:
    """Watches `files` from its creation until `finish`. Creating it raises OSError where that is not possible."""

    def __init__(self, files: Collection[str]) -> None:
        self._files = files
        directories = {os.path.dirname(file) for file in files}
        libc = ctypes.CDLL(None)
        if len(directories) > DIRECTORIES_COUNT or not hasattr(libc, "inotify_init1"):
            raise OSError("cannot watch the directories")
        descriptor = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if descriptor < 0:
            raise OSError("the user has too many inotify instances")
        self._queue = os.fdopen(descriptor, "rb", buffering=0)
        self._directories = {}
        for directory in directories:
            watch = libc.inotify_add_watch(self._queue.fileno(), os.fsencode(directory), READS | WRITES)
            if watch < 0:
                raise OSError(f"cannot watch {directory}")
            self._directories[watch] = directory

    def finish(self) -> bool:
        """Return whether the old content of a file was read, or a directory was listed before a file was replaced."""
        replaced = set()
        is_listed = False
        with self._queue:
            for kind, directory, name in self._events():
                path = f"{directory}/{name}"
                if kind & IN_Q_OVERFLOW:
                    return True
                if not name and kind & IN_ACCESS:
                    is_listed = True
                elif path in self._files and path not in replaced:
                    if is_listed or kind & READS:
                        return True
                    replaced.add(path)
        return False

    def _events(self) -> Iterator[tuple[int, str, str]]:
        while data := self._queue.read(READ_BYTES):
            end = 0
            while end < len(data):
                watch, kind, _, name_bytes = EVENT.unpack_from(data, end)
                start = end + EVENT.size
                end = start + name_bytes
                yield kind, self._directories.get(watch, ""), os.fsdecode(data[start:end].rstrip(b"\0"))
