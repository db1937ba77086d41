"""The nodes of the demo: the virtual cluster on a coarse clock, and the runtime above it.

What is due within one tick happens together, so that one cycle of the scheduler decides on all of it: a hundred ends a
second cost ten cycles. Called by `serve`. Never here: what a task does (`work`).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush

from ffd.core.effects import Launch
from ffd.daemon.clock import Clock
from ffd.plugins.ports import Credentials
from ffd.plugins.runtime.virtual.runtime import VirtualCluster, VirtualRuntime

TICK_MS = 100


class Call:
    """Something to be called later."""

    __slots__ = ("call",)

    def __init__(self, call: Callable[[], None]) -> None:
        self.call: Callable[[], None] | None = call

    def cancel(self) -> None:
        self.call = None


class Ticks:
    """The clock of a `VirtualCluster`, for as long as `run` does. Its instants are those of the wall clock."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._calls: list[tuple[float, int, Call]] = []
        self._count = 0

    def now_ms(self) -> int:
        return self._clock.wall_ms()

    def call_later(self, delay_ms: float, call: Callable[[], None]) -> Call:
        self._count += 1
        found = Call(call)
        heappush(self._calls, (self._clock.monotonic_ms() + delay_ms, self._count, found))
        return found

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            now_ms = self._clock.monotonic_ms()
            while self._calls and self._calls[0][0] <= now_ms:
                call = heappop(self._calls)[2].call
                if call is not None:
                    call()
            await self._clock.sleep_ms(TICK_MS)


class Runtime(VirtualRuntime):
    """As the virtual one, but a start takes its time."""

    def __init__(self, cluster: VirtualCluster, start_ms: float) -> None:
        super().__init__(cluster)
        self._start_ms = start_ms

    async def launch(self, order: Launch, credentials: Credentials) -> None:
        self.cluster.clock.call_later(self._start_ms, partial(self._start, order))

    def _start(self, order: Launch) -> None:
        for rank in range(len(order.places)):
            self.cluster.start(order, rank)
