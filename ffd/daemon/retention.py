"""Garbage collection: delete finished workflows and their logs when their retention period expires.

Only the leader runs this cleanup, which is called a sweep. The first sweep runs shortly after startup. Later sweeps run
hourly, or more often if a retention period is shorter than ten hours. A sweep continues until no workflow is due, in
batches that grow with the backlog, so it keeps up with any submit rate.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import anyio

from ffd.daemon.dependencies import Dependencies
from ffd.daemon.engine import DaemonEngine
from ffd.daemon.leader_term import LeaderTerm
from ffd.errors import Refusal, Unavailable, only_error

FIRST_MS = 10_000  # sweep early, so that a short-lived daemon embedded in `ffd run` also cleans up
EVERY_MS = 3_600_000
SWEEPS_PER_PERIOD = 10  # sweeps per retention period, so that data is kept at most 10% too long
SWEEP_BATCH_SIZE = 50  # workflows in the first batch of a sweep; each further batch is twice as large
MAX_BATCH_SIZE = 1_600
MAX_SWEEP_BATCHES = 200  # a long sweep logs its progress after this many batches
PAUSE_MS = 1  # between batches, so that a store that never suspends its caller cannot block the event loop
LOG_REMOVERS_COUNT = 16  # workflows whose files are deleted concurrently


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
        """Delete all expired workflows and their logs, and return the number of workflows deleted.

        A crash during a sweep can leave orphaned logs, which use disk space but are never shown.
        """
        removed, batches, limit = 0, 0, SWEEP_BATCH_SIZE
        while (term := self._engine.term) is not None:
            await self._deps.failpoints.reach("retention.before")
            deleted_ids = await self._delete_batch(term, limit)
            await self._remove_logs(deleted_ids)
            removed, batches = removed + len(deleted_ids), batches + 1
            if len(deleted_ids) < limit:
                break
            if batches % MAX_SWEEP_BATCHES == 0:
                self._deps.log.info("still sweeping", workflows=removed)
            limit = min(2 * limit, MAX_BATCH_SIZE)
            await self._deps.clock.sleep_ms(PAUSE_MS)
        return removed

    async def _cutoff_ms(self, term: LeaderTerm) -> int:
        """Return the time by which a workflow must have expired. It is the present unless a hold delays retention."""
        return min([self._deps.clock.wall_ms(), *[await hold(term) for hold in self._engine.retention_holds]])

    async def _delete_batch(self, term: LeaderTerm, limit: int) -> list[int]:
        policy, cutoff_ms = self._deps.settings.retention, await self._cutoff_ms(term)
        async with self._engine.sweeping:
            deleted_ids = await self._deps.store.sweep(cutoff_ms, policy.success_ms, policy.failure_ms, limit)
        for workflow in deleted_ids:
            term.reads.drop(workflow)
            term.names.drop(workflow)
        return deleted_ids

    async def _remove_logs(self, workflows: Sequence[int]) -> None:
        async def remove(pending: Iterator[int]) -> None:
            for workflow in pending:
                await self._deps.logs.remove(workflow)

        pending = iter(workflows)
        try:
            async with anyio.create_task_group() as group:
                for _ in range(min(LOG_REMOVERS_COUNT, len(workflows))):
                    group.start_soon(remove, pending)
        except BaseExceptionGroup as errors:
            raise only_error(errors) from None
