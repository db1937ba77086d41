"""Remember the highest commit that this daemon has seen, in order to detect data loss in Postgres.

Postgres can lose its latest commits, for example when it fails over to a lagging replica. Every daemon, whether leader
or standby, therefore keeps the number and digest of the highest commit that it has seen (the high-water mark). If the
mark is commit 100 and the database ends at commit 97, three commits were lost.

The mark is updated in memory immediately. It is saved to a file within a second, so that it survives a restart.
"""

import asyncio
import contextlib
import threading

from ffd.errors import PluginError
from ffd.plugins.ports import Head
from ffd.plugins.store.statedir import HighWater

FLUSH_DELAY_S = 1.0  # Delay between seeing a commit and saving it to the file.


class HighWaterTracker:
    """The highest commit that this daemon has seen. It is saved to a file (`mark`) so that it survives restarts."""

    def __init__(self, mark: HighWater) -> None:
        self._mark = mark
        self._head = Head(0, b"")
        self._timer: asyncio.TimerHandle | None = None
        self._lock = threading.Lock()

    @property
    def number(self) -> int:
        """The highest commit number that this process has seen, or 0 if it has seen no commits."""
        return self._head.number

    def observe(self, head: Head) -> None:
        if head.number <= self._head.number:
            return
        self._head = head
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(FLUSH_DELAY_S, self._flush_in_thread)

    def _flush_in_thread(self) -> None:
        self._timer = None
        asyncio.get_running_loop().run_in_executor(None, self._flush)  # The write blocks on fsync.

    def _flush(self) -> None:
        """Save the highest commit seen so far to the high-water mark file.

        Write errors are ignored. An outdated file only means that the loss of newer commits could go undetected.
        """
        with self._lock, contextlib.suppress(OSError, PluginError):
            if self._head.number:
                self._mark.raise_to(self._head)

    def highest(self) -> Head | None:
        """Return the highest commit seen by this process or an earlier one, or None if there is no such commit.

        Raises PluginError if the file is malformed.
        """
        saved = self._mark.read()
        saved_number = saved.number if saved else 0
        if self._head.number > saved_number:
            return self._head
        return saved

    def reset(self, head: Head) -> None:
        """Record `head` as the highest commit, even if a higher one was seen. Raise OSError if saving it fails."""
        with self._lock:
            self._head = head
            self._mark.write(head)

    def close(self) -> None:
        """Save the highest commit seen so far immediately, and cancel the scheduled save."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._flush()
