"""The lock that makes commands wait while a daemon exits or replaces another, or a maintenance daemon runs.

Without it, `ffd submit` would find no daemon for a moment, or would submit to one that starts no tasks. The lock is
on the state directory itself, so it also works on a full disk.
"""

import fcntl
import os
import time
from collections.abc import Iterator

from ffd.display import terminal

POLL_S = 0.02
NOTICE_AFTER_POLLS = 250
_held: set[str] = set()  # the directories that this process has locked


class TransitionLock:
    """The lock of one state directory. It does nothing if the directory is missing or cannot be locked."""

    def __init__(self, state_dir: str) -> None:
        self._state_dir = state_dir
        self._descriptor: int | None = None

    async def acquire(self) -> None:
        import anyio

        for _ in self._failed_tries(fcntl.LOCK_EX):
            await anyio.sleep(POLL_S)

    def acquire_shared(self) -> None:
        """Block while a daemon is being replaced or a maintenance daemon runs. Then prevent both until `release`."""
        for _ in self._failed_tries(fcntl.LOCK_SH):
            time.sleep(POLL_S)

    def release(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
            _held.discard(self._state_dir)

    def _failed_tries(self, mode: int) -> Iterator[None]:
        count = 0
        while self._state_dir not in _held:
            try:
                if self._descriptor is None:
                    self._descriptor = os.open(self._state_dir, os.O_RDONLY | os.O_DIRECTORY)
                fcntl.flock(self._descriptor, mode | fcntl.LOCK_NB)
                _held.add(self._state_dir)
            except BlockingIOError:
                count += 1
                if count == NOTICE_AFTER_POLLS:
                    terminal.say(f"waiting for another ffd command that is using {self._state_dir}")
                yield
            except OSError:
                return

    def __enter__(self) -> TransitionLock:
        return self

    def __exit__(self, *exception: object) -> None:
        self.release()
