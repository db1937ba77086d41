"""Replay the Philly trace (October 2017; Jeon et al., USENIX ATC '19), with one single-gang workflow per job.

A gang with up to 8 GPUs runs on one node. A larger gang uses the `compact` topology: it fills whole empty nodes and
puts the remainder on the best-fitting other node. With `default_topology`, a job instead sets no topology and has
replicas of up to 8 GPUs. Each job declares its exact duration as `timeout.run`.

The trace is not in the repository. See `bench.convert`.
"""

import csv
import gzip
import json
import time
from collections.abc import Iterator
from functools import cache
from math import gcd
from typing import Any

import msgspec

from bench.data import DATA
from bench.scheduling.reference import GPUS, NODES_COUNT, Job
from ffd.core import effects as ef
from ffd.core import events as ev
from ffd.core.commands import SetQuota, SetTenant, Submit
from ffd.core.model import AttemptId, Node
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported
from ffd.core.spec import Checkpoint, Gang, Resources, Spec, Task, Timeouts
from ffd.core.state.apply import State
from ffd.plugins.support.simulated_task import Behaviour
from ffd.simulate.engine import UNBOUNDED, World

FILE = DATA / "gang" / "philly_2017_10.csv.gz"
REFERENCE = DATA / "gang" / "philly_2017_10_reference.json"
MS = 1_000


@cache
def jobs() -> tuple[Job, ...]:
    """Load the trace's jobs in submission order."""
    with gzip.open(FILE, "rt") as lines:
        return tuple(
            Job(int(row["submit_s"]), int(row["duration_s"]), int(row["gpus"]), row["vc"])
            for row in csv.DictReader(lines)
        )


@cache
def reference() -> Any:
    """Load the reference results and each tenant's guaranteed node count."""
    return json.loads(REFERENCE.read_text())


def nodes(count: int) -> tuple[Node, ...]:
    return tuple(Node(f"n{k:05}", gpu_type="P100", gpu_count=GPUS) for k in range(count))


