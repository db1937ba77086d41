"""Scheduler benchmark 7: replay the scenarios from Kueue's performance tests.

Cohorts become tenants, and queues become their projects. A quota unit is one GPU, or one core if pods request
fractional units. ffd has no `balanced` placement, so workloads that use it prefer a single rack instead.

The results do not show which system is faster. Kueue's numbers include API server writes and use a real clock. This
benchmark counts only the CPU time of the scheduling loop, including runtime reports, on a virtual clock.
"""

import json
import time
from collections.abc import Iterator
from typing import Any

from bench.data import DATA
from bench.scheduling.rows import Row, expect_zero, info_row
from ffd.core import effects as ef
from ffd.core import events as ev
from ffd.core.commands import SetQuota, Submit
from ffd.core.invariants import check
from ffd.core.model import Node
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported
from ffd.core.spec import Gang, Resources, Spec, Task, Timeouts
from ffd.core.state.apply import State
from ffd.plugins.support.simulated_task import Behaviour
from ffd.simulate.engine import UNBOUNDED, World

FILE = DATA / "gang" / "kueue_perf.json"
UNIT = 1_000  # GPUs and cores are counted in thousandths.


def document(workload_class: Any) -> Spec:
    """Build the workflow for one Kueue workload class."""
    if "pods" in workload_class:
        request = Resources(cpu_millis=round(workload_class["request_per_pod"] * UNIT))
        gang = Gang(
            workload_class["pods"], topology="same-rack", topology_required=workload_class["topology"] == "required"
        )
    else:
        request, gang = Resources(gpu_count=1), Gang(workload_class["request"])
    name = workload_class["class"].replace("-", "_")
    task = Task(
        name,
        "command",
        argv=("true",),
        resources=request,
        gang=gang,
        timeouts=Timeouts(run_ms=workload_class["runtime_ms"]),
    )
    return Spec(name, (task,), priority=workload_class["priority"])


def queues(scenario: Any) -> list[str]:
    return [f"cohort{c}/queue{q}" for c in range(scenario["cohorts"]) for q in range(scenario["queues_per_cohort"])]


def quotas(scenario: Any, resource: str) -> Iterator[SetQuota]:
    """Yield commands that set each queue's nominal quota and borrowing limit.

    A cohort's quota is the sum of its queues' nominal quotas.
    """
    nominal = scenario["nominal_quota"] * UNIT
    for c in range(scenario["cohorts"]):
        pool = {"nominal": nominal * scenario["queues_per_cohort"], "borrow_max": 0}
        yield SetQuota(tenant=f"cohort{c}", changes={resource: pool})
    queue_quota = {"nominal": nominal, "borrow_max": scenario["borrowing_limit"] * UNIT}
    for queue in queues(scenario):
        yield SetQuota(tenant=queue, changes={resource: queue_quota})


def inventory(scenario: Any) -> tuple[Node, ...]:
    """Build the scenario's racks or, if it has no topology, just enough GPU nodes to cover the nominal quotas."""
    topology = scenario.get("topology")
    if topology is None:
        total = scenario["nominal_quota"] * len(queues(scenario))
        return tuple(Node(f"n{k:05}", gpu_type="GPU", gpu_count=8) for k in range(-(-total // 8)))
    return tuple(
        Node(f"r{rack:02}n{k:03}", cpu_millis=topology["cpu_per_node"] * UNIT, labels={"rack": f"r{rack:02}"})
        for rack in range(topology["racks_per_block"] * topology["blocks"])
        for k in range(topology["nodes_per_rack"])
    )


def generate(scenario: Any) -> Iterator[tuple[int, Submit, int]]:
    """Yield the scenario's submissions in time order. Each queue submits each workload class at a fixed interval."""
    submissions = []
    for workload_class in scenario["per_queue"]:
        spec = document(workload_class)
        for queue in queues(scenario):
            command = Submit(spec=spec, spec_digest=spec.name, project=queue)
            submissions += [
                (k * workload_class["creation_interval_ms"], command) for k in range(workload_class["count"])
            ]
    submissions.sort(key=lambda pair: pair[0])
    for at_ms, command in submissions:
        yield at_ms, command, command.spec.tasks[0].timeouts.run_ms


def _behavior(launch: ef.Launch, run_ms: int) -> Behaviour:
    return Behaviour(duration_ms=run_ms)


def run() -> Iterator[Row]:
    for scenario in json.loads(FILE.read_text())["scenarios"]:
        yield from _rows(scenario)


def _rows(scenario: Any) -> Iterator[Row]:
    name, published = scenario["name"], scenario["published"]
    world = World(State(UNBOUNDED, Policy()), _behavior)
    began: dict[int, int] = {}
    counts = {"admitted": 0, "ended": 0}

    def admitted(at_ms: int, event: ev.ItemAdmitted) -> None:
        counts["admitted"] += 1
        began.setdefault(event.attempt.workflow, at_ms)

    def ended(at_ms: int, event: ev.WorkflowEnded) -> None:
        counts["ended"] += event.state == "succeeded"

    world.on(ev.ItemAdmitted, admitted)
    world.on(ev.WorkflowEnded, ended)
    resource = "cpus" if "topology" in scenario else "gpus"
    world.send(InventoryReported(inventory(scenario)), *quotas(scenario, resource))
    world.feed(generate(scenario))
    start_s, violations = time.process_time(), list[str]()
    while world.run(steps_count=2_000):
        paused_s = time.process_time()
        violations += check(world.state)
        start_s += time.process_time() - paused_s
    took_s = time.process_time() - start_s
    kueue_rate = scenario["workloads"] / published["wall_ms_mean"] * 1_000
    rate = counts["admitted"] / took_s
    note = f"{rate / kueue_rate:,.0f}x Kueue's {kueue_rate:.1f}/s, which includes API server writes"
    yield info_row(f"7 {name}: admissions/s, scheduling loop only", f"{rate:,.0f}/s", note)
    restarts = counts["admitted"] - counts["ended"]
    yield info_row(f"7 {name}: simulated makespan", f"{world.now_ms / 1000:,.1f} s", f"{restarts:,} preempted")
    lost = scenario["workloads"] - counts["ended"] + world.refused_count
    yield expect_zero(
        f"7 {name}: lost workloads or invariant violations (sampled)", lost + len(violations), "; ".join(violations[:2])
    )
