"""Migrate the history from before storage format 7 in the background, while this daemon is the leader.

The store fills its history tables itself (see `plugins.store.history.migration`). The labels of archived workflows are
only in the blob store, so the daemon reads each of these workflows once and adds its labels to the index.
"""

from ffd.daemon.dependencies import Dependencies
from ffd.daemon.queries.archive import Archive
from ffd.errors import PluginError, Refusal, Unavailable
from ffd.plugins.interfaces import optional
from ffd.plugins.interfaces.search import SupportsHistoryTables
from ffd.plugins.ports import Lease

MIN_PAUSE_MS = 5
RETRY_MS = 30_000
REPORTED_MS = 1_000  # a shorter migration is not logged
LABELS_BATCH_COUNT = 200
MAX_ID = 2**63 - 1


async def migrate_history(deps: Dependencies, lease: Lease, archive: Archive | None) -> None:
    """Return once everything is migrated. Retry after errors, because the daemon works without the migration."""
    if (store := optional.history_tables_of(deps.store)) is None:
        return
    while True:
        try:
            await _fill_tables(deps, store, lease)
            if archive is not None:
                await _index_archived_labels(deps, store, archive)
            return
        except (Unavailable, Refusal, PluginError) as error:
            deps.log.warning("migrating the history failed; retrying", reason=error.message)
            await deps.clock.sleep_ms(RETRY_MS)


async def _fill_tables(deps: Dependencies, store: SupportsHistoryTables, lease: Lease) -> None:
    """Migrate slice by slice. A slice delays commits, so a pause of the same length follows it."""
    clock, is_reported = deps.clock, False
    started_ms = slice_started_ms = clock.monotonic_ms()
    while await store.migrate(lease):
        if not is_reported and clock.monotonic_ms() - started_ms > REPORTED_MS:
            deps.log.info("migrating the history in the background")
            is_reported = True
        await clock.sleep_ms(max(MIN_PAUSE_MS, clock.monotonic_ms() - slice_started_ms))
        slice_started_ms = clock.monotonic_ms()
    if is_reported:
        deps.log.info("migrated the history", duration_ms=round(clock.monotonic_ms() - started_ms))


async def _index_archived_labels(deps: Dependencies, store: SupportsHistoryTables, archive: Archive) -> None:
    """Index labels, newest first. The next leader term tries again for the workflows whose files are unreadable."""
    before = MAX_ID
    while workflows := await store.archived_without_labels(before, LABELS_BATCH_COUNT):
        started_ms = deps.clock.monotonic_ms()
        await archive.index_labels(workflows)
        await deps.clock.sleep_ms(max(MIN_PAUSE_MS, deps.clock.monotonic_ms() - started_ms))
        before = workflows[-1]
