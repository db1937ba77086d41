"""Tells a runtime that wants to know what waits for room, whenever that changed; at most once a second.

One task of a reign, there only for such runtimes. Never here: what counts as waiting (`core.scheduler.demand`).
"""

from __future__ import annotations

import asyncio

from ffd.core.effects import Waiting
from ffd.core.scheduler.demand import demand
from ffd.core.state.apply import State
from ffd.daemon.dependencies import Dependencies
from ffd.errors import Unavailable
from ffd.plugins.ports import TellDemand

INTERVAL_MS = 1_000.0


class Demand:
    def __init__(self, parts: Dependencies, state: State, tell: TellDemand) -> None:
        self._parts = parts
        self._state = state
        self._tell = tell
        self._stepped = asyncio.Event()
        self._stepped.set()  # it is told once at the beginning

    def stepped(self) -> None:
        """Something was decided: what waits may be another now."""
        self._stepped.set()

    async def run(self) -> None:
        """Until cancelled."""
        told: tuple[Waiting, ...] | None = None
        while True:
            await self._stepped.wait()
            self._stepped.clear()
            waiting = demand(self._state)
            if waiting != told:
                try:
                    await self._tell(waiting)
                    told = waiting
                except Unavailable as error:
                    self._parts.log.warning("the runtime cannot be told what waits", reason=error.message)
                    self._stepped.set()
            await self._parts.clock.sleep_ms(INTERVAL_MS)
