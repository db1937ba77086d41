"""The background job that starts the workflows of due schedules while this daemon is the leader."""

from __future__ import annotations

from functools import partial

import anyio

from ffd._api.operations.schedules import PAGES, Schedules, decode_page
from ffd._daemon.backend.engine import DaemonEngine
from ffd._daemon.dependencies import Dependencies
from ffd._daemon.error_boundary import capture_error
from ffd.errors import FfdError

MINUTE_MS = 60_000  # the resolution of cron
RETRY_MS = 1_000  # how often a standby checks whether it has become the leader, and the delay after a failure
CONCURRENT_COUNT = 16
BUG = "an internal error occurred; see the daemon's log"


class ScheduleRunner:
    """A job that checks the schedules at the start of each minute. It writes nothing unless one is due."""

    def __init__(self, parts: Dependencies, engine: DaemonEngine, schedules: Schedules) -> None:
        self._deps = parts
        self._engine = engine
        self._schedules = schedules
        self._is_complete = True

    async def run(self) -> None:
        clock = self._deps.clock
        while True:
            minute_end_ms = (clock.wall_ms() // MINUTE_MS + 1) * MINUTE_MS
            is_complete = await self.fire_due()
            await clock.sleep_ms(min(max(minute_end_ms - clock.wall_ms(), 0), MINUTE_MS) if is_complete else RETRY_MS)

    async def fire_due(self) -> bool:
        """Handle all due schedules, and return whether that succeeded."""
        try:
            stored = await self._engine.records().cached(PAGES)
        except FfdError:
            return False
        now_ms = self._deps.clock.wall_ms()
        due = [key for key, value in stored.items() if 0 < decode_page(value).next_at_ms <= now_ms]
        self._is_complete = True

        async def work() -> None:
            while due:
                await self._fire(due.pop())

        async with anyio.create_task_group() as group:
            for _ in range(min(len(due), CONCURRENT_COUNT)):
                group.start_soon(work)
        return self._is_complete

    async def _fire(self, key: str) -> None:
        log, name = self._deps.log, key.removeprefix(PAGES)

        async def fire() -> None:
            run = await self._schedules.fire(key)
            if run is not None and run.outcome != "started":
                log.warning("a scheduled run did not start", schedule=name, outcome=run.outcome, reason=run.detail)

        error = await capture_error(fire)
        if error is not None and not isinstance(error, FfdError):
            log.error("pausing a schedule after an internal error", schedule=name, exc_info=error)
            error = await capture_error(partial(self._schedules.disable, key, BUG))
        self._is_complete &= error is None
