"""An asyncio event loop for deterministic simulation testing, with virtual time and no sockets or threads.

The clock is paused while any callback is ready, and then jumps to the next timer, so idle time costs nothing. Only
tests use this loop.

Ready asyncio tasks run in a seeded random order, so two runs with the same seed are identical. Plain callbacks are not
shuffled, because they rely on FIFO order.

While anyio is cancelling a task, it schedules a callback in every loop iteration to retry the cancellation. Those
callbacks would keep the clock paused forever, so the clock also advances when they are the only ones that are ready.
"""

import asyncio
import heapq
import selectors
from collections import deque
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from itertools import count
from random import Random
from typing import Any

from anyio._backends._asyncio import CancelScope

SPIN_LIMIT = 200_000  # more callbacks than this without the clock advancing indicate a busy loop (R2)


class BusyLoop(AssertionError):
    """Raised when too many callbacks run without virtual time advancing."""


class Deadlock(AssertionError):
    """Raised when the simulation is unfinished but has no ready callbacks and no timers."""


class _NoSelector(selectors.BaseSelector):
    """A no-op selector, since a simulation has no file descriptors to wait for."""

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        return selectors.SelectorKey(fileobj, 0, events, data)

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        return selectors.SelectorKey(fileobj, 0, 0, None)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        return []

    def get_map(self) -> Any:
        return {}


class SimLoop(asyncio.SelectorEventLoop):
    """An event loop that runs in virtual time. `time` is its monotonic clock, and `now_ms` is its wall clock."""

    def __init__(self, seed: int = 0, start_at_ms: int = 1_700_000_000_000) -> None:
        super().__init__(_NoSelector())
        self.random = Random(f"loop-{seed}")
        self._virtual_s = 0.0
        self._start_at_ms = start_at_ms
        self._spins = 0

    def time(self) -> float:
        return self._virtual_s

    def now_ms(self) -> int:
        return self._start_at_ms + round(self._virtual_s * 1000)

    def _run_once(self) -> None:
        ready: deque[asyncio.Handle] = self._ready  # type: ignore[attr-defined]
        scheduled: list[asyncio.TimerHandle] = self._scheduled  # type: ignore[attr-defined]
        while scheduled and scheduled[0]._cancelled:
            heapq.heappop(scheduled)._scheduled = False  # type: ignore[attr-defined]
        # A worker thread can append to `ready` at any moment, so iterate only over copies.
        cancel_retries = [handle for handle in tuple(ready) if _is_cancel_retry(handle)]
        if len(cancel_retries) == len(ready):
            self._advance(scheduled, bool(cancel_retries))
        while scheduled and scheduled[0].when() <= self._virtual_s:
            timer = heapq.heappop(scheduled)
            timer._scheduled = False  # type: ignore[attr-defined]
            ready.append(timer)
        self._shuffle(ready)
        for _ in range(len(ready)):
            handle = ready.popleft()
            if not handle._cancelled:
                self._spins += 1
                handle._run()
        if self._spins > SPIN_LIMIT:
            raise BusyLoop(f"busy loop: more than {SPIN_LIMIT} callbacks ran at virtual time {self._virtual_s:.3f} s")

    def _advance(self, scheduled: list[asyncio.TimerHandle], has_cancel_retries: bool) -> None:
        """Advance the virtual clock to the next timer once no task can make progress.

        `has_cancel_retries` means that anyio is still trying to cancel a task, which does not count as progress.
        """
        before_s = self._virtual_s
        if scheduled:
            self._virtual_s = max(self._virtual_s, scheduled[0].when())
        elif has_cancel_retries:
            self._virtual_s += 0.001
        elif not self._stopping:  # type: ignore[attr-defined]
            raise Deadlock(
                f"deadlock: no callback is ready and no timer is set at virtual time {self._virtual_s:.3f} s"
            )
        if self._virtual_s > before_s:
            self._spins = 0

    def _shuffle(self, ready: deque[asyncio.Handle]) -> None:
        """Shuffle the task wake-ups in the ready queue, leaving all other callbacks in their positions."""
        positions = [k for k, handle in enumerate(tuple(ready)) if _is_wakeup(handle)]
        if len(positions) < 2:
            return
        handles = [ready[k] for k in positions]
        self.random.shuffle(handles)
        for k, handle in zip(positions, handles, strict=True):
            ready[k] = handle


def _is_wakeup(handle: asyncio.Handle) -> bool:
    return isinstance(getattr(handle._callback, "__self__", None), asyncio.Task)  # type: ignore[attr-defined]


def _is_cancel_retry(handle: asyncio.Handle) -> bool:
    return getattr(handle._callback, "__name__", "") == "_deliver_cancellation"  # type: ignore[attr-defined]


class SimTask(asyncio.Task[Any]):
    """A task whose hash is its creation number.

    anyio iterates over sets of tasks when it cancels them, and this hash makes the iteration order deterministic.
    """

    numbers = count()  # only their order matters

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._number = next(SimTask.numbers)
        super().__init__(*args, **kwargs)

    def __hash__(self) -> int:
        return self._number


@contextmanager
def ordered_scopes() -> Iterator[None]:
    """Temporarily give anyio's cancel scopes sequential hashes, so that sets of them have a deterministic order."""
    numbers: dict[int, tuple[int, Any]] = {}  # keyed by id(); keeps each scope alive so that its ID is not reused

    def number(scope: Any) -> int:
        return numbers.setdefault(id(scope), (len(numbers), scope))[0]

    original_hash = CancelScope.__hash__
    CancelScope.__hash__ = number  # type: ignore[assignment, method-assign]
    try:
        yield
    finally:
        CancelScope.__hash__ = original_hash  # type: ignore[method-assign]


def simulate[T](main: Coroutine[Any, Any, T], seed: int = 0) -> T:
    """Run a coroutine to completion on a new `SimLoop`, then close the loop and return the result."""

    def make_loop() -> SimLoop:
        loop = SimLoop(seed)
        loop.set_task_factory(lambda loop, coro, **more: SimTask(coro, loop=loop, **more))
        return loop

    with ordered_scopes(), asyncio.Runner(loop_factory=make_loop) as runner:
        return runner.run(main)
