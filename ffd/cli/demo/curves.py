"""Generate the metric series of demo tasks on demand, from the start and end times that their logs also use."""

import math
from collections.abc import Callable
from typing import TYPE_CHECKING

from ffd.core.model import AttemptId
from ffd.daemon.series.curves import AttemptCurves, StoredBatch

if TYPE_CHECKING:
    from ffd.cli.demo.logs import AttemptLog

STEP_MS = 25
STRIDE = 20  # A training run reports every 20th step, and a trial of a sweep every 4th.
TRIAL_STRIDE = 4
MAX_POINTS = 10_000
# The task `try` in `workload.yaml` has six seeds for each learning rate. These are the final loss and the number of
# steps to get most of the way there, by learning rate. The highest learning rate diverges.
SEEDS_COUNT = 6
TRIALS = ((1.5, 900), (1.1, 600), (0.7, 350), (0.45, 200), (0.3, 120), (0.42, 80), (0.8, 50), (1.3, 30))
DIVERGENCE_STEP = 240


def training_loss(attempt: AttemptId, step: int) -> float:
    """Return the loss of a training run, which has a little noise and a rare spike."""
    pace = 500 + attempt.workflow * 613 % 2_500
    spike = 0.0
    if step > pace:
        spike = 1.2 * math.exp(-((step + attempt.workflow * 613) % 7_000) / 60)
    trend = 1.4 + attempt.workflow % 7 / 6 + 8 / math.pow(1 + step / pace, 1.5)
    return trend * (1 + 0.03 * _noise(attempt, step)) + spike


def _trial_loss(attempt: AttemptId, step: int) -> float:
    rate, seed = divmod(attempt.item, SEEDS_COUNT)
    floor, pace = TRIALS[rate % len(TRIALS)]
    loss = floor * (1 + seed / 8) + (2.3 - floor) * math.exp(-step / (pace * (1 + seed / 4)))
    excess = step - DIVERGENCE_STEP - 20 * seed
    if rate == len(TRIALS) - 1 and excess > 0:
        loss = loss * math.exp(excess / 100) if excess < 80 else math.nan
    return loss * (1 + 0.03 * _noise(attempt, step))


def _noise(attempt: AttemptId, step: int) -> float:
    """Return a repeatable pseudo-random number from -1 to 1."""
    return math.sin(step * 12.9898 + attempt.workflow * 78.233 + attempt.item * 37.719) * 43_758.5453 % 2 - 1


class DemoSeries:
    """A `SeriesStore` with made-up curves. `find` returns the log of an attempt, if it has started."""

    warning = ""

    def __init__(self, find: Callable[[AttemptId], AttemptLog | None], wall_ms: Callable[[], int]) -> None:
        self._find = find
        self._wall_ms = wall_ms

    async def append(self, attempt: AttemptId, batch: StoredBatch) -> None:
        """Ignore the batch. Simulated tasks run no program that could send one."""

    async def version(self, attempt: AttemptId) -> object:
        return self._steps(attempt) or None

    def _steps(self, attempt: AttemptId) -> range:
        log = self._find(attempt)
        if log is None or not (log.is_training or attempt.task == "try"):
            return range(0)
        last = max(0, (log.ended_at_ms or self._wall_ms()) - log.began_at_ms) // STEP_MS
        return range(0, last + 1, STRIDE if log.is_training else TRIAL_STRIDE)[:MAX_POINTS]

    def last_point(self, attempt: AttemptId) -> tuple[int, float] | None:
        """Return the latest step and its loss, or None if the attempt has no curve."""
        log, steps = self._find(attempt), self._steps(attempt)
        if log is None or not steps:
            return None
        return steps[-1], (training_loss if log.is_training else _trial_loss)(attempt, steps[-1])

    async def read(self, attempt: AttemptId) -> AttemptCurves:
        log, steps = self._find(attempt), list(self._steps(attempt))
        if log is None:
            return AttemptCurves([], 0)
        loss = [(training_loss if log.is_training else _trial_loss)(attempt, step) for step in steps]
        if log.ended_at_ms and b"nan" in log.tail:
            loss[-1] = math.nan
        values: dict[str, list[float]] = {"loss": loss}
        if log.is_training:
            values["grad_norm"] = [
                (0.4 + value / 8) * (1 + 0.2 * _noise(attempt, at + 1)) for at, value in enumerate(loss)
            ]
        else:
            values["accuracy"] = [0.1 + 0.88 * math.exp(-value * value / 2) for value in loss]
        offsets_ms = [step * STEP_MS for step in steps]
        batch = StoredBatch(at_ms=log.began_at_ms, steps=steps, offsets_ms=offsets_ms, values=values)  # type: ignore[arg-type]
        return AttemptCurves([batch], len(values))
