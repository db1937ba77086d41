"""Measure what it costs to record the cluster's GPU-hours, and compare them with the count of `busy_cluster`.

The arguments are the seed and the days of that benchmark's workload, as in `gpu_hours 1 8`.
"""

import time
from collections.abc import Callable
from statistics import median
from unittest.mock import patch

import msgspec

from bench import busy_cluster
from bench.busy_cluster import ledger
from bench.busy_cluster.workload import Scenario
from bench.table import show, verdict
from ffd.core.policy import Policy
from ffd.core.quota.accounting import HOUR_MS
from ffd.core.state.apply import State
from ffd.daemon.queries import cluster_usage, gpu_sampler
from ffd.simulate.engine import World
from ffd.simulate.gpu_hours import GpuHours
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.cluster import gpu_pages
from ffd.views.reserved_gpus import STALL_ALERT_MS
from ffd.views.unallocated_gpus import STALLED_FRACTION, classify_gpus
from ffd.views.usage import grouped, usage_report

NODES_COUNT, PROJECTS_COUNT, REPETITIONS = 1_000, 100, 25
Row = tuple[str, str, str]


def stalled_state() -> State:
    """Build the costliest state to sample: a gang has reserved every node, and waits for a task on each of them."""
    inventory = nodes(NODES_COUNT, gpu_count=8, slot_count=1)
    cluster = Cluster(
        inventory, lambda *_: Behaviour(run_ms=HOUR_MS), policy=Policy(overtakes_count=0), is_checked=False
    )
    cluster.send(*(submit(spec(task("t", resources=gpus(1)), name=f"w{number}")) for number in range(NODES_COUNT)))
    cluster.run(1_000)
    cluster.send(submit(spec(task("t", resources=gpus(8), replicas=NODES_COUNT), name="gang"), project="a"))
    job = spec(task("t", resources=gpus(4)), name="job")
    cluster.send(*(submit(job, project=f"p{number}") for number in range(PROJECTS_COUNT)))
    cluster.run(1_000)
    assert classify_gpus(cluster.state, 0).stalled_millis == 7_000 * NODES_COUNT
    return cluster.state


def cpu_ms(work: Callable[[], object]) -> float:
    times_ms = []
    for _ in range(REPETITIONS):
        began_s = time.process_time()
        work()
        times_ms.append(1_000 * (time.process_time() - began_s))
    return median(times_ms)


def cost_rows() -> list[Row]:
    state = stalled_state()
    sample_ms = cpu_ms(lambda: classify_gpus(state, 0))
    percent = 100 * sample_ms / gpu_sampler.min_interval_ms(NODES_COUNT)
    share = 8_000 * NODES_COUNT * HOUR_MS // 7
    day = dict.fromkeys(range(24), cluster_usage.Hour(HOUR_MS, 8_000 * NODES_COUNT, share, [share] * 6))
    day_bytes = len(msgspec.json.encode(day))
    return [
        (
            "one sample of 1,000 nodes",
            f"{sample_ms:.1f} ms",
            f"`ffd gpus` takes {cpu_ms(lambda: gpu_pages(state)):.1f} ms",
        ),
        ("sampling at the highest rate", f"{percent:.2f} % of a core", verdict(percent, 1, less=True)),
        (
            "stored for a day",
            f"{day_bytes:,} bytes",
            f"at most {day_bytes * cluster_usage.MAX_DAYS_COUNT / 1e6:.1f} MB in all",
        ),
    ]


class ComparingLedger(ledger.Ledger):
    """The benchmark's ledger, which also lets ffd count the same period, and prints both counts at the end."""

    def __init__(self, world: World, scenario: Scenario, begin_ms: int) -> None:
        super().__init__(world, scenario, begin_ms)
        self._hours: GpuHours | None = None
        self._stalled_ms = 0
        self._alerted_ms = 0

    def sample(self, period_ms: int) -> None:
        super().sample(period_ms)
        world = self._world
        if self._hours is None:
            hours = self._hours = GpuHours(world, nodes(self._scenario.nodes, gpu_count=8))
            world.on_advance = lambda until_ms: hours.advance(until_ms, 0)
        is_stalled = classify_gpus(world.state, world.now_ms).stalled_fraction >= STALLED_FRACTION
        self._stalled_ms = self._stalled_ms + period_ms if is_stalled else 0
        if self._stalled_ms >= STALL_ALERT_MS:
            self._alerted_ms += period_ms

    def close(self, seed: int) -> ledger.Result:
        assert self._hours is not None
        world = self._world
        sampled = self._hours.usage(world.now_ms)
        (allocated,) = grouped(usage_report(world.state, self._begin_ms, world.now_ms).rows, ())
        result = super().close(seed)
        one_percent = self._scenario.nodes * 8 * (world.now_ms - self._begin_ms) / HOUR_MS / 100
        unused_while_waiting = sampled.reserved_gpu_hours + sampled.free_waiting_gpu_hours
        rows = []
        for label, hours, classes in (
            ("running and starting", allocated.running_gpu_hours + allocated.starting_gpu_hours, [ledger.KEPT]),
            ("lost to preemption", allocated.preempted_gpu_hours, [ledger.PREEMPTED]),
            ("lost to failure", allocated.failed_gpu_hours, [ledger.FAULTS, ledger.BUGS]),
            ("reserved, or free while work waits", unused_while_waiting, [ledger.IDLE, ledger.FRAGMENTS]),
            ("free", sampled.free_gpu_hours, [ledger.UNWANTED]),
            ("down", sampled.down_gpu_hours, [ledger.DOWN]),
        ):
            own, expected = hours / one_percent, sum(result.percent[name] for name in classes)
            remark = f"the benchmark counts {expected:.2f} %; {verdict(abs(own - expected), 1, less=True)}"
            rows.append((label, f"{own:.2f} %", remark))
        show([*rows, ("time with the alert of a stalled cluster", f"{self._alerted_ms / HOUR_MS:.1f} h", "")])
        return result


def main(seed: str = "1", days: str = "8") -> None:
    show(cost_rows())
    with patch.object(busy_cluster, "Ledger", ComparingLedger):
        busy_cluster.simulate(Scenario(days=float(days)), Policy(), int(seed))
