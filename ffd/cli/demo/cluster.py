"""The clock and runtime for the demo's virtual nodes.

The clock fires timers in batches, once per tick, so that one scheduling cycle handles the whole batch. For example, 100
task exits per second need only 5 cycles.
"""

from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush

from ffd.core.effects import Launch
from ffd.daemon.clock import Clock
from ffd.plugins.ports import Credentials
from ffd.plugins.runtime.virtual.runtime import VirtualCluster, VirtualRuntime

TICK_MS = 200


class Call:
    """A scheduled callback that can be cancelled."""

    __slots__ = ("call",)

    def __init__(self, call: Callable[[], None]) -> None:
        self.call: Callable[[], None] | None = call

    def cancel(self) -> None:
        self.call = None


class TickClock:
    """A wall clock for `VirtualCluster` that fires timers once per tick while `run` is active."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._calls: list[tuple[float, int, Call]] = []
        self._count = 0

    def now_ms(self) -> int:
        return self._clock.wall_ms()

    def call_later(self, delay_ms: float, call: Callable[[], None]) -> Call:
        self._count += 1
        timer = Call(call)
        heappush(self._calls, (self._clock.monotonic_ms() + delay_ms, self._count, timer))
        return timer

    async def run(self) -> None:
        """Run the due callbacks on every tick until cancelled."""
        while True:
            now_ms = self._clock.monotonic_ms()
            while self._calls and self._calls[0][0] <= now_ms:
                call = heappop(self._calls)[2].call
                if call is not None:
                    call()
            await self._clock.sleep_ms(TICK_MS)


class Runtime(VirtualRuntime):
    """A virtual runtime that delays each launch by `start_ms` to simulate startup time."""

    demand = None  # type: ignore[assignment]  # The demo has no autoscaler, so the daemon need not compute the demand.

    def __init__(self, cluster: VirtualCluster, start_ms: float) -> None:
        super().__init__(cluster)
        self._start_ms = start_ms

    async def launch(self, order: Launch, credentials: Credentials) -> None:
        self.cluster.clock.call_later(self._start_ms, partial(self._start, order))

    def _start(self, launch: Launch) -> None:
        for rank in range(len(launch.places)):
            self.cluster.start(launch, rank)
