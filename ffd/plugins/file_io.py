"""Small work on files: in the event loop as long as the disk is quick, else in a thread (decision 16).

To wake a thread, and the loop again, costs more than to write a line to a quick disk. A slow one must not hold up the
loop; nor must a network file system, which can stand still at any moment.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TypeVar

import anyio.to_thread

QUICK_S = 0.002  # as long as the last works took less than this, the next one is done in the loop
NEWEST_PART = 0.1  # of that mean: one that took 20 ms keeps the next ones in a thread
THREADS_COUNT = 32  # that wait for one disk at once, also when nobody waits for them any more

T = TypeVar("T")


class Pace:
    """What small work on a disk takes, lately. `mean_s`: until that is known."""

    def __init__(self, mean_s: float) -> None:
        self._mean_s = mean_s

    @property
    def is_quick(self) -> bool:
        return self._mean_s < QUICK_S

    def run(self, work: Callable[..., T], *args: object) -> T:
        began_s = time.monotonic()
        try:
            return work(*args)
        finally:
            self._mean_s += (time.monotonic() - began_s - self._mean_s) * NEWEST_PART


class Disk:
    """`is_shared`: it is a network file system. Who waits for one can be cancelled: its thread goes on alone."""

    def __init__(self, is_shared: bool) -> None:
        self._pace = Pace(0.0)
        self._threads = anyio.CapacityLimiter(THREADS_COUNT)
        self._shared = ThreadPoolExecutor(THREADS_COUNT, "ffd-shared-disk") if is_shared else None

    async def run(self, work: Callable[..., T], *args: object) -> T:
        if self._shared is not None:
            return await asyncio.get_running_loop().run_in_executor(self._shared, partial(work, *args))
        if self._pace.is_quick:
            return self._pace.run(work, *args)
        return await anyio.to_thread.run_sync(self._pace.run, work, *args, limiter=self._threads)
