"""Extract October 2017 from the Philly trace (Jeon et al., USENIX ATC '19), and simulate the reference policies on it.

The results are mean waits: `pooled` for all jobs on one cluster, and `private` for each tenant on its own partition.
"""

import json
from collections import Counter
from datetime import datetime
from math import ceil, floor
from pathlib import Path
from statistics import fmean
from typing import Any

from bench.convert.files import csv_rows, csv_text, reading
from bench.scheduling.reference import GPUS, NODES_COUNT, Job, queue_times

TRACE = "sia-simulator/traces/philly.csv"
START = datetime.fromisoformat("2017-10-01")
END = datetime.fromisoformat("2017-11-01")


def convert(clone: Path) -> dict[str, str]:
    with reading(clone / TRACE) as text:
        jobs = _jobs(text)
        nodes = partitions(jobs, NODES_COUNT)
    return {
        "gang/philly_2017_10.csv.gz": csv_text(("submit_s", "duration_s", "gpus", "vc"), jobs),
        "gang/philly_2017_10_reference.json": json.dumps(_reference(jobs, nodes), indent=1),
    }


def _jobs(text: str) -> list[Job]:
    """Return the month's jobs in submission order."""
    jobs = []
    for row in csv_rows(text, ("timestamp", "duration", "num_gpus", "cluster")):
        submitted = datetime.fromisoformat(row["timestamp"])
        if not START <= submitted < END:
            continue
        at_s = int((submitted - START).total_seconds())
        job = Job(at_s, round(float(row["duration"])), int(row["num_gpus"]), row["cluster"])
        if job.duration_s < 1 or job.gpus < 1:
            raise ValueError(f"the job submitted at {submitted} needs a positive duration and GPU count")
        jobs.append(job)
    if not any(job.gpus > GPUS for job in jobs):
        raise ValueError(f"no job of October 2017 has more than {GPUS} GPUs")
    return sorted(jobs)


def partitions(jobs: list[Job], node_count: int) -> dict[str, int]:
    """Divide the nodes among the tenants in proportion to their GPU time, starting with the largest tenant.

    A tenant gets its share rounded down, but at least enough nodes for its largest job. The remaining nodes go to the
    tenants that are furthest below their shares. For example, shares of 6.7, 2.9 and 0.4 nodes become 6, 3 and 1.
    """
    gpu_s: Counter[str] = Counter()
    for job in jobs:
        gpu_s[job.tenant] += job.gpus * job.duration_s
    shares = {tenant: node_count * used / gpu_s.total() for tenant, used in gpu_s.most_common()}
    nodes = {tenant: floor(share) for tenant, share in shares.items()}
    for job in jobs:
        nodes[job.tenant] = max(nodes[job.tenant], ceil(job.gpus / GPUS))
    spare_count = node_count - sum(nodes.values())
    if spare_count < 0:
        raise ValueError(f"the tenants' partitions need more than {node_count} nodes")
    for tenant in sorted(nodes, key=lambda name: nodes[name] - shares[name])[:spare_count]:
        nodes[tenant] += 1
    return nodes


def _reference(jobs: list[Job], nodes: dict[str, int]) -> dict[str, Any]:
    private: dict[str, Any] = {}
    for tenant, node_count in nodes.items():
        own = [job for job in jobs if job.tenant == tenant]
        private[tenant] = {"nodes": node_count, "jobs": len(own), "pooled_queue_mean_s": {}}
        for policy in ("fifo", "backfill"):
            private[tenant][policy] = {"queue_mean_s": _mean(queue_times(own, node_count, policy))}
    pooled = {}
    for policy in ("fifo", "backfill", "sjf"):
        waits = queue_times(jobs, NODES_COUNT, policy)
        large = [wait for job, wait in zip(jobs, waits, strict=True) if job.gpus > GPUS]
        pooled[policy] = {"queue_mean_s": _mean(waits), "by_gpus": {"9+": {"queue_mean_s": _mean(large)}}}
        for tenant in nodes:
            own_waits = [wait for job, wait in zip(jobs, waits, strict=True) if job.tenant == tenant]
            private[tenant]["pooled_queue_mean_s"][policy] = _mean(own_waits)
    return {"pooled": pooled, "private": private}


def _mean(waits: list[int]) -> float:
    return round(fmean(waits), 1)
