"""Compare scheduling policies on a simulated day of 30,000 workflows on 1,000 nodes with 8 GPUs each.

    ./dev bench day          run the default, backfill-only and FIFO policies
    ./dev bench day 10       run a tenth of the workload: 3,000 workflows on 100 nodes
    ./dev bench day 10 1     run a tenth of the workload with only the first policy

The workload is generated with a fixed seed:

* Each workflow uses one of the 87 WfInstances graphs, chosen uniformly. Tasks keep their recorded durations and request
  one core.
* The four longest tasks of each graph become GPU gangs, with the size, duration and tenant of a random job from the
  Philly trace. Each graph has only eight such variants, because users submit the same files repeatedly.
* Gang durations are capped at six hours, which gives a GPU load of about 90%. Users declare round timeouts, so a gang's
  timeout is its duration rounded up to 15 minutes, 1 hour, 3 hours or 6 hours.
* Submission times of day are sampled from the Philly trace. All times are in whole seconds, as in that trace, so one
  scheduling cycle handles all events of a second.
* Each tenant's weight and nominal quota match its share of the Philly cluster.
"""

import random
import resource
import time
from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

from msgspec.structs import replace

from bench.data import PHILLY, WFINSTANCES
from bench.scheduling.dag import executions
from bench.scheduling.philly import GPUS, MS, jobs, reference
from bench.scheduling.reference import Job
from bench.scheduling.rows import Row, at_most, expect_zero, info_row, show
from ffd.core import effects as ef
from ffd.core import events as ev
from ffd.core.commands import SetQuota, SetTenant, Submit
from ffd.core.invariants import check
from ffd.core.model import AttemptId, Node
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported
from ffd.core.spec import Gang, Need, Resources, Spec, Task, Timeouts
from ffd.core.state.apply import State
from ffd.plugins.support.simulated_task import Behaviour
from ffd.simulate.engine import UNBOUNDED, World
from ffd.simulate.heap import Heap

WORKFLOWS_COUNT, NODES_COUNT = 30_000, 1_000
DAY_S = 86_400
GANGS_COUNT = 4  # Per workflow.
VARIANTS_COUNT = 8  # Workflow variants per graph.
MAX_DURATION_S = 6 * 3_600
DECLARED_S = (900, 3_600, 3 * 3_600, MAX_DURATION_S)
CORES = 96  # Per node.
TARGET_S = 600
STEPS_COUNT = 2_000  # Steps between checks of the heap size.
CHECKS_COUNT = 20  # Full invariant checks per run.
POLICIES = {
    "default": Policy(),
    "backfill": Policy(order="fifo", preempt="off"),
    "fifo": Policy(order="fifo", backfill=False, preempt="off"),
}


class Submission(NamedTuple):
    """A generated workflow submission."""

    at_ms: int
    shape: int  # Index of the WfInstances graph.
    gangs: dict[str, Job]  # Keyed by task name.
    tenant: str


@cache
def longest_tasks(shape: int) -> tuple[str, ...]:
    """Return the names of the longest tasks in a WfInstances graph."""
    tasks = executions()[shape]["tasks"]
    longest = sorted(range(len(tasks)), key=lambda k: (-tasks[k]["runtime_s"], k))
    return tuple(f"t{k}" for k in longest[:GANGS_COUNT])


def generate_day(count: int) -> list[Submission]:
    """Generate `count` random submissions, sorted by time."""
    rng, trace = random.Random(42), jobs()
    timestamps = sorted(rng.choice(trace).at_s % DAY_S * MS for _ in range(count))
    variants = [
        (shape, [rng.choice(trace) for _ in longest_tasks(shape)])
        for shape in range(len(executions()))
        for _ in range(VARIANTS_COUNT)
    ]
    workflows = []
    for at_ms in timestamps:
        shape, gangs = rng.choice(variants)
        workflows.append(Submission(at_ms, shape, dict(zip(longest_tasks(shape), gangs, strict=True)), gangs[0].tenant))
    return workflows


@cache
def declared_s(duration_s: int) -> int:
    return next(limit for limit in DECLARED_S if limit >= min(duration_s, MAX_DURATION_S))


@cache
def cpu_tasks(shape: int) -> dict[str, Task]:
    """Build the tasks of a WfInstances graph as single-core tasks."""
    return {
        f"t{k}": Task(
            f"t{k}",
            "command",
            argv=("true",),
            resources=Resources(cpu_millis=1_000),
            needs=tuple(Need(f"t{parent}") for parent in task["parents"]),
        )
        for k, task in enumerate(executions()[shape]["tasks"])
    }


