"""Measure how much of the time a large training gang runs on a busy cluster whose nodes fail.

The real core runs on a virtual clock, so the results are the same on every machine. The gang starts on the empty
cluster and never finishes. Another project always has one-node jobs pending. Nodes fail at random, at the rate that
gives the gang a mean time to failure of 7.9 hours, and are repaired after 4 hours. Each row is also run without
recovery holds (`recovery_ms = 0`), with the same failures, as the baseline.

Rows 15 to 30 measure the training that is kept under published mixes of incidents, and rows 31 and 32 the cost of one
storage outage (see `effective_time`).

`goodput 3` simulates 3 days instead of 14, and `goodput 14 2 5` runs only rows 2 and 5.

The other jobs' durations are lognormal, with a median of 3 hours and a limit of 24. Utilization is the allocated share
of the GPUs on working nodes. A gang that does not preempt loses the time until another job ends. With one-GPU jobs, all
eight on a node must end. A gang that fills its rack usually has to wait for the repair.
"""

import math
from heapq import heappop, heappush
from itertools import product
from random import Random
from statistics import fmean
from typing import NamedTuple

from msgspec.structs import replace

from bench import effective_time
from bench.table import show, verdict
from ffd.core import events as ev
from ffd.core.commands import SetQuota
from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Node
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported, ReplicaExited
from ffd.core.spec import Checkpoint, Gang, Retry
from ffd.core.state.apply import State
from ffd.plugins.support.simulated_task import Behaviour
from ffd.simulate.engine import UNBOUNDED, World
from ffd.testing.builders import gpus, spec, submit, task

HOUR_MS = 3_600_000
NODE_GPUS = 8
GANG_MTTF_MS = 7.9 * HOUR_MS
REPAIR_MS = 4 * HOUR_MS
GPU_ERROR_MS = 120_000  # how long a new attempt survives on a node with a broken GPU
STOP_MS = 5_000  # how long any attempt takes to stop
MAX_PREEMPTED_NODES = 1.5  # the target per restart


class Case(NamedTuple):
    name: str
    target: float  # percent of the time that the gang runs; 0 if there is no target
    node_count: int = 40
    gang_nodes: int = 32  # split evenly between the gangs
    seed_count: int = 2
    gang_count: int = 1
    rack_nodes: int = 0  # if set, the gang requires one rack of this size
    job_gpus: int = NODE_GPUS
    fault: str = "node-lost"  # or "gpu-error", which leaves the node in service, or "error", which is a crash
    has_priority: bool = False  # the jobs are in the gang's project, with a lower priority
    job_quota_nodes: int = 0  # if set, the jobs have this nominal quota and the gang has one of its own size
    recovery_preemption: str = "off"


CASES = (
    Case("default settings", 90, seed_count=6),
    Case("default settings", 97, 160, 128),
    Case("higher priority", 99.8, has_priority=True),
    Case("higher priority", 99.8, 160, 128, has_priority=True),
    Case("quotas with slack", 99.8, job_quota_nodes=4),
    Case("quotas without slack", 90, job_quota_nodes=8, seed_count=6),
    Case("the same, recovery_preemption=quota", 99.8, job_quota_nodes=8, recovery_preemption="quota"),
    Case("two gangs", 90, gang_count=2),
    Case("GPU errors", 85, fault="gpu-error"),
    Case("crashes", 99.8, fault="error"),
    Case("one-GPU jobs", 55, job_gpus=1),
    Case("the same, recovery_preemption=all", 99.8, job_gpus=1, recovery_preemption="all"),
    Case("one rack of 20", 80, 40, 16, rack_nodes=20),
    Case("one rack of 16", 0, 48, 16, rack_nodes=16),
)


class Result(NamedTuple):
    running: float  # percent of the time that the gang runs
    utilization: float  # percent of the GPU time of working nodes
    preempted_nodes: float  # nodes' worth of jobs preempted per restart of the gang


