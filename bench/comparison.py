"""Alternate between a baseline and a benchmark, so that background load affects both equally on average."""

from __future__ import annotations

import statistics
from collections.abc import Callable
from typing import NamedTuple

REPETITIONS = 9


class Comparison(NamedTuple):
    """The result of comparing a benchmark with its baseline.

    Attributes:
        baseline: The baseline's median throughput, in tasks per second.
        measured: The benchmark's median throughput, in tasks per second.
        ratio: The median of the ratios measured / baseline.
        spread: A description of the range of those ratios.
    """

    baseline: float
    measured: float
    ratio: float
    spread: str


def compare(baseline: Callable[[], float], benchmark: Callable[[], float]) -> Comparison:
    pairs = [(baseline(), benchmark()) for _ in range(REPETITIONS)]
    ratios = [rate / baseline_rate for baseline_rate, rate in pairs]
    baselines, measurements = zip(*pairs, strict=True)
    spread = f"median of {REPETITIONS} repetitions, {min(ratios):.2f} to {max(ratios):.2f}"
    return Comparison(statistics.median(baselines), statistics.median(measurements), statistics.median(ratios), spread)
