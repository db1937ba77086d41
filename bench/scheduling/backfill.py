"""Scheduler benchmark 4: check that backfill reduces the mean wait without starving large gangs.

The default policy runs the Philly trace twice. The first run treats the trace's virtual clusters as tenants. The second
puts all jobs in one project, so that fair share has no effect.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from bench.scheduling.philly import Replay, jobs, reference, replay
from bench.scheduling.rows import Row, at_most, expect_zero, info_row
from ffd.core.policy import Policy

LARGE = 8  # A gang with more GPUs than this needs several nodes.


def run() -> Iterator[Row]:
    published = reference()["pooled"]["backfill"]
    for label, result in (("tenants", replay(Policy(), shares=True)), ("one project", replay(Policy()))):
        yield from _rows(label, result, published)


def _rows(label: str, result: Replay, published: dict[str, Any]) -> Iterator[Row]:
    trace = jobs()
    mean_s, large_s = published["queue_mean_s"], published["by_gpus"]["9+"]["queue_mean_s"]
    yield at_most(f"4 {label}: mean wait", result.mean_s(), 1.05 * mean_s, note=f"reference backfill {mean_s:,.1f} s")
    large = result.mean_s([job.gpus > LARGE for job in trace])
    yield at_most(f"4 {label}: mean wait, more than 8 GPUs", large, 1.10 * large_s, note=f"reference {large_s:,.1f} s")
    yield expect_zero(f"4 {label}: incomplete or misplaced gangs", result.partial_count)
    yield info_row(
        f"4 {label}: preempted", f"{result.preempted_count:,}", f"{result.lost_gpu_s / 3600:,.0f} GPU hours lost"
    )
    first_s = sum(result.first_s) / len(trace)
    yield info_row(f"4 {label}: mean time to first start", f"{first_s:,.1f} s", f"simulated in {result.took_s:.0f} s")
