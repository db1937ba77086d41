"""Merge consecutive samples of a replica's GPU, CPU and RAM use, so that a report's size does not grow with its age."""

# `zip` has no `strict` in Python 3.9
from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate
from typing import Any

KEPT_COUNT = 20  # samples that wait to be sent; with 5 seconds each, more than the longest interval between reports
MAX_COVERED_MS = 120_000  # as in `ffd.plugins.interfaces.use_samples`
MEANS = ("cpu_millis", "percent")  # All other values are peaks.

Json = dict[str, Any]


def merge(samples: Sequence[Json]) -> Json:
    """Merge the newest samples that fit in `MAX_COVERED_MS`. There must be at least one."""
    totals_ms = accumulate(sample["covered_ms"] for sample in reversed(samples))
    samples = samples[-sum(total_ms <= MAX_COVERED_MS for total_ms in totals_ms) :]
    weights = [sample["covered_ms"] for sample in samples]
    merged = _merge_values(samples, weights, ("cpu_millis", "memory_bytes"))
    if "cpu_millis" in merged:
        merged["cpu_millis"] = round(merged["cpu_millis"])
    names = ("percent", "peak_percent", "memory_bytes", "total_memory_bytes")
    gpus = [_merge_values(uses, weights, names) for uses in zip(*(sample["gpus"] for sample in samples))]
    return {"covered_ms": sum(weights), **merged, "gpus": gpus}


def _merge_values(parts: Sequence[Json], weights: Sequence[int], names: Sequence[str]) -> Json:
    """Return the means and peaks. A mean is left out if it was measured for less than half of the time."""
    merged = {}
    for name in names:
        known = [(part[name], weight) for part, weight in zip(parts, weights) if part.get(name) is not None]
        known_ms = sum(weight for _, weight in known)
        if known and name not in MEANS:
            merged[name] = max(value for value, _ in known)
        elif 2 * known_ms >= sum(weights):
            merged[name] = round(sum(value * weight for value, weight in known) / known_ms, 2)
    return merged