@cache
def document(gpus: int, duration_s: int, checkpoint: bool, default_topology: bool = False) -> Spec:
    """Build the single-task workflow for a job.

    The name includes the job's size and duration, so that different jobs do not share a duration estimate. After a
    preemption, the task resumes if `checkpoint` is true and starts over otherwise.
    """
    level = "same-node" if gpus <= GPUS else "compact"
    per_replica = 1
    if default_topology:
        level, per_replica = "any", gpus if gpus <= GPUS else gcd(gpus, GPUS)
    name = f"gang{gpus}_{duration_s}"
    task = Task(
        name,
        "command",
        argv=("train",),
        resources=Resources(gpu_count=per_replica),
        gang=Gang(replicas=gpus // per_replica, topology=level if gpus > 1 else "any"),
        timeouts=Timeouts(run_ms=duration_s * MS),
        checkpoint=Checkpoint(grace_ms=0) if checkpoint else None,
    )
    return Spec(name, (task,))


class Replay(msgspec.Struct):
    """The results of replaying a trace."""

    queue_s: list[float]  # Each job's total wait: end time - submission time - duration.
    first_s: list[float]  # Each job's wait until its first start.
    partial_count: int = 0  # Admitted gangs that were incomplete or violated their topology.
    preempted_count: int = 0
    lost_gpu_s: float = 0.0  # GPU time used by attempts that were preempted.
    step_count: int = 0
    took_s: float = 0.0

    def mean_s(self, mask: list[bool] | None = None) -> float:
        waits = [wait for k, wait in enumerate(self.queue_s) if mask is None or mask[k]]
        return sum(waits) / len(waits)


class Recorder:
    """An event listener that records each job's waits and preemptions during a simulation."""

    def __init__(self, trace: tuple[Job, ...], world: World) -> None:
        self._trace = trace
        self._began: dict[AttemptId, tuple[int, float]] = {}  # (job index, start time in seconds)
        self.replay = Replay([-1.0] * len(trace), [-1.0] * len(trace))
        self._job = world.tags  # Maps workflow IDs to job indexes.
        world.on(ev.ItemAdmitted, self._admitted)
        world.on(ev.AttemptEnded, self._ended)

    def _admitted(self, at_ms: int, event: ev.ItemAdmitted) -> None:
        k = self._job[event.attempt.workflow]
        if self.replay.first_s[k] < 0:
            self.replay.first_s[k] = at_ms / MS - self._trace[k].at_s
        self._began[event.attempt] = k, at_ms / MS
        self.replay.partial_count += not is_valid_placement(event, self._trace[k].gpus)

    def _ended(self, at_ms: int, event: ev.AttemptEnded) -> None:
        k, began_s = self._began.pop(event.attempt)
        job = self._trace[k]
        if event.outcome == "succeeded":
            self.replay.queue_s[k] = at_ms / MS - job.at_s - job.duration_s
        else:
            self.replay.preempted_count += 1
            self.replay.lost_gpu_s += (at_ms / MS - began_s) * job.gpus


def is_valid_placement(event: ev.ItemAdmitted, gpus: int) -> bool:
    """Check that a gang received exactly `gpus` distinct GPUs and fills all of its nodes, except at most one."""
    taken = {(place.node, gpu) for place in event.places for gpu in place.gpus}
    by_node: dict[str, int] = {}
    for node, _ in taken:
        by_node[node] = by_node.get(node, 0) + 1
    expected = [GPUS] * (gpus // GPUS) + ([gpus % GPUS] if gpus % GPUS else [])
    return len(taken) == gpus and sorted(by_node.values(), reverse=True) == expected


def replay(
    policy: Policy,
    *,
    trace: tuple[Job, ...] | None = None,
    node_count: int = NODES_COUNT,
    shares: bool = False,
    checkpoint: bool = False,
    check_every_count: int = 5_000,
    default_topology: bool = False,
) -> Replay:
    """Replay a trace with ffd's scheduler.

    If `shares` is true, each tenant's guaranteed nodes determine its weight and nominal quota, with unlimited lending
    and borrowing. Otherwise all jobs belong to one project.

    Raises AssertionError if a job is rejected or does not finish.
    """
    trace = jobs() if trace is None else trace
    world = World(
        State(UNBOUNDED, policy), lambda launch, k: _behavior(launch, trace[k]), check_every_count=check_every_count
    )
    recorder = Recorder(trace, world)
    world.send(InventoryReported(nodes(node_count)), *(tenants() if shares else ()))
    world.feed(_submissions(trace, shares, checkpoint, default_topology))
    start_s = time.process_time()
    world.run()
    result = recorder.replay
    result.took_s, result.step_count = time.process_time() - start_s, world.step_count
    if world.refused_count or min(result.queue_s) < 0:
        raise AssertionError(f"{world.refusals[:3]}, {sum(wait < 0 for wait in result.queue_s)} jobs did not finish")
    return result


def _behavior(launch: ef.Launch, job: Job) -> Behaviour:
    return Behaviour(duration_ms=job.duration_s * MS)


def _submissions(
    trace: tuple[Job, ...], shares: bool, checkpoint: bool, default_topology: bool
) -> Iterator[tuple[int, Submit, int]]:
    for k, job in enumerate(trace):
        spec = document(job.gpus, job.duration_s, checkpoint, default_topology)
        command = Submit(spec=spec, spec_digest=spec.name, project=job.tenant if shares else "default")
        yield job.at_s * MS, command, k


def tenants() -> Iterator[SetTenant | SetQuota]:
    """Yield commands that set each tenant's weight and nominal quota from its guaranteed node count."""
    for tenant, partition in reference()["private"].items():
        yield SetTenant(tenant=tenant, weight_millis=partition["nodes"] * 1_000)
        yield SetQuota(tenant=tenant, changes={"gpus": {"nominal": partition["nodes"] * GPUS * 1_000}})
