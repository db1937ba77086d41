"""Read users' files in threads outside any pool, so that a hung mount delays neither other I/O nor the exit."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

import anyio

from ffd._daemon.error_boundary import run_into

TIMEOUT_S = 10.0
THREADS_COUNT = 256  # including those that hang; further reads wait

T = TypeVar("T")


class FileReader:
    def __init__(self) -> None:
        self._threads = asyncio.Semaphore(THREADS_COUNT)

    async def read(self, work: Callable[[], T], timeout_s: float = TIMEOUT_S) -> T | None:
        """Return the result of `work`, or None if it takes too long."""
        with anyio.move_on_after(timeout_s):
            return await self.wait_for(work)
        return None

    async def wait_for(self, work: Callable[[], T]) -> T:
        """Return the result of `work`, however long it takes."""
        return await asyncio.shield(await self.start(work))

    async def start(self, work: Callable[[], T]) -> asyncio.Future[T]:
        await self._threads.acquire()
        outcome: Future[T] = Future()
        future = asyncio.wrap_future(outcome)
        future.add_done_callback(lambda _: self._threads.release())
        threading.Thread(target=run_into, args=(outcome, work), name="ffd-file-reader", daemon=True).start()
        return future
