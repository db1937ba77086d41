"""The launcher: effects -> runtime. Bounded workers, retry with backoff; results come back as reports by the watcher.

Effects of one attempt are carried out in order (a Stop never overtakes its Launch), those of different attempts side by
side. None starts when our lease has run out (S13). Never here: what a failed launch means, or which attempts there are.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial

import anyio.lowlevel

from ffd.core.effects import Launch, Settled, Stop
from ffd.core.model import AttemptId
from ffd.daemon.clock import Alarm, Backoff
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.error_boundary import outcome_of
from ffd.daemon.lease_guard import LeaseGuard
from ffd.daemon.telemetry import Metrics
from ffd.errors import Fenced, PluginError, Unavailable
from ffd.plugins import optional
from ffd.plugins.ports import Runtime

RETRY_FIRST_MS, RETRY_MOST_MS = 100.0, 30_000.0
TURN_MS = 5.0  # a worker that never had to wait gives way after this
FORGET_MS = 50.0  # what is over waits so long to be forgotten: nothing waits for it, and many at once cost less each
FORGET_COUNT = 1_000  # attempts forgotten in one call

Order = Launch | Stop | Settled


class Chain:
    """What is to be done about one attempt, in order. `alarm`: it waits before trying its first again; `is_full`: until
    the disk has space."""

    __slots__ = ("alarm", "backoff", "is_full", "orders")

    def __init__(self, order: Order) -> None:
        self.orders: deque[Order] = deque((order,))
        self.alarm: Alarm | None = None
        self.backoff: Backoff | None = None
        self.is_full = False


class Launcher:
    """Of one reign. `address` is what tasks are told to call."""

    def __init__(
        self, parts: Dependencies, runtime: Runtime, tenure: LeaseGuard, metrics: Metrics, address: str
    ) -> None:
        self._parts = parts
        self._runtime = runtime
        self._tenure = tenure
        self._metrics = metrics
        self.address = address
        self._chains: dict[AttemptId, Chain] = {}  # attempts that have something to do; bounded by the live ones
        self._ready: deque[AttemptId] = deque()  # of these, the ones no worker has yet
        self._idle: deque[asyncio.Future[None]] = deque()  # workers that have nothing to do
        self._settled: list[AttemptId] = []
        self._settled_woken = asyncio.Event()
        self._is_full_told = False

    @property
    def degraded(self) -> str:
        """Why nothing can be started now; "" when it can."""
        is_full = any(chain.is_full for chain in self._chains.values())
        return "storage full: tasks wait to be started" if is_full else ""

    def __len__(self) -> int:
        """Attempts that wait for a worker."""
        return len(self._ready)

    def tasks(self) -> list[Callable[[], Awaitable[None]]]:
        """The loops of the launcher, each to be run as a task until cancelled."""
        return [*[self._work] * self._parts.settings.limits.launches_count, self._forget]

    def close(self) -> None:
        """The reign is over: nothing is tried again."""
        for chain in self._chains.values():
            if chain.alarm is not None:
                chain.alarm.cancel()

    # ------------------------------------------------------------------------------------------------------ effects

    def perform(self, order: Order) -> None:
        """Take it on. Returns at once."""
        chain = self._chains.get(order.attempt)
        if chain is None:
            if type(order) is Settled:
                self._settle(order.attempt)
                return
            self._chains[order.attempt] = Chain(order)
            self._enqueue(order.attempt)
            return
        chain.orders.append(order)
        if chain.alarm is not None:  # what it waits to try again is out of date
            chain.alarm.cancel()
            self._resume(order.attempt)

    def _settle(self, attempt: AttemptId) -> None:
        self._settled.append(attempt)
        self._settled_woken.set()

    def _enqueue(self, attempt: AttemptId) -> None:
        self._ready.append(attempt)
        while self._idle:
            worker = self._idle.popleft()
            if not worker.done():
                worker.set_result(None)
                return

    def _resume(self, attempt: AttemptId) -> None:
        self._chains[attempt].alarm = None
        self._enqueue(attempt)

    # ------------------------------------------------------------------------------------------------------ workers

    async def _work(self) -> None:
        """One worker: the chains of one attempt after the other."""
        turn_ms = 0.0
        while True:
            while not self._ready:
                waiter = asyncio.get_running_loop().create_future()
                self._idle.append(waiter)
                await waiter
                turn_ms = self._parts.clock.monotonic_ms()
            await self._work_off(self._ready.popleft())
            if self._parts.clock.monotonic_ms() - turn_ms > TURN_MS:
                await anyio.lowlevel.checkpoint()
                turn_ms = self._parts.clock.monotonic_ms()

    async def _work_off(self, attempt: AttemptId) -> None:
        """All that is to be done about one attempt, as far as it can be done now."""
        chain = self._chains[attempt]
        while chain.orders:
            failure = await outcome_of(partial(self._carry_out, chain.orders[0]))
            if failure is None:
                chain.orders.popleft()
            elif not self._got_over(failure, attempt, chain):
                return  # tried again later; the worker is free meanwhile
        del self._chains[attempt]

    def _got_over(self, error: Exception, attempt: AttemptId, chain: Chain) -> bool:
        """What to do about a failed order. Raises what the whole daemon must know. True: go on with the chain; False:
        its first order is tried again later. A bug that one attempt hits stops no other (R6): what may have started of
        it is stopped, and the reports of that say how it ended."""
        order = chain.orders[0]
        if isinstance(error, PluginError | Fenced):
            raise error
        if not isinstance(error, Unavailable):
            self._parts.log.error("a call to the runtime hit a bug", attempt=attempt.label(), exc_info=error)
            if isinstance(order, Launch):
                chain.orders[0] = Stop(attempt, len(order.places), 0, "launch", order.project)
                return True
        elif len(chain.orders) > 1:
            chain.orders.popleft()  # what follows replaces it
            return True
        chain.is_full = isinstance(error, Unavailable) and error.code == "storage_full"
        if chain.is_full and not self._is_full_told:
            self._is_full_told = True
            self._parts.log.error("the storage is full, tasks wait to be started", reason=str(error))
        self._try_later(attempt, chain, str(error))
        return False

    def _try_later(self, attempt: AttemptId, chain: Chain, reason: str) -> None:
        chain.backoff = chain.backoff or Backoff(self._parts.entropy, RETRY_FIRST_MS, RETRY_MOST_MS)
        at_ms = self._parts.clock.monotonic_ms() + chain.backoff.next_ms()
        chain.alarm = self._parts.clock.call_at(at_ms, lambda: self._resume(attempt))
        self._metrics.retries.labels("runtime").inc()
        self._parts.log.debug("the runtime is away, trying again", attempt=attempt.label(), reason=reason)

    def _go_on(self) -> None:
        """There is space again: who waits for that need not wait any longer."""
        self._is_full_told = False
        for attempt, chain in self._chains.items():
            if chain.is_full and chain.alarm is not None:
                chain.alarm.cancel()
                self._resume(attempt)

    async def _carry_out(self, order: Order) -> None:
        if type(order) is Settled:
            self._settle(order.attempt)
            return
        await self._parts.failpoints.reach("launch.before" if type(order) is Launch else "stop.before")
        if not self._tenure.is_valid():
            await self._tenure.valid()
        if isinstance(order, Launch):
            self._metrics.launches.inc()
            await self._runtime.launch(order, partial(self._credentials, order.attempt))
            if self._is_full_told:
                self._go_on()
            await self._parts.failpoints.reach("launch.after")
        elif isinstance(order, Stop):
            self._metrics.stops.inc()
            await optional.stop(self._runtime, order)

    def _credentials(self, attempt: AttemptId) -> dict[str, str]:
        found = {"FFD_ADDRESS": self.address, "FFD_TOKEN": self._parts.mint(attempt)}
        authority = self._parts.authority
        return found if authority is None else {**found, "FFD_CA": authority.text()}

    # ------------------------------------------------------------------------------------------------- what is over

    async def _forget(self) -> None:
        """Tell the runtime, many at once, whose end is durable."""
        backoff = Backoff(self._parts.entropy, RETRY_FIRST_MS, RETRY_MOST_MS)
        while True:
            while not self._settled:
                self._settled_woken.clear()
                await self._settled_woken.wait()
            await self._parts.clock.sleep_ms(FORGET_MS)
            batch, self._settled = self._settled[:FORGET_COUNT], self._settled[FORGET_COUNT:]
            await self._parts.failpoints.reach("forget.before")
            try:
                await self._runtime.forget(batch)
                backoff.reset()
            except Unavailable:
                self._settled = [*batch, *self._settled]
                await self._parts.clock.sleep_ms(backoff.next_ms())
