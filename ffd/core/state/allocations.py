"""Who holds a reservation now: all attempts from their admission to their end, oldest first, and those of each tenant.

An index of State: filled by `State.apply` and loading, read by the scheduler. Never here: what they hold (their rows).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from ffd.core.model import AttemptId
from ffd.core.workflow.live import LiveWorkflow

FRESH_LEAST_COUNT = 64  # who may wait to be sorted in, beside as many as there are, before all are sorted anew
End = tuple[int, int, AttemptId]  # when, sequence, who
Held = tuple[int, AttemptId, LiveWorkflow]  # sequence, who, of which workflow


class Ends:
    """When some of them will have ended, sorted: `core.scheduler.end_times` keeps the row. `fresh`: who is not in it
    yet, or
    ends at another time now; None: all of them, as long as nobody asks for the row."""

    __slots__ = ("fresh", "row")

    def __init__(self) -> None:
        self.row: list[End] = []
        self.fresh: dict[AttemptId, None] | None = None

    def note(self, attempt: AttemptId) -> None:
        if self.fresh is not None:
            self.fresh[attempt] = None
            if len(self.fresh) > FRESH_LEAST_COUNT + len(self.row):
                self.forget()

    def forget(self) -> None:
        self.row, self.fresh = [], None


class Allocations:
    """`sequence` of an attempt: its place in the order of admission (after a restart: in the order of workflows).
    `with_gpus`: those that hold GPUs or slices of some. `stamp` grows with each change, `gpu_stamp` with each among
    those. `stopping`: those that are told to stop. `ends`: of all, `gpu_ends`: of those with GPUs."""

    __slots__ = (
        "_by_tenant",
        "_count",
        "_gpus_by_tenant",
        "_live",
        "_lowest",
        "ends",
        "gpu_ends",
        "gpu_stamp",
        "stamp",
        "stopping",
        "with_gpus",
    )

    def __init__(self) -> None:
        self._live: dict[AttemptId, Held] = {}
        self._by_tenant: dict[str, dict[AttemptId, Held]] = {}
        self._gpus_by_tenant: dict[str, dict[AttemptId, Held]] = {}
        self._lowest: dict[str, int] = {}  # by tenant: none of its attempts has a lower priority
        self._count = 0
        self.ends, self.gpu_ends = Ends(), Ends()
        self.with_gpus: set[AttemptId] = set()  # only asked
        self.stopping: dict[AttemptId, None] = {}
        self.stamp = 0
        self.gpu_stamp = 0

    def add(self, attempt: AttemptId, live: LiveWorkflow) -> None:
        self._count += 1
        self._live[attempt] = held = (self._count, attempt, live)
        self._by_tenant.setdefault(live.tenant.path, {})[attempt] = held
        self.ends.note(attempt)
        self.has_priority(live)
        self.stamp += 1
        ask = live.dag.tasks[attempt.task].resources
        if ask.gpu_count or ask.mig_count:
            self._gpus_by_tenant.setdefault(live.tenant.path, {})[attempt] = held
            self.with_gpus.add(attempt)
            self.gpu_ends.note(attempt)
            self.gpu_stamp += 1

    def has_priority(self, live: LiveWorkflow) -> None:
        """An attempt of it holds something, or it has another priority now."""
        path, priority = live.tenant.path, live.row.priority
        if path in self._by_tenant:
            self._lowest[path] = min(priority, self._lowest.get(path, priority))

    def are_below(self, priority: int, tenant: str) -> bool:
        """Does this tenant hold something for a workflow of a lower priority? Walked only where that may be so."""
        held = self._by_tenant.get(tenant)
        if not held or self._lowest[tenant] >= priority:
            return False
        return any(live.row.priority < priority for _, _, live in held.values())

    def changed(self, attempt: AttemptId) -> None:
        """What it is to others is another thing now: it can be stopped."""
        self.stamp += 1
        self.gpu_stamp += attempt in self.with_gpus

    def remove(self, attempt: AttemptId) -> None:
        """Raises KeyError for one that holds nothing (our bug)."""
        _sequence, _, live = self._live.pop(attempt)
        tenant = live.tenant.path
        if self.stopping:
            self.stopping.pop(attempt, None)
        self.stamp += 1
        _drop(self._by_tenant, tenant, attempt)
        if tenant not in self._by_tenant:
            del self._lowest[tenant]
        if attempt in self.with_gpus:
            _drop(self._gpus_by_tenant, tenant, attempt)
            self.with_gpus.remove(attempt)
            self.gpu_stamp += 1

    def stop(self, attempt: AttemptId) -> None:
        """It is being stopped, and will end at another time than was thought."""
        self.stopping[attempt] = None
        self.ends.note(attempt)
        if attempt in self.with_gpus:
            self.gpu_ends.note(attempt)
        self.stamp += 1
        self.gpu_stamp += 1

    def take_fresh(self, ends: Ends) -> list[tuple[int, AttemptId]]:
        """(sequence, attempt) of those whose ends are to be worked out for this row."""
        fresh, ends.fresh = ends.fresh, {}
        if fresh is None:
            by_tenant = self._gpus_by_tenant if ends is self.gpu_ends else self._by_tenant
            fresh = {attempt: None for held in by_tenant.values() for attempt in held}
        return [(self._live[attempt][0], attempt) for attempt in fresh if attempt in self._live]

    @contextmanager
    def trial(self) -> Iterator[None]:
        """Attempts that come within it, and go again, and ends that are worked out for them, leave no trace."""
        count, before = self._count, [(ends, list(ends.row), ends.fresh) for ends in (self.ends, self.gpu_ends)]
        for ends, _, fresh in before:
            ends.fresh = None if fresh is None else dict(fresh)
        try:
            yield
        finally:
            self._count = count
            for ends, row, fresh in before:
                ends.row, ends.fresh = row, fresh

    def clear(self) -> None:
        for index in (self._live, self._by_tenant, self._gpus_by_tenant, self._lowest, self.with_gpus, self.stopping):
            index.clear()

    def __contains__(self, attempt: AttemptId) -> bool:
        return attempt in self._live

    def __len__(self) -> int:
        return len(self._live)

    def __iter__(self) -> Iterator[AttemptId]:
        return iter(self._live)

    def items(self) -> Iterator[tuple[AttemptId, LiveWorkflow]]:
        return ((attempt, live) for _, attempt, live in self._live.values())

    def tenants(self) -> Iterator[str]:
        """Paths of those that hold something."""
        return iter(self._by_tenant)

    def of(self, tenant: str, *, with_gpus: bool = False) -> Iterable[Held]:
        """Those of one tenant, oldest first; `with_gpus`: only who holds some."""
        return (self._gpus_by_tenant if with_gpus else self._by_tenant).get(tenant, {}).values()


def _drop(index: dict[str, dict[AttemptId, Held]], tenant: str, attempt: AttemptId) -> None:
    mine = index[tenant]
    del mine[attempt]
    if not mine:
        del index[tenant]
