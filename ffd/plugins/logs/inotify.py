"""File change notifications through Linux inotify. On other systems, callers must poll."""

import asyncio
import ctypes
import os
import struct

_IN_MODIFY, _IN_ONESHOT = 0x002, 0x80000000
_EVENT = struct.Struct("iIII")  # struct inotify_event: watch, mask, cookie, name length (0 for a watched file).
_READ_BYTES = 64 << 10


class FileWatcher:
    """An inotify instance attached to the running event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[int, list[asyncio.Future[None]]] = {}
        self._fd = -1
        self._libc = ctypes.CDLL(None, use_errno=True)
        if hasattr(self._libc, "inotify_init1"):
            self._fd = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._fd >= 0:
            self._loop.add_reader(self._fd, self._on_readable)

    def next_change(self, path: str) -> asyncio.Future[None] | None:
        """Return a future that completes on the next write to `path`. Cancel the future to stop waiting.

        Returns None if the file does not exist, inotify is unavailable or the kernel's `max_user_watches` limit is
        reached.
        """
        if self._fd < 0:
            return None
        watch = self._libc.inotify_add_watch(self._fd, os.fsencode(path), ctypes.c_uint32(_IN_MODIFY | _IN_ONESHOT))
        if watch < 0:
            return None
        future: asyncio.Future[None] = self._loop.create_future()
        waiting = [other for other in self._waiting.get(watch, ()) if not other.done()]
        self._waiting[watch] = [*waiting, future]
        return future

    def _on_readable(self) -> None:
        try:
            data = os.read(self._fd, _READ_BYTES)
        except BlockingIOError:
            return
        offset = 0
        while offset < len(data):
            watch, _, _, length = _EVENT.unpack_from(data, offset)
            offset += _EVENT.size + length
            for future in self._waiting.pop(watch, ()):
                if not future.done():
                    future.set_result(None)

    def close(self) -> None:
        """Close the inotify instance and wake all waiters so that they check their files again."""
        if self._fd >= 0:
            self._loop.remove_reader(self._fd)
            os.close(self._fd)
            self._fd = -1
        for futures in self._waiting.values():
            for future in futures:
                if not future.done():
                    future.set_result(None)
        self._waiting.clear()
