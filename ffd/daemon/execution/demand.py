"""Notify an autoscaling runtime of the tasks that are waiting for capacity.

The runtime is notified when the demand changes, at most once per second. This loop runs only for runtimes that support
it. `core.scheduler.demand` computes the demand.
"""

import asyncio

from ffd.core.effects import Waiting
from ffd.core.scheduler.demand import demand
from ffd.core.state.apply import State
from ffd.daemon.dependencies import Dependencies
from ffd.errors import Unavailable
from ffd.plugins.ports import TellDemand

INTERVAL_MS = 1_000.0


class Demand:
    def __init__(self, deps: Dependencies, state: State, tell: TellDemand) -> None:
        self._deps = deps
        self._state = state
        self._notify = tell
        self._stepped = asyncio.Event()
        self._stepped.set()  # always send the initial demand

    def stepped(self) -> None:
        """Signal that workflow or cluster state has changed, so that `run` recomputes what pending tasks need."""
        self._stepped.set()

    async def run(self) -> None:
        """Notify the autoscaling runtime whenever the resource needs of pending tasks change. Runs until cancelled."""
        last_sent: tuple[Waiting, ...] | None = None
        while True:
            await self._stepped.wait()
            self._stepped.clear()
            waiting = demand(self._state)
            if waiting != last_sent:
                try:
                    await self._notify(waiting)
                    last_sent = waiting
                except Unavailable as error:
                    self._deps.log.warning("failed to notify the runtime of pending tasks", reason=error.message)
                    self._stepped.set()
            await self._deps.clock.sleep_ms(INTERVAL_MS)
