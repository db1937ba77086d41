"""Record the requests that the API's limits rejected or delayed, for `ffd why`, `ffd daemon status` and a metric."""

from collections import Counter, deque

from msgspec.structs import replace

from ffd.core.model import TERMINAL, AttemptId
from ffd.core.pages import Explain
from ffd.core.quota.teams import team_of
from ffd.core.text import counted
from ffd.core.workflow.live import LiveWorkflow
from ffd.daemon.backend import deferred
from ffd.daemon.clock import Clock
from ffd.daemon.telemetry import Metrics

SLOT_MS, SLOTS_COUNT = 10_000, 6  # the last minute is remembered, in slots of 10 seconds
LINES_COUNT = 3  # in an explanation
KEYS_COUNT = 10_000  # distinct callers in one slot; further ones count without a name

_Key = tuple[str, str, str, AttemptId | None]  # the outcome, the limit, and the caller's team and attempt if known


class Throttling:
    """The rejected and delayed requests of one daemon."""

    def __init__(self, clock: Clock, metrics: Metrics) -> None:
        self._clock = clock
        self._slots: deque[tuple[int, Counter[_Key]]] = deque(maxlen=SLOTS_COUNT + 1)
        self._metrics = metrics

    def add(self, outcome: str, limit: str, team: str, attempt: AttemptId | None) -> None:
        self._metrics.count_throttled(outcome, limit)
        number = int(self._clock.monotonic_ms() // SLOT_MS)
        if not self._slots or self._slots[-1][0] != number:
            self._slots.append((number, Counter()))
        counts, key = self._slots[-1][1], (outcome, limit, team, attempt)
        counts[key if key in counts or len(counts) < KEYS_COUNT else (outcome, limit, "", None)] += 1

    def summary(self) -> str:
        """Describe the last minute without naming anyone, or return "" if no request was rejected or delayed."""
        counts: Counter[tuple[str, str]] = Counter()
        for (outcome, limit, _, _), count in self._recent().items():
            counts[outcome, limit] += count
        parts = [f"{counted(count, 'request')} {outcome} by {limit}" for (outcome, limit), count in counts.items()]
        return f"{', '.join(parts)} in the last minute" if parts else ""

    def added_to(self, page: Explain, live: LiveWorkflow | None, task: str, item: int) -> Explain:
        """Add what may be holding up an unfinished workflow (`task` is ""), a task (`item` is -1) or an item."""
        if live is None or page.answer is None or page.state in TERMINAL:
            return page
        team, workflow = team_of(live.row.project), live.row.id
        counts: Counter[tuple[str, str, str]] = Counter()
        for (outcome, limit, other_team, attempt), count in self._recent().items():
            if attempt is None and other_team in ("", team):
                counts[outcome, limit, f"team {team}" if other_team else "unidentified callers"] += count
            elif attempt and attempt.workflow == workflow and task in ("", attempt.task) and item in (-1, attempt.item):
                counts[outcome, limit, f"task {attempt.task}"] += count
        lines = [
            f"in the last minute, the daemon {outcome} {counted(count, 'request')} of {who} because of {limit}"
            for (outcome, limit, who), count in counts.most_common(LINES_COUNT)
        ]
        return replace(page, answer=deferred.answers.with_details(page.answer, *lines))

    def _recent(self) -> Counter[_Key]:
        oldest = self._clock.monotonic_ms() // SLOT_MS - SLOTS_COUNT
        total: Counter[_Key] = Counter()
        for number, counts in self._slots:
            total.update(counts if number >= oldest else ())
        return total
