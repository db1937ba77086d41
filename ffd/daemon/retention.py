"""Garbage collection: delete finished workflows and their logs when their retention period expires.

Only the leader runs this cleanup, which is called a sweep. The first sweep runs shortly after startup. Later sweeps run
hourly, or more often if a retention period is shorter than ten hours. `Store.sweep` selects the expired workflows and
deletes them in small batches.
"""

from __future__ import annotations

from ffd.daemon.dependencies import Dependencies
from ffd.daemon.engine import DaemonEngine
from ffd.errors import Refusal, Unavailable

FIRST_MS = 10_000  # sweep early, so that a short-lived daemon embedded in `ffd run` also cleans up
EVERY_MS = 3_600_000
SWEEPS_PER_PERIOD = 10  # sweeps per retention period, so that data is kept at most 10% too long
SWEEP_BATCH_SIZE = 50  # workflows deleted per transaction
MAX_SWEEP_BATCHES = 200  # transactions per sweep; remaining workflows are left for the next sweep
PAUSE_MS = 100


class Retention:
    """The background job that deletes expired workflows and their logs."""

    def __init__(self, parts: Dependencies, engine: DaemonEngine) -> None:
        self._deps = parts
        self._engine = engine

    async def run(self) -> None:
        """Delete expired workflows periodically until cancelled."""
        policy, pause_ms = self._deps.settings.retention, FIRST_MS
        shortest_ms = min((kept_ms for kept_ms in (policy.success_ms, policy.failure_ms) if kept_ms), default=0)
        interval_ms = max(FIRST_MS, min(EVERY_MS, shortest_ms // SWEEPS_PER_PERIOD)) if shortest_ms else EVERY_MS
        while True:
            await self._deps.clock.sleep_ms(pause_ms)
            pause_ms = interval_ms
            try:
                removed = await self.sweep()
            except (Unavailable, Refusal) as error:
                self._deps.log.warning("retention cleanup failed; retrying at the next interval", reason=error.message)
            else:
                if removed:
                    self._deps.log.info("swept", workflows=removed)

    async def sweep(self) -> int:
        """Delete expired workflows and their logs, and return the number of workflows deleted.

        A crash during a sweep can leave orphaned logs, which use disk space but are never shown.
        """
        policy, removed = self._deps.settings.retention, 0
        for _ in range(MAX_SWEEP_BATCHES):
            term = self._engine.term
            if term is None:
                break
            await self._deps.failpoints.reach("retention.before")
            async with self._engine.sweeping:
                now_ms = self._deps.clock.wall_ms()
                deleted_ids = await self._deps.store.sweep(
                    now_ms, policy.success_ms, policy.failure_ms, SWEEP_BATCH_SIZE
                )
            for workflow in deleted_ids:
                term.reads.drop(workflow)
                term.names.drop(workflow)
                await self._deps.logs.remove(workflow)
            removed += len(deleted_ids)
            if len(deleted_ids) < SWEEP_BATCH_SIZE:
                break
            await self._deps.clock.sleep_ms(PAUSE_MS)
        return removed