class Simulation:
    def __init__(self, case: Case, seed: int, policy: Policy) -> None:
        self.case = case
        self.failure_rng, self.job_rng = Random(seed), Random(-seed)
        rack_nodes = case.rack_nodes or case.node_count
        self.nodes = [
            Node(f"n{k:03}", "H100", NODE_GPUS, labels={"rack": f"r{k // rack_nodes}"}) for k in range(case.node_count)
        ]
        self.broken: set[str] = set()
        self.working: dict[AttemptId, tuple[int, int]] = {}  # the start time and GPUs of each attempt that does work
        self.gang_gpu_ms = self.used_gpu_ms = self.restart_count = self.preempted_gpus = 0
        self.job = spec(task("job", resources=gpus(case.job_gpus)), name="job")
        self.world = World(State(replace(UNBOUNDED, stop_grace_ms=STOP_MS), policy), self.behave)
        self.world.on(ev.ItemAdmitted, self.admitted)
        self.world.on(ev.AttemptStopping, self.stopped)
        self.world.on(ev.AttemptEnded, self.stopped)

    def behave(self, launch: Launch, duration_ms: int | None) -> Behaviour:
        return Behaviour(duration_ms or 1 << 50, ignores_term=True)

    def submit_job(self) -> None:
        """Submit a job whose duration is lognormal, with a median of 3 hours and a limit of 24."""
        duration_ms = round(min(24, self.job_rng.lognormvariate(math.log(3), 1)) * HOUR_MS)
        command = submit(self.job, project="llm" if self.case.has_priority else "others")
        self.world.feed([(self.world.now_ms, command, duration_ms)])

    def admitted(self, at_ms: int, event: ev.ItemAdmitted) -> None:
        attempt = event.attempt
        self.working[attempt] = at_ms, sum(len(place.gpus) for place in event.places)
        self.restart_count += attempt.task == "train" and attempt.attempt > 1
        if attempt.task == "job" and attempt.attempt == 1:
            self.submit_job()
        for rank, place in enumerate(event.places):
            if place.node in self.broken:
                self.world.feed([(at_ms + GPU_ERROR_MS, ReplicaExited(attempt, rank, 1, kind="gpu-error"), None)])

    def stopped(self, at_ms: int, event: ev.AttemptStopping | ev.AttemptEnded) -> None:
        gpu_count = self.count_work(event.attempt, at_ms)
        if event.cause is not None and event.cause.kind == "preempted":
            self.preempted_gpus += gpu_count

    def count_work(self, attempt: AttemptId, until_ms: int) -> int:
        """Add up the work of an attempt that stops working, and return its GPUs. A second call returns 0."""
        since_ms, gpu_count = self.working.pop(attempt, (until_ms, 0))
        self.used_gpu_ms += (until_ms - since_ms) * gpu_count
        if attempt.task == "train":
            self.gang_gpu_ms += (until_ms - since_ms) * gpu_count
        return gpu_count

    def report_nodes(self) -> None:
        lost = self.broken if self.case.fault == "node-lost" else ()
        self.world.send(InventoryReported(tuple(node for node in self.nodes if node.name not in lost)))

    def fail(self, name: str) -> None:
        self.report_nodes()  # The engine ends the attempts on a lost node.
        for attempt_id, attempt, _ in self.world.state.active_attempts() if self.case.fault != "node-lost" else ():
            for rank, place in enumerate(attempt.places):
                if place.node == name:
                    self.world.send(ReplicaExited(attempt_id, rank, 1, kind=self.case.fault))

    def start(self) -> None:
        case, world = self.case, self.world
        self.report_nodes()
        for tenant, count in (("llm", case.gang_nodes), ("others", case.job_quota_nodes)):
            if case.job_quota_nodes:
                quota = {"nominal": count * NODE_GPUS * 1_000, "borrow_max": None}
                world.send(SetQuota(tenant=tenant, changes={"gpus": quota}))
        gang = Gang(case.gang_nodes // case.gang_count, topology="same-rack" if case.rack_nodes else "any")
        checkpoint, retry = Checkpoint(grace_ms=STOP_MS), Retry(max_count=1_000)
        train = spec(task("train", resources=gpus(NODE_GPUS), gang=gang, checkpoint=checkpoint, retry=retry))
        world.send(*[submit(train, project="llm", priority=900 if case.has_priority else None)] * case.gang_count)
        world.run(0)
        for _ in range(case.node_count * NODE_GPUS // case.job_gpus):
            self.submit_job()

    def run(self, end_ms: int) -> Result:
        case, rng = self.case, self.failure_rng
        self.start()
        failure_rate = case.node_count / case.gang_nodes / GANG_MTTF_MS
        agenda = [(round(rng.expovariate(failure_rate)), "")]  # (time, node to repair), or "" for the next failure
        available_gpu_ms = end_ms * case.node_count * NODE_GPUS
        while agenda[0][0] < end_ms:
            at_ms, name = heappop(agenda)
            self.world.run(at_ms)
            if name:
                self.broken.remove(name)
                self.report_nodes()
                continue
            name = rng.choice([node.name for node in self.nodes if node.name not in self.broken])
            if case.fault != "error":
                self.broken.add(name)
                heappush(agenda, (at_ms + REPAIR_MS, name))
                available_gpu_ms -= min(REPAIR_MS, end_ms - at_ms) * NODE_GPUS
            self.fail(name)
            heappush(agenda, (at_ms + round(rng.expovariate(failure_rate)), ""))
        self.world.run(end_ms)
        for attempt in list(self.working):
            self.count_work(attempt, end_ms)
        return Result(
            100 * self.gang_gpu_ms / (end_ms * case.gang_nodes * NODE_GPUS),
            100 * self.used_gpu_ms / available_gpu_ms,
            self.preempted_gpus / NODE_GPUS / max(self.restart_count, 1),
        )


def measure(case: Case, days: float, policy: Policy) -> Result:
    """Return the mean result over the case's seeds."""
    end_ms = round(days * 24 * HOUR_MS)
    results = [Simulation(case, seed, policy).run(end_ms) for seed in range(1, case.seed_count + 1)]
    return Result(*map(fmean, zip(*results, strict=True)))


def main(days: str = "14", *rows: str) -> None:
    for number, case in enumerate(CASES, 1):
        if rows and str(number) not in rows:
            continue
        held = measure(case, float(days), Policy(recovery_preemption=case.recovery_preemption))
        plain = measure(case, float(days), Policy(recovery_ms=0))
        print(f"{number}. {case.gang_nodes} of {case.node_count} nodes, {case.name}; {case.seed_count} seeds")
        verdicts = (
            verdict(held.running, case.target) if case.target else "no target",
            verdict(round(held.utilization, 1), round(plain.utilization, 1)),
            verdict(held.preempted_nodes, MAX_PREEMPTED_NODES, less=True),
        )
        labels = ("gang runs, %", "utilization, %", "nodes preempted per restart")
        show(
            [
                (f"   {label}", f"{value:.2f}", f"without holds {baseline:6.2f}  {outcome}")
                for label, value, baseline, outcome in zip(labels, held, plain, verdicts, strict=True)
            ]
        )
    models = list(product(effective_time.SETUPS, effective_time.MIXES))
    for number, (setup, mix) in enumerate(models, len(CASES) + 1):
        if not rows or str(number) in rows:
            effective_time.report(number, setup, mix, float(days))
    for number, outage in enumerate(effective_time.OUTAGES, len(CASES) + len(models) + 1):
        if not rows or str(number) in rows:
            effective_time.report_outage(number, outage)
