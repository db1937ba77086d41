"""A pool of pre-created directories that speeds up replica launches.

On some file systems, creating a directory is as slow as starting a process, while renaming one is cheap. For example,
ext4 without a journal is slow to find a free inode after many files were deleted.

The empty directories are kept in `<root>/spare/` and are reused after a daemon restart. `file_pool.Demand` determines
the pool size.
"""

import asyncio
import contextlib
import os
from collections import deque

import anyio.to_thread

from ffd.plugins.runtime.local import file_pool
from ffd.plugins.runtime.local.file_pool import Demand

REFILL_THRESHOLD = 8  # The pool is refilled immediately when it falls below this size.
MIN_POOL_SIZE, MAX_POOL_SIZE = 16, 1024  # Bounds of the target pool size.


class DirectoryPool:
    """A pool of empty directories that can be renamed to any path under `root`."""

    def __init__(self, root: str) -> None:
        self.root = root
        self._spare_dir = f"{root}/spare"
        self._available: deque[str] = deque()
        self._created_count = 0
        self._parent = ""  # The last parent directory created. It belongs to an active workflow, so it still exists.
        self._demand = Demand(MIN_POOL_SIZE, MAX_POOL_SIZE)
        self._fill_task: asyncio.Task[None] | None = None
        self._idle_timer: asyncio.TimerHandle | None = None
        self._is_closed = False

    def open(self) -> None:
        """Create the pool's directory and load any spares that are already in it. May raise OSError."""
        os.makedirs(self._spare_dir, mode=0o700, exist_ok=True)
        self._available.extend(f"{self._spare_dir}/{name}" for name in os.listdir(self._spare_dir)[:MAX_POOL_SIZE])

    def make(self, path: str) -> None:
        """Create a directory and its parents if needed, accessible only to this user. May raise OSError."""
        if path == self._parent or os.access(f"{path}/", os.F_OK):  # This is a faster `os.path.isdir`.
            return
        parent = path.rpartition("/")[0] or "/"
        if parent not in (self._parent, self.root):
            self.make(parent)
            self._parent = parent
        self._demand.record_request()
        while self._available:
            try:
                os.rename(self._available.popleft(), path)
                return
            except OSError:  # Another daemon may have taken this spare.
                if not os.path.isdir(parent):
                    break  # The parent directory was deleted.
        os.makedirs(path, mode=0o700, exist_ok=True)

    def fill(self) -> None:
        """Schedule the creation of more spare directories in a background thread.

        The work starts when there is a pause in task launches, or immediately if few spares remain. Call this method
        from a running event loop.
        """
        if len(self._available) < REFILL_THRESHOLD:
            self._start_filling()
        if self._idle_timer is None and len(self._available) < self._demand.wanted_count:
            self._start_idle_timer()

    def _start_idle_timer(self) -> None:
        self._idle_timer = asyncio.get_running_loop().call_later(file_pool.IDLE_MS / 1000, self._on_idle_timer)

    def _on_idle_timer(self) -> None:
        if self._is_filling() or not self._demand.is_idle():
            self._start_idle_timer()
        else:
            self._idle_timer = None
            self._start_filling()

    def _is_filling(self) -> bool:
        return self._fill_task is not None and not self._fill_task.done()

    def _start_filling(self) -> None:
        if not self._is_filling():
            self._fill_task = asyncio.get_running_loop().create_task(self._fill())

    async def _fill(self) -> None:
        with contextlib.suppress(OSError):  # If the disk is full, a later `make` call raises the error.
            await anyio.to_thread.run_sync(self._make_spares)

    def _make_spares(self) -> None:
        """Create spare directories until the pool reaches its target size.

        If a task launches meanwhile, stop at the minimum pool size so that this work does not slow down the launch.
        """
        last_request_s = self._demand.last_request_s
        while len(self._available) < (
            self._demand.wanted_count if self._demand.last_request_s == last_request_s else MIN_POOL_SIZE
        ):
            if self._is_closed:
                return
            self._created_count += 1
            path = f"{self._spare_dir}/{os.getpid()}.{self._created_count}"
            # If an earlier process with the same PID created this directory, it is already in the pool.
            with contextlib.suppress(FileExistsError):
                os.mkdir(path, 0o700)
                self._available.append(path)

    async def close(self) -> None:
        """Stop refilling the pool. Unused directories stay on disk for the next daemon."""
        self._is_closed = True
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        if self._fill_task is not None:
            await asyncio.gather(self._fill_task, return_exceptions=True)
