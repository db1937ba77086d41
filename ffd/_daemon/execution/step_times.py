"""Measure the seconds per training step from the times of one metric's points, in constant memory.

Only points that are at least a second apart are kept, because a program's buffered output arrives in bursts. The speed
is the median over ten of these intervals, so a compilation, a save or an evaluation does not change it:

    step                 10    20    30    40    50
    time                 0s   90s   95s  100s  105s
    seconds per step          9.0   0.5   0.5   0.5       the speed is 0.5
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import islice
from statistics import median
from typing import NamedTuple

MIN_INTERVAL_MS = 1_000
MEDIAN_INTERVALS_COUNT = 10
COMPARED_INTERVALS_COUNT = 30
MIN_COMPARED_STEPS_COUNT = 30
KEPT_POINTS_COUNT = 256


class Interval(NamedTuple):
    first_step: int
    last_step: int
    step_s: float


class Comparison(NamedTuple):
    """The seconds per step of two attempts over the same steps."""

    first_step: int
    last_step: int
    step_s: float
    earlier_step_s: float


class StepTimes:
    """The latest steps of one metric in one attempt, and their times.

    Attributes:
        steps_count: How many steps were reported, including those that are not kept.
        start_step_s: The seconds per step over the first intervals, or 0 before there is one.
        is_ascending: False once a step was lower than the one before, as in a program that counts per epoch.
    """

    def __init__(self, metric: str = "", kept_count: int = KEPT_POINTS_COUNT) -> None:
        self.metric = metric
        self.steps = array("q")
        self.steps_count = 0
        self.start_step_s = 0.0
        self.is_ascending = True
        self._times_ms = array("q")
        self._kept_count = kept_count
        self._intervals_count = 0
        self._last_point = (-1, -1)  # time and step

    def extend(self, points: Iterable[tuple[int, int]]) -> None:
        """Add (step, time) pairs."""
        for step, at_ms in points:
            last_step = self._last_point[1]
            if step == last_step or (at_ms, step) < self._last_point:  # A task repeats points for a new leader.
                continue
            if step < last_step:
                self.is_ascending = False
                self._keep(step, at_ms)
            elif not self.steps or at_ms - self._times_ms[-1] >= MIN_INTERVAL_MS:
                self._keep(step, at_ms)
            self._last_point = (at_ms, step)
            self.steps_count += 1

    def _keep(self, step: int, at_ms: int) -> None:
        ends_interval = bool(self.steps) and step > self.steps[-1]
        self.steps.append(step)
        self._times_ms.append(at_ms)
        if len(self.steps) > self._kept_count:
            del self.steps[0], self._times_ms[0]
        if ends_interval and not self.is_steady:
            self._intervals_count += 1
            self.start_step_s = self.step_s

    @property
    def is_steady(self) -> bool:
        """Whether there are enough intervals to judge the speed."""
        return self._intervals_count >= MEDIAN_INTERVALS_COUNT

    @property
    def is_comparable(self) -> bool:
        """Whether these are enough steps for a comparison, and their numbers identify them."""
        return self.is_ascending and bool(self.steps) and self.steps[-1] - self.steps[0] >= MIN_COMPARED_STEPS_COUNT

    @property
    def step_s(self) -> float:
        """The seconds per step over the latest intervals, or 0 before there is one."""
        latest = [interval.step_s for interval in islice(self._latest_intervals(), MEDIAN_INTERVALS_COUNT)]
        return median(latest) if latest else 0.0

    def compare(self, earlier: StepTimes) -> Comparison | None:
        """Compare the latest steps that an earlier attempt has also run. Return None if there are too few."""
        if not (self.is_comparable and earlier.is_comparable):
            return None
        first, last = earlier.steps[0], earlier.steps[-1]
        shared = (each for each in self._latest_intervals() if first <= each.first_step and each.last_step <= last)
        latest = list(islice(shared, COMPARED_INTERVALS_COUNT))
        if len(latest) < MEDIAN_INTERVALS_COUNT:
            return None
        first, last = latest[-1].first_step, latest[0].last_step
        if last - first < MIN_COMPARED_STEPS_COUNT:
            return None
        return Comparison(first, last, median(each.step_s for each in latest), median(map(earlier._step_s_in, latest)))

    def _latest_intervals(self) -> Iterator[Interval]:
        """Yield the intervals in which the step advanced, newest first."""
        for index in range(len(self.steps) - 1, 0, -1):
            first, last = self.steps[index - 1], self.steps[index]
            if first < last:
                elapsed_s = (self._times_ms[index] - self._times_ms[index - 1]) / 1000
                yield Interval(first, last, elapsed_s / (last - first))

    def _step_s_in(self, interval: Interval) -> float:
        """Return the seconds per step between the closest kept points around another attempt's interval."""
        start = bisect_left(self.steps, interval.first_step + 1) - 1
        end = bisect_left(self.steps, interval.last_step)
        return (self._times_ms[end] - self._times_ms[start]) / 1000 / (self.steps[end] - self.steps[start])
