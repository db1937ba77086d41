"""Injectable sources of time and randomness, and exponential backoff.

The daemon reads clocks and random numbers only through `Clock` and `Entropy`, so that tests and the simulation can
substitute deterministic implementations.
"""

import asyncio
import os
import time
from collections.abc import Callable
from typing import Protocol

import anyio


class Alarm(Protocol):
    """A handle to a scheduled callback."""

    def cancel(self) -> None:
        """Cancel the callback. Does nothing if it has already run."""
        ...


class Clock(Protocol):
    """A source of monotonic time and wall-clock time.

    Use `monotonic_ms` for ordering, delays and leases. `wall_ms` provides timestamps and must never determine ordering
    (invariant S18).
    """

    def wall_ms(self) -> int:
        """Return the milliseconds since the Unix epoch. The value jumps if the system clock is adjusted."""
        ...

    def monotonic_ms(self) -> float:
        """Return the milliseconds since an arbitrary fixed point.

        This clock never jumps, and it keeps running while the process is paused.
        """
        ...

    def call_at(self, monotonic_ms: float, call: Callable[[], None]) -> Alarm:
        """Schedule `call` on the event loop at the given time, or as soon as possible if that time has passed."""
        ...

    async def sleep_ms(self, duration_ms: float) -> None: ...


class Entropy(Protocol):
    """A source of random bytes for unique names, keys and retry jitter. Scheduling decisions never use it."""

    def random_bytes(self, count: int) -> bytes: ...


class SystemClock:
    """A `Clock` backed by the system clocks and the running event loop."""

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def monotonic_ms(self) -> float:
        return time.monotonic_ns() / 1e6

    def _cpu_ms(self) -> float:
        return time.thread_time_ns() / 1e6

    def call_at(self, monotonic_ms: float, call: Callable[[], None]) -> Alarm:
        delay_ms = max(0.0, monotonic_ms - self.monotonic_ms())
        return asyncio.get_running_loop().call_later(delay_ms / 1000, call)

    async def sleep_ms(self, duration_ms: float) -> None:
        await anyio.sleep(max(0.0, duration_ms) / 1000)


def cpu_clock(clock: Clock) -> Callable[[], float]:
    """Return a function that reads the calling thread's CPU time. A simulated clock has only its monotonic time."""
    return clock._cpu_ms if isinstance(clock, SystemClock) else clock.monotonic_ms


class SystemEntropy:
    """An `Entropy` source backed by `os.urandom`."""

    def random_bytes(self, count: int) -> bytes:
        return os.urandom(count)


class Backoff:
    """Exponential backoff with jitter.

    The delay starts at `first_ms` and doubles up to `most_ms`. Each delay is randomly shortened by up to half, so that
    callers that failed together do not retry together.
    """

    def __init__(self, entropy: Entropy, first_ms: float, most_ms: float) -> None:
        self._entropy = entropy
        self._first_ms = first_ms
        self._max_ms = most_ms
        self._tries = 0

    def next_ms(self) -> float:
        """Return the delay before the next retry and advance the backoff."""
        delay_ms = min(self._first_ms * 2.0 ** min(self._tries, 30), self._max_ms)
        self._tries += 1
        return delay_ms * (1 - self._entropy.random_bytes(1)[0] / 512)

    def reset(self) -> None:
        self._tries = 0
