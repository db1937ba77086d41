"""Scheduler benchmark 4: check that backfill reduces the mean wait without starving large gangs.

The default policy runs the Philly trace on three cluster sizes, so that it is not judged at a single load. A fourth
case uses the largest cluster and sets no topology. Each case runs twice: with the trace's virtual clusters as tenants,
and with all jobs in one project, so that fair share has no effect. The baseline is the EASY backfilling in `reference`.
"""

from collections.abc import Iterator
from functools import cache
from statistics import fmean

from bench.scheduling.philly import jobs, reference, replay
from bench.scheduling.reference import NODES_COUNT, queue_times
from bench.scheduling.rows import Row, at_most, expect_zero, info_row
from ffd.core.policy import Policy

LARGE = 8  # A gang with more GPUs than this needs several nodes.
CASES = {"80": (80, False), "72": (72, False), "68": (68, False), "any": (80, True)}  # (nodes, default topology)


def run(*cases: str) -> Iterator[Row]:
    """Run the named cases, or all of them."""
    for case in cases or CASES:
        if case not in CASES:
            yield info_row(f"4:{case}", "unknown case", f"choose from: {', '.join(CASES)}")
            continue
        for shares in (True, False):
            yield from _rows(*CASES[case], shares=shares)


@cache
def _baseline(node_count: int) -> tuple[float, float]:
    """Return the reference's mean wait in seconds, for all jobs and for large gangs."""
    if node_count == NODES_COUNT:
        stored = reference()["pooled"]["backfill"]
        return stored["queue_mean_s"], stored["by_gpus"]["9+"]["queue_mean_s"]
    waits = queue_times(list(jobs()), node_count, "backfill")
    return fmean(waits), fmean(wait for wait, job in zip(waits, jobs(), strict=True) if job.gpus > LARGE)


def _rows(node_count: int, default_topology: bool, *, shares: bool) -> Iterator[Row]:
    trace, (mean_s, large_s) = jobs(), _baseline(node_count)
    result = replay(Policy(), node_count=node_count, shares=shares, default_topology=default_topology)
    label = (
        f"4 {node_count} nodes{', no topology' if default_topology else ''}, {'tenants' if shares else 'one project'}"
    )
    allowed = 1.10 if shares else 1.0  # With tenants, a wait includes the work that is lost to reclaim.
    yield at_most(f"{label}: mean wait", result.mean_s(), allowed * mean_s, note=f"reference {mean_s:,.1f} s")
    large = result.mean_s([job.gpus > LARGE for job in trace])
    # In one project, large gangs wait longer than in the reference, so that all jobs together wait much less.
    large_allowed = 1.10 if shares else 1.5
    yield at_most(f"{label}: above 8 GPUs", large, large_allowed * large_s, note=f"reference {large_s:,.1f} s")
    if not default_topology:
        yield expect_zero(f"{label}: misplaced gangs", result.partial_count)
    lost = f"{result.lost_gpu_s / 3600:,.0f} GPU hours lost"
    yield info_row(f"{label}: preempted", f"{result.preempted_count:,}", lost)
    first_s = sum(result.first_s) / len(trace)
    yield info_row(f"{label}: time to first start", f"{first_s:,.1f} s", f"simulated in {result.took_s:.0f} s")
