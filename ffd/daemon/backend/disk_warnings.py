"""Warn the operator in time that the disk is filling up, because runs do not expire by default."""

from collections.abc import Callable

from ffd.daemon.dependencies import Dependencies
from ffd.daemon.loaded_term import LoadedTerm
from ffd.daemon.telemetry import Metrics
from ffd.daemon.write_path.periods import PERIOD_NAMES, stated_periods
from ffd.errors import FfdError
from ffd.host.free_space import FreeSpace, read_free_space
from ffd.plugins.ports import ListQuery

MANY_RUNS_COUNT = 100_000
FIRST_MS = 10_000  # from the daemon's start to the first count of the runs
EVERY_MS = 3_600_000
PAGE_COUNT = 1_000
PAUSE_MS = 20  # between pages
GIB = 1 << 30


class DiskWarnings:
    """The checks for low free space and for runs that pile up. `leader_term` returns None on a standby."""

    def __init__(self, deps: Dependencies, metrics: Metrics, leader_term: Callable[[], LoadedTerm | None]) -> None:
        self._deps = deps
        self._leader_term = leader_term
        self._has_many_runs = False
        metrics.gauge(
            "ffd_disk_free_bytes", "Free space on the state directory's disk", lambda: self._space().free_bytes
        )
        metrics.gauge("ffd_disk_size_bytes", "Size of the state directory's disk", lambda: self._space().total_bytes)

    def current(self) -> tuple[str, ...]:
        """Return the warnings for the daemon's status."""
        warnings = []
        space = self._space()
        if space.is_low:
            warnings.append(
                f"the state directory's disk has only {space.free_bytes / GIB:.1f} of {space.total_bytes / GIB:.1f} "
                "GiB free; find the largest runs with `ffd storage`, and delete some with `ffd rm`"
            )
        if self._has_many_runs:
            warnings.append(
                f"more than {MANY_RUNS_COUNT:,} runs never expire; add `ttl: 30d` to the workflow files that run most "
                "often, and set success_ms and failure_ms in [retention] to a period for all other runs, or to 0"
            )
        return tuple(warnings)

    def has_retention_policy(self, term: LoadedTerm) -> bool:
        """Return whether a retention policy exists for runs without a `ttl`.

        It exists if such runs expire, or if the settings explicitly say to keep them forever.
        """
        periods = term.cleanup.periods
        is_stated = not stated_periods(self._deps.settings).isdisjoint(PERIOD_NAMES)
        return is_stated or bool(periods.success_ms or periods.failure_ms)

    async def run(self) -> None:
        """Count the runs periodically until cancelled, so that a status request never waits for the store."""
        await self._deps.clock.sleep_ms(FIRST_MS)
        while True:
            try:
                self._has_many_runs = await self._are_runs_piling_up()
            except FfdError as error:
                self._deps.log.warning("the stored runs were not counted; retrying later", reason=error.message)
            await self._deps.clock.sleep_ms(EVERY_MS)

    async def _are_runs_piling_up(self) -> bool:
        """Return whether there is no retention policy, and over `MANY_RUNS_COUNT` finished runs have no `ttl`."""
        term = self._leader_term()
        if term is None or self.has_retention_policy(term) or term.state.next_workflow <= MANY_RUNS_COUNT:
            return False
        count = 0
        before = 0
        while listings := await self._deps.store.list_workflows(ListQuery(before=before, limit=PAGE_COUNT)):
            count += sum(not listing.live and not listing.keep_ms for listing in listings)
            if count > MANY_RUNS_COUNT:
                return True
            before = listings[-1].workflow
            await self._deps.clock.sleep_ms(PAUSE_MS)
        return False

    def _space(self) -> FreeSpace:
        return read_free_space(self._deps.settings.daemon.state_dir)