@cache
def document(shape: int, gangs: tuple[tuple[str, int, int], ...]) -> Spec:
    """Build a workflow from a WfInstances graph. Each entry in `gangs` is (task name, GPUs, timeout in seconds)."""
    tasks = dict(cpu_tasks(shape))
    for name, gpus, limit_s in gangs:
        if gpus == 1:
            topology = "any"
        elif gpus <= GPUS:
            topology = "same-node"
        else:
            topology = "compact"
        tasks[name] = Task(
            name,
            "command",
            argv=("train",),
            needs=tasks[name].needs,
            resources=Resources(gpu_count=1),
            gang=Gang(gpus, topology=topology),
            timeouts=Timeouts(run_ms=limit_s * MS),
        )
    name = f"w{shape}_" + "_".join(f"{gpus}x{limit_s}" for _, gpus, limit_s in gangs)
    return Spec(name, tuple(tasks.values()))


def submit_commands(day: list[Submission]) -> Iterator[tuple[int, Submit, Submission]]:
    for submission in day:
        gangs = tuple((name, job.gpus, declared_s(job.duration_s)) for name, job in submission.gangs.items())
        spec = document(submission.shape, gangs)
        yield submission.at_ms, Submit(spec=spec, spec_digest=spec.name, project=submission.tenant), submission


@cache
def runtimes_ms(shape: int) -> list[int]:
    return [max(1, round(task["runtime_s"])) * MS for task in executions()[shape]["tasks"]]


@cache
def behaviors(shape: int) -> dict[str, Behaviour]:
    """Return the simulated behavior of each CPU-only task, keyed by task name."""
    return {f"t{k}": Behaviour(duration_ms=duration_ms) for k, duration_ms in enumerate(runtimes_ms(shape))}


def behave(launch: ef.Launch, submission: Submission) -> Behaviour:
    name = launch.attempt.task
    job = submission.gangs.get(name)
    if job is None:
        return behaviors(submission.shape)[name]
    return Behaviour(duration_ms=min(job.duration_s, MAX_DURATION_S) * MS)


def tenant_commands(nodes_count: int) -> Iterator[SetTenant | SetQuota]:
    """Yield commands that set the Philly tenants' weights and quotas, scaled to `nodes_count` nodes."""
    partitions = reference()["private"]
    total = sum(partition["nodes"] for partition in partitions.values())
    for tenant, partition in partitions.items():
        yield SetTenant(tenant=tenant, weight_millis=partition["nodes"] * MS)
        nominal = partition["nodes"] * nodes_count * GPUS * 1_000 // total
        yield SetQuota(tenant=tenant, changes={"gpus": {"nominal": nominal}})


class Stats:
    """The statistics of a simulation run: GPU time, queue waits and workflow completion times."""

    def __init__(self, world: World) -> None:
        self.gpu_ms = 0  # GPU time allocated during the first 24 hours.
        self.waits: list[tuple[int, str, int]] = []  # (GPUs, tenant, queue wait in ms) for each gang.
        self.flow_ms = 0  # Sum of all workflow completion times.
        self.ended_count = self.task_count = self.preempted_count = 0
        self.cpu_wait_ms = self.cpu_count = 0
        self._world = world
        self._ready: dict[AttemptId, int] = {}  # The time at which each retry entered the queue.
        self._accepted: dict[int, int] = {}
        self._held: dict[AttemptId, tuple[int, int]] = {}  # (GPUs, admission time) for each running gang.
        for kind, hook in (
            (ev.ItemAdmitted, self._on_admitted),
            (ev.AttemptEnded, self._on_attempt_ended),
            (ev.ItemReady, self._on_requeued),
            (ev.WorkflowEnded, self._on_workflow_ended),
            (ev.WorkflowAccepted, self._on_accepted),
        ):
            world.on(kind, hook)

    def _on_requeued(self, at_ms: int, event: ev.ItemReady) -> None:
        attempt = event.attempt
        self._ready[replace(attempt, attempt=attempt.attempt + 1)] = at_ms

    def _on_admitted(self, at_ms: int, event: ev.ItemAdmitted) -> None:
        attempt = event.attempt
        live = self._world.state.workflows[attempt.workflow]
        if attempt.attempt == 1:
            waited_ms = at_ms - live.tasks[attempt.task].row.opened_at_ms
        else:
            waited_ms = at_ms - self._ready.pop(attempt)
        if event.places[0].gpus:
            gpus = len(event.places)
            self.waits.append((gpus, live.row.project, waited_ms))
            self._held[attempt] = gpus, at_ms
        else:
            self.cpu_count += 1
            self.cpu_wait_ms += waited_ms

    def _on_attempt_ended(self, at_ms: int, event: ev.AttemptEnded) -> None:
        if event.outcome == "succeeded":
            self.task_count += 1
        else:
            self.preempted_count += 1
        held = self._held.pop(event.attempt, None)
        if held is not None:
            self.gpu_ms += held[0] * max(0, min(at_ms, DAY_S * MS) - held[1])

    def _on_workflow_ended(self, at_ms: int, event: ev.WorkflowEnded) -> None:
        self.ended_count += event.state == "succeeded"
        self.flow_ms += at_ms - self._accepted.pop(event.workflow)

    def _on_accepted(self, at_ms: int, event: ev.WorkflowAccepted) -> None:
        self._accepted[event.workflow] = at_ms


