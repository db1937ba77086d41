"""Run small file operations in the event loop while the disk is fast, and in a thread otherwise.

Switching to a thread and back costs more than writing a line to a fast disk. However, a slow disk must not block the
event loop. Network file systems can hang at any time, so they always use a thread. See
docs/decisions/0016-small-commits-in-the-loop.md.
"""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import anyio.to_thread

QUICK_S = 0.002  # Operations run in the event loop while their average duration is below this.
SMOOTHING_FACTOR = 0.1  # Weight of the newest sample. One 20 ms operation moves the next ones to a thread.
THREADS_COUNT = 32  # Maximum threads per disk, including those whose caller was cancelled.


class LatencyTracker:
    """An exponential moving average of the duration of disk operations. `mean_s` is the initial estimate."""

    def __init__(self, mean_s: float) -> None:
        self._mean_s = mean_s

    @property
    def is_quick(self) -> bool:
        return self._mean_s < QUICK_S

    def run[T](self, work: Callable[..., T], *args: object) -> T:
        began_s = time.monotonic()
        try:
            return work(*args)
        finally:
            self._mean_s += (time.monotonic() - began_s - self._mean_s) * SMOOTHING_FACTOR


class Disk:
    """An executor for blocking file operations on one file system.

    Set `is_shared` for a network file system, which may hang. Every operation then runs in a thread, and a cancelled
    caller does not wait for that thread to finish.
    """

    def __init__(self, is_shared: bool) -> None:
        self._latency = LatencyTracker(0.0)
        self._threads = anyio.CapacityLimiter(THREADS_COUNT)
        self._shared_executor = ThreadPoolExecutor(THREADS_COUNT, "ffd-shared-disk") if is_shared else None
        self._pending: dict[object, float] = {}  # when each unfinished operation was requested

    def longest_wait_s(self) -> float:
        """Return how long the oldest unfinished operation on a shared disk has taken, or 0 if there is none.

        An operation counts even if its caller has stopped waiting for it.
        """
        now_s = time.monotonic()
        return now_s - min(self._pending.copy().values(), default=now_s)  # Other threads remove entries.

    async def run[T](self, work: Callable[..., T], *args: object) -> T:
        if self._shared_executor is not None:
            operation = self._shared_executor.submit(work, *args)
            self._pending[operation] = time.monotonic()
            operation.add_done_callback(self._pending.pop)
            return await asyncio.wrap_future(operation)
        if self._latency.is_quick:
            return self._latency.run(work, *args)
        return await anyio.to_thread.run_sync(self._latency.run, work, *args, limiter=self._threads)
