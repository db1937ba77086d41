"""File change notifications through Linux inotify. On other systems, callers must poll."""

import asyncio
from contextlib import suppress

from ffd.portable.inotify import IN_MODIFY, IN_ONESHOT, Inotify


class FileWatcher:
    """An inotify instance attached to the running event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[int, list[asyncio.Future[None]]] = {}
        self._inotify: Inotify | None = None
        with suppress(OSError):
            self._inotify = Inotify()
            self._loop.add_reader(self._inotify.descriptor, self._on_readable, self._inotify)

    def next_change(self, path: str) -> asyncio.Future[None] | None:
        """Return a future that completes on the next write to `path`. Cancel the future to stop waiting.

        Returns None if the file does not exist, inotify is unavailable or the kernel's `max_user_watches` limit is
        reached.
        """
        if self._inotify is None:
            return None
        try:
            watch = self._inotify.watch(path, IN_MODIFY | IN_ONESHOT)
        except OSError:
            return None
        future: asyncio.Future[None] = self._loop.create_future()
        waiting = [other for other in self._waiting.get(watch, ()) if not other.done()]
        self._waiting[watch] = [*waiting, future]
        return future

    def _on_readable(self, inotify: Inotify) -> None:
        for event in inotify.events():
            for future in self._waiting.pop(event.watch, ()):
                if not future.done():
                    future.set_result(None)

    def close(self) -> None:
        """Close the inotify instance and wake all waiters so that they check their files again."""
        if self._inotify is not None:
            self._loop.remove_reader(self._inotify.descriptor)
            self._inotify.close()
            self._inotify = None
        for futures in self._waiting.values():
            for future in futures:
                if not future.done():
                    future.set_result(None)
        self._waiting.clear()