def simulate(
    policy: Policy, day: list[Submission], nodes_count: int, heap: Heap
) -> tuple[Stats, float, list[str], World]:
    """Simulate the day and return (statistics, CPU seconds excluding checks, invariant violations, world)."""
    world = World(State(UNBOUNDED, policy), behave)
    stats = Stats(world)
    inventory = (Node(f"n{k:04}", gpu_type="GPU", gpu_count=GPUS, cpu_millis=CORES * 1_000) for k in range(nodes_count))
    world.send(InventoryReported(tuple(inventory)), *tenant_commands(nodes_count))
    world.feed(submit_commands(day))
    took_s, violations = 0.0, list[str]()
    until_ms = [k * DAY_S * MS // CHECKS_COUNT for k in range(1, CHECKS_COUNT + 1)]
    for deadline_ms in (*until_ms, None):
        start_s = time.process_time()
        while world.run(deadline_ms, STEPS_COUNT):
            heap.follow()
        took_s += time.process_time() - start_s
        violations += check(world.state)
    return stats, took_s, violations, world


def quantile_s(waits: list[int], quantile: float) -> float:
    return sorted(waits)[min(len(waits) - 1, int(quantile * len(waits)))] / MS if waits else 0.0


def rows(name: str, policy: Policy, day: list[Submission], nodes_count: int, heap: Heap) -> Iterator[Row]:
    stats, took_s, violations, world = simulate(policy, day, nodes_count, heap)
    if nodes_count == NODES_COUNT:
        yield at_most(
            f"day {name}: simulation time",
            took_s,
            TARGET_S,
            note=f"{stats.task_count:,} tasks, {world.step_count:,} steps",
        )
    else:
        yield info_row(f"day {name}: simulation time", f"{took_s:.0f} s", f"{stats.task_count:,} tasks")
    lost = len(day) - stats.ended_count + world.refused_count
    yield expect_zero(
        f"day {name}: lost workflows or invariant violations (sampled)",
        lost + len(violations),
        "; ".join(violations[:2]),
    )
    yield info_row(
        f"day {name}: GPU utilization during the day", f"{stats.gpu_ms / (nodes_count * GPUS * DAY_S * MS):.1%}"
    )
    yield info_row(f"day {name}: mean workflow completion time", f"{stats.flow_ms / MS / len(day):,.0f} s")
    for label, low, high in (("1", 1, 1), ("2-8", 2, 8), ("more than 8", 9, 1 << 30)):
        waits = [wait for gpus, _, wait in stats.waits if low <= gpus <= high]
        mean_s, tail_s = sum(waits) / MS / max(1, len(waits)), quantile_s(waits, 0.99)
        yield info_row(
            f"day {name}: mean wait, gangs with {label} GPUs",
            f"{mean_s:,.0f} s",
            f"p99 {tail_s:,.0f} s, {len(waits):,} gangs",
        )
    by_tenant: dict[str, list[int]] = {}
    for _, tenant, wait in stats.waits:
        by_tenant.setdefault(tenant, []).append(wait)
    worst_s, worst = max((sum(waits) / MS / len(waits), tenant) for tenant, waits in by_tenant.items())
    yield info_row(f"day {name}: mean wait, worst-served tenant", f"{worst_s:,.0f} s", worst)
    cpu = f"{stats.cpu_wait_ms / MS / max(1, stats.cpu_count):,.1f} s"
    yield info_row(f"day {name}: mean wait, CPU-only tasks", cpu, f"{stats.preempted_count:,} gangs preempted")
    memory = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    yield info_row(
        f"day {name}: makespan", f"{world.now_ms / MS / 3600:,.1f} h", f"{memory:,.0f} MB peak memory so far"
    )


def main(*args: str) -> None:
    if message := WFINSTANCES.explain_missing() or PHILLY.explain_missing():
        print(message)
        return
    divisor = int(args[0]) if args else 1
    day = generate_day(WORKFLOWS_COUNT // divisor)
    names = list(POLICIES)
    with Heap() as heap:  # as `ffd simulate` does
        for name in [names[int(number) - 1] for number in args[1:]] or names:
            show(rows(name, POLICIES[name], day, NODES_COUNT // divisor, heap))
