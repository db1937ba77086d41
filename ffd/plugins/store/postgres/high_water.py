"""The highest commit that one daemon has seen, made by itself or by the leader while it stands by: known at once, in a
file within a second. So a shared database that comes back without its last commits is noticed by each of them.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading

from ffd.errors import PluginError
from ffd.plugins.ports import Head
from ffd.plugins.store.statedir import HighWater

NOTE_S = 1.0  # between a commit and its place in the file


class HighWaterTracker:
    """Over the file `mark`, which outlives the daemon."""

    def __init__(self, mark: HighWater) -> None:
        self._mark = mark
        self._head = Head(0, b"")
        self._timer: asyncio.TimerHandle | None = None
        self._lock = threading.Lock()

    @property
    def number(self) -> int:
        """0 as long as this process has seen none."""
        return self._head.number

    def see(self, head: Head) -> None:
        if head.number <= self._head.number:
            return
        self._head = head
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(NOTE_S, self._note_aside)

    def _note_aside(self) -> None:
        self._timer = None
        asyncio.get_running_loop().run_in_executor(None, self._note)  # it waits for the disk

    def _note(self) -> None:
        """Failing loses nothing: the file stays a lower bound."""
        with self._lock, contextlib.suppress(OSError, PluginError):
            if self._head.number:
                self._mark.raise_to(self._head)

    def highest(self) -> Head | None:
        """Of this process and those before it; None when nothing was seen. PluginError when the file is not ours."""
        noted = self._mark.read()
        return self._head if self._head.number > (noted.number if noted else 0) else noted

    def reset(self, head: Head) -> None:
        """From now on this one counts, although it may be lower. OSError when it cannot be written."""
        with self._lock:
            self._head = head
            self._mark.write(head)

    def close(self) -> None:
        """Note it now."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._note()
