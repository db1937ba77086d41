"""Garbage collection: delete finished workflows and their logs when their retention period expires.

Only the leader runs this cleanup, which is called a sweep. The first sweep runs shortly after startup. Later sweeps run
hourly, or more often if a retention period is shorter than ten hours. A sweep continues until no workflow is due, in
batches that grow with the backlog, so it keeps up with any submit rate. With an archive, `archiver` moves each batch
there instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ffd.daemon._backend.engine import DaemonEngine
from ffd.daemon._jobs.archiver import Archiver
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.leader_term import LeaderTerm
from ffd.errors import PluginError, Refusal, Unavailable
from ffd.plugins import optional
from ffd.plugins.concurrency import for_each

if TYPE_CHECKING:
    from ffd.daemon._jobs.log_shipper import LogShipper

ARCHIVE_ENABLED = "archive/enabled"  # the key of a record
FIRST_MS = 10_000  # sweep early, so that a short-lived daemon embedded in `ffd run` also cleans up
EVERY_MS = 3_600_000
SWEEPS_PER_PERIOD = 10  # sweeps per retention period, so that data is kept at most 10% too long
SWEEP_BATCH_SIZE = 50  # the smallest first batch of a sweep; each further batch is twice as large
MAX_BATCH_SIZE = 6_400
MAX_SWEEP_BATCHES = 200  # a long sweep logs its progress after this many batches
PAUSE_MS = 1  # between batches, so that a store that never suspends its caller cannot block the event loop
LOG_REMOVERS_COUNT = 16  # workflows whose files are deleted concurrently


class Retention:
    """The background job that deletes expired workflows and their logs."""

    def __init__(self, parts: Dependencies, engine: DaemonEngine, shipper: LogShipper | None = None) -> None:
        self._shipper = shipper
        self._deps = parts
        self._engine = engine
        self._last_removed = 0  # under a steady load, the next sweep has as much to do
        archive = parts.settings.plugins.get("archive")
        self._archive_ttl_ms: int = archive.ttl_ms if archive else 0

    async def run(self) -> None:
        """Delete expired workflows periodically until cancelled."""
        policy, pause_ms = self._deps.settings.retention, FIRST_MS
        shortest_ms = min(filter(None, (policy.success_ms, policy.failure_ms, self._archive_ttl_ms)), default=0)
        interval_ms = max(FIRST_MS, min(EVERY_MS, shortest_ms // SWEEPS_PER_PERIOD)) if shortest_ms else EVERY_MS
        while True:
            await self._deps.clock.sleep_ms(pause_ms)
            pause_ms = interval_ms
            try:
                removed = await self.sweep()
            except (Unavailable, Refusal, PluginError) as error:
                self._deps.log.warning("retention cleanup failed; retrying at the next interval", reason=error.message)
            else:
                if removed:
                    self._deps.log.info("swept", workflows=removed)

    async def sweep(self) -> int:
        """Delete or archive all expired workflows, and return their number.

        A crash during a sweep can leave orphaned logs, which use disk space but are never shown.
        """
        removed, batches, limit = 0, 0, min(max(SWEEP_BATCH_SIZE, self._last_removed), MAX_BATCH_SIZE)
        if self._engine.term is not None:
            await self._check_archive_setting(self._engine.term)
        while (term := self._engine.term) is not None:
            await self._deps.failpoints.reach("retention.before")
            deleted_ids = await self._remove_batch(term, limit)
            removed, batches = removed + len(deleted_ids), batches + 1
            if len(deleted_ids) < limit:
                await self._expire_archive(term)
                break
            if batches % MAX_SWEEP_BATCHES == 0:
                self._deps.log.info("still sweeping", workflows=removed)
            limit = min(2 * limit, MAX_BATCH_SIZE)
            await self._deps.clock.sleep_ms(PAUSE_MS)
        self._last_removed = removed
        return removed

    async def _check_archive_setting(self, term: LeaderTerm) -> None:
        """Record whether workflows are archived, and refuse to delete them if the settings merely omit the archive.

        For example, the temporary daemon of `ffd run` reads no settings.
        """
        if not optional.is_archivable(self._deps.store):
            return
        was_enabled, is_enabled = await term.records.get(ARCHIVE_ENABLED) is not None, term.archive is not None
        if was_enabled and "archive" not in self._deps.settings.plugins:
            raise Refusal("this database has an archive, so nothing is deleted unless archive.enabled is set to false")
        if was_enabled != is_enabled:
            await term.records.write({ARCHIVE_ENABLED: b"1" if is_enabled else None})

    async def _cutoff_ms(self, term: LeaderTerm) -> int:
        """Return the time by which a workflow must have expired. It is the present unless a hold delays retention."""
        return min([self._deps.clock.wall_ms(), *[await hold(term) for hold in self._engine.retention_holds]])

    async def _remove_batch(self, term: LeaderTerm, limit: int) -> list[int]:
        policy, cutoff_ms = self._deps.settings.retention, await self._cutoff_ms(term)
        if term.archive is None:
            async with self._engine.sweeping:
                deleted_ids = await self._deps.store.sweep(cutoff_ms, policy.success_ms, policy.failure_ms, limit)
            await self._forget(term, deleted_ids)
            return deleted_ids
        archiver = Archiver(self._deps, self._engine, term, term.archive)
        moved_ids = await archiver.move_batch(cutoff_ms, limit, self._shipper)
        if self._shipper is not None:  # otherwise the log store has the only copy, until the archive's TTL passes
            await self._remove_logs(moved_ids)
        return moved_ids

    async def _expire_archive(self, term: LeaderTerm) -> None:
        if term.archive is not None:
            archiver = Archiver(self._deps, self._engine, term, term.archive)
            now_ms = self._deps.clock.wall_ms()
            async for expired in archiver.expired_batches(now_ms, self._archive_ttl_ms):
                workflows = [each.listing.workflow for each in expired]
                await self._forget(term, workflows)
                await term.archive.delete(expired)
                _drop_cached(term, workflows)  # they may have been read again in the meantime
            if self._archive_ttl_ms:
                await term.archive.delete_packs(now_ms - self._archive_ttl_ms)

    async def _forget(self, term: LeaderTerm, workflows: Sequence[int]) -> None:
        """Delete the logs and cached data of workflows that are gone for good."""
        _drop_cached(term, workflows)
        if self._shipper is not None:
            await self._shipper.queue_deletion(term, workflows)
        await self._remove_logs(workflows)

    async def _remove_logs(self, workflows: Sequence[int]) -> None:
        """Delete the local logs, many per call, because each call has to wait for the event loop."""
        if (bulk := optional.bulk_removal_of(self._deps.logs)) is None:
            await for_each(self._deps.logs.remove, workflows, LOG_REMOVERS_COUNT)
            return
        shares = [workflows[first::LOG_REMOVERS_COUNT] for first in range(min(LOG_REMOVERS_COUNT, len(workflows)))]
        await for_each(bulk.remove_many, shares, LOG_REMOVERS_COUNT)


def _drop_cached(term: LeaderTerm, workflows: Sequence[int]) -> None:
    for workflow in workflows:
        term.reads.drop(workflow)
        term.names.drop(workflow)
