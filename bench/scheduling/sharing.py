"""Scheduler benchmark 5: check that no tenant waits longer in the shared cluster than in a private partition.

This property is known as the sharing incentive. Each partition has the size of the tenant's guaranteed share. Its wait
is the better of the reference FIFO and backfill results, since both use submission order, as ffd does within a tenant.
A job's wait is its end time minus its submission time and duration, so it includes time lost to preemption.
"""

from collections.abc import Iterator

from bench.scheduling.philly import jobs, reference, replay
from bench.scheduling.rows import Row, at_most, info_row
from ffd.core.policy import Policy

MIN_JOBS = 20
POOLED_TARGET_S = 5_180


def run() -> Iterator[Row]:
    trace, stored = jobs(), reference()
    for checkpoint in (False, True):
        result = replay(Policy(), shares=True, checkpoint=checkpoint)
        label = "5 checkpoints" if checkpoint else "5 no checkpoints"
        excesses = []
        for tenant, partition in stored["private"].items():
            if partition["jobs"] < MIN_JOBS:
                continue
            private_s = min(partition[policy]["queue_mean_s"] for policy in ("fifo", "backfill"))
            shared_s = result.mean_s([job.tenant == tenant for job in trace])
            excesses.append((shared_s - (1.05 * private_s + 60), tenant, shared_s, private_s))
        _, tenant, shared_s, private_s = max(excesses)
        note = f"{sum(over > 0 for over, *_ in excesses)} of {len(excesses)} tenants missed; private {private_s:,.1f} s"
        yield at_most(f"{label}: tenant with the least margin, {tenant}", shared_s, 1.05 * private_s + 60, note=note)
        yield at_most(f"{label}: pooled mean wait", result.mean_s(), POOLED_TARGET_S)
        lost = f"{result.lost_gpu_s / 3600:,.0f} GPU hours {'checkpointed' if checkpoint else 'lost'}"
        yield info_row(f"{label}: preempted", f"{result.preempted_count:,}", lost)
    pooled = stored["private"]["e13805"]["pooled_queue_mean_s"]
    yield info_row(
        "5 e13805 under pooled FIFO, backfill, SJF", " ".join(f"{pooled[p]:,.0f}" for p in ("fifo", "backfill", "sjf"))
    )
