"""Scheduler benchmark 3: check gang scheduling against an independent simulation of the Philly trace.

The benchmark uses the FIFO and shortest-job-first (SJF) policies, without backfill.
"""

from collections.abc import Iterator

from bench.scheduling.philly import jobs, reference, replay
from bench.scheduling.reference import NODES_COUNT, queue_times
from bench.scheduling.rows import Row, expect_zero, info_row, within
from ffd.core.policy import Policy


def run() -> Iterator[Row]:
    trace, expected = list(jobs()), reference()["pooled"]
    for order in ("fifo", "sjf"):
        result = replay(Policy(order=order, placement="bestfit", backfill=False, preempt="off"))
        independent = queue_times(trace, NODES_COUNT, order)
        mismatches = sum(wait != ffd_wait for wait, ffd_wait in zip(independent, result.queue_s, strict=True))
        yield within(f"3 {order}: mean wait", result.mean_s(), expected[order]["queue_mean_s"], 0.005)
        yield expect_zero(f"3 {order}: incomplete or misplaced gangs", result.partial_count)
        reference_s = sum(independent) / len(independent)
        yield info_row(
            f"3 {order}: independent reference",
            f"{reference_s:,.1f} s",
            f"{mismatches:,} of {len(trace):,} jobs differ",
        )
        yield info_row(f"3 {order}: simulation time", f"{result.took_s:.0f} s", f"{result.step_count:,} steps")
