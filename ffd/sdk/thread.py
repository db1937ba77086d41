"""The background thread that runs the SDK's event loop.

The thread starts with the first call that needs the network, so `import ffd.sdk` does not load this module or asyncio.
It is created with `daemon=True` and never prevents the process from exiting.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import socket
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar

T = TypeVar("T")

STOP_S = 1.0
# A signal does not wake the main thread if it comes just before that thread blocks, or if another thread takes it.
# Python then runs the handler only after the wait, so an unlimited wait must wake up this often to notice Ctrl-C.
SIGNAL_CHECK_S = 0.25


def wait_for_result(future: Future[T]) -> T:
    """Block until a coroutine's future is done, and return its result. Ctrl-C cancels the coroutine."""
    try:
        while not future.done():
            with suppress(concurrent.futures.TimeoutError):
                future.exception(SIGNAL_CHECK_S)
        return future.result()
    except BaseException:
        future.cancel()
        raise


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that can resolve host names during interpreter shutdown.

    The SDK sends its last progress report at exit, when asyncio can no longer start a thread for the DNS lookup. This
    loop then falls back to a blocking lookup.
    """

    async def getaddrinfo(self, host: Any, port: Any, **more: Any) -> Any:
        try:
            return await super().getaddrinfo(host, port, **more)
        except RuntimeError:
            return socket.getaddrinfo(host, port, **more)


class LoopThread:
    """An event loop in a background thread. Other threads may call `submit` and `post` until the loop is stopped."""

    def __init__(self, name: str) -> None:
        self._loop = _Loop()
        self._cleanup: Coroutine[Any, Any, None] | None = None
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Schedule a coroutine on the loop and return a future. Cancelling the future cancels the coroutine."""
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def post(self, callback: Callable[[], object]) -> None:
        """Schedule a callback on the loop without blocking. This takes only a few microseconds."""
        self._loop.call_soon_threadsafe(callback)

    def stop(self, last: Coroutine[Any, Any, None]) -> None:
        """Cancel all running coroutines, run the cleanup coroutine `last`, and stop the thread.

        The thread is abandoned if it does not stop within STOP_S seconds.
        """
        self._cleanup = last
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(STOP_S)

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        try:
            self._loop.run_forever()
            tasks = asyncio.all_tasks(self._loop)
            for task in tasks:
                task.cancel()
            self._loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))
            self._loop.run_until_complete(self._loop.shutdown_asyncgens())
            if self._cleanup is not None:
                self._loop.run_until_complete(self._cleanup)
        finally:
            self._loop.close()
