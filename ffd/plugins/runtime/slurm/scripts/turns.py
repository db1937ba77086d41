"""Let the attempts of `sbatch` tasks take turns to submit, in launch order, and only while there is room for a job."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress

CHECK_S = 0.5


class Turns:
    """The queue of submissions. `obstacle` says why the first one waits, if it does.

    Args:
        jobs_count: Returns the number of ffd's jobs in Slurm's queue, including allocations.
        pause_s: How long to wait after Slurm could not take a job.
    """

    def __init__(self, jobs_count: Callable[[], int], max_jobs_count: int, pause_s: float) -> None:
        self._jobs_count = jobs_count
        self._max_jobs_count = max_jobs_count
        self._pause_s = pause_s
        self._paused_until_s = 0.0
        self._pause_reason = ""
        self._had_jobs = False
        self._queue: list[asyncio.Event] = []

    @property
    def obstacle(self) -> str:
        if time.monotonic() < self._paused_until_s:
            return self._pause_reason
        if self._jobs_count() >= self._max_jobs_count:
            return f"ffd has reached slurm.max_jobs_count ({self._max_jobs_count})"
        return ""

    def pause(self, reason: str) -> None:
        self._pause_reason = reason
        self._paused_until_s = time.monotonic() + self._pause_s

    def may_get_room(self) -> bool:
        """Return whether waiting could help after the site's job limit refused a submission.

        Each of ffd's jobs frees a place when it ends, so return True if it has any, or had any when this turn began.
        """
        return self._had_jobs or self._jobs_count() > 0

    @asynccontextmanager
    async def take(self, stop: asyncio.Event) -> AsyncIterator[None]:
        """Wait for the caller's turn, or until `stop` is set, in which case the caller must submit nothing."""
        wakeup = asyncio.Event()
        self._queue.append(wakeup)
        try:
            while not stop.is_set() and (self._queue[0] is not wakeup or self.obstacle):
                wakeup.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(CHECK_S):
                        await wakeup.wait()
            self._had_jobs = self._jobs_count() > 0
            yield
        finally:
            self._queue.remove(wakeup)
            if self._queue:
                self._queue[0].set()
