"""Keep the last 30 minutes of utilization, queue depth and failures in the leader's memory, for the dashboard.

The load changes only with a commit, so the state is sampled shortly after each burst of commits, and that sample holds
until the next one. An idle daemon therefore does no work. Each point is the time-weighted average of its interval.
"""

from collections import deque
from collections.abc import Callable, Iterable

from ffd.core import events as ev
from ffd.core.model import REQUEUED_CAUSES
from ffd.core.overview_pages import TrendPoint
from ffd.core.state.apply import State
from ffd.daemon.clock import Clock
from ffd.plugins.ports import Batch
from ffd.views.overview import TREND_POINTS_COUNT, TREND_STEP_MS, main_resource

SAMPLE_DELAY_MS = 1_000  # also the shortest time between two samples


def used_permille(state: State) -> int:
    """Return the allocated part of the cluster's GPUs, or of its CPUs if it has no GPUs."""
    resource = main_resource(state)
    total = state.tenancy.capacity.get(resource, 0)
    return min(1_000, 1_000 * state.tenancy.root.usage.get(resource, 0) // total) if total else 0


class Trends:
    """The trends of one leader term. `past` holds the points from before the term, oldest first."""

    def __init__(
        self, state: State, queued_count: Callable[[], int], clock: Clock, past: Iterable[TrendPoint] = ()
    ) -> None:
        self._state = state
        self._queued_count = queued_count
        self._clock = clock
        self._points = deque(past, maxlen=TREND_POINTS_COUNT - 1)  # the finished intervals
        self._began_ms = self._until_ms = clock.monotonic_ms()  # the part of the current interval that the sums cover
        self._used_sum = self._queued_sum = 0.0
        self._failed_count = 0
        self._used, self._queued = used_permille(state), queued_count()
        self._is_sample_due = False

    def committed(self, batch: Batch) -> None:
        for event in batch.events:
            if type(event) is ev.AttemptEnded and event.outcome == "failed":
                self._advance()
                self._failed_count += event.cause is None or event.cause.kind not in REQUEUED_CAUSES
        if not self._is_sample_due:
            self._is_sample_due = True
            self._clock.call_at(self._clock.monotonic_ms() + SAMPLE_DELAY_MS, self._sample)

    def _sample(self) -> None:
        self._is_sample_due = False
        self._measure()

    def _measure(self) -> None:
        self._advance()
        self._used, self._queued = used_permille(self._state), self._queued_count()

    def points(self) -> list[TrendPoint]:
        """Return the points, oldest first. The last one has the current load, and the failures of its interval."""
        self._measure()
        now = TrendPoint(used_permille=self._used, queued_count=self._queued, failed_count=self._failed_count)
        return [*self._points, now]

    def _advance(self) -> None:
        """Extend the latest sample to the current time, and finish the intervals that have passed."""
        now_ms = self._clock.monotonic_ms()
        while now_ms >= (end_ms := self._began_ms + TREND_STEP_MS):
            self._extend(end_ms)
            used, queued = round(self._used_sum / TREND_STEP_MS), round(self._queued_sum / TREND_STEP_MS)
            self._points.append(TrendPoint(used_permille=used, queued_count=queued, failed_count=self._failed_count))
            self._used_sum = self._queued_sum = self._failed_count = 0
            skipped_count = max(0, (now_ms - end_ms) // TREND_STEP_MS - TREND_POINTS_COUNT)  # after a long idle time
            self._began_ms = self._until_ms = end_ms + skipped_count * TREND_STEP_MS
        self._extend(now_ms)

    def _extend(self, until_ms: float) -> None:
        self._used_sum += self._used * (until_ms - self._until_ms)
        self._queued_sum += self._queued * (until_ms - self._until_ms)
        self._until_ms = until_ms
