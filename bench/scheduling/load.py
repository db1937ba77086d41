"""A harness that calls and times `core.step` directly, for the `scale` benchmark.

The cluster has 10,000 nodes with 8 GPUs each, and 1,000 projects in 10 tenants. Gangs use whole nodes. There is no
store or runtime: a launched gang starts in the next step and runs until the benchmark ends it. All measurements are CPU
time, which approximates the elapsed time on a dedicated core.
"""

import random
import time
from collections.abc import Iterable
from typing import Any

from ffd.core import effects as ef
from ffd.core.commands import SetQuota, SetTenant, Submit
from ffd.core.decision import Decision
from ffd.core.model import AttemptId, Node
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported, Poke, ReplicaExited, ReplicaStarted
from ffd.core.spec import Gang, Resources, Spec, Task, Timeouts
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.simulate.engine import UNBOUNDED

GPUS = 8
NODES_COUNT = 10_000
TENANTS_COUNT, PROJECTS_COUNT = 10, 100  # The project count is per tenant.
SECOND = 1_000
DAY = 86_400 * SECOND
SIZES = (2, 4, 8, 16)  # Gang sizes, in nodes.
TASK = "train"


def inventory(count: int) -> tuple[Node, ...]:
    """Build `count` nodes in racks of 16."""
    return tuple(
        Node(f"n{k:05}", gpu_type="H100", gpu_count=GPUS, labels={"rack": f"r{k // 16:04}"}) for k in range(count)
    )


def projects() -> list[str]:
    return [f"tenant{t}/project{p:02}" for t in range(TENANTS_COUNT) for p in range(PROJECTS_COUNT)]


def document(node_count: int, run_ms: int, items_count: int = 1) -> Spec:
    """Build a workflow of `items_count` gangs that each use `node_count` whole nodes."""
    task = Task(
        TASK,
        "command",
        argv=("true",),
        resources=Resources(gpu_count=GPUS),
        gang=Gang(node_count),
        timeouts=Timeouts(run_ms=run_ms),
        foreach=tuple(range(items_count)) if items_count > 1 else None,
    )
    return Spec(f"gang{node_count}_{run_ms}_{items_count}", (task,))


def submit(spec: Spec, project: str) -> Submit:
    return Submit(spec=spec, spec_digest=spec.name, project=project)


class Loop:
    """A scheduling loop with its own state and virtual clock.

    Each project's nominal quota is `shares` times an equal share of the cluster. Projects can borrow and reclaim quota
    only if `shares` is 1.

    Attributes:
        running: The replica count of each running attempt.
    """

    def __init__(self, node_count: int = NODES_COUNT, shares: int = 16, *, has_quotas: bool = True) -> None:
        self.state = State(UNBOUNDED, Policy())
        self.now_ms = 0
        self.running: dict[AttemptId, int] = {}
        self.rng = random.Random(42)
        self.admitted_count = 0
        self._queued_reports: list[Any] = []
        nominal = shares * node_count * GPUS * 1_000 // (TENANTS_COUNT * PROJECTS_COUNT)
        quota: dict[str, int | None] = {"nominal": nominal, "borrow_max": None if shares == 1 else 0}
        commands: list[Any] = []
        for project in projects():
            commands.append(SetTenant(tenant=project))
            if has_quotas:
                commands.append(SetQuota(tenant=project, changes={"gpus": quota}))
        self.step([InventoryReported(inventory(node_count)), *commands])

    def step(self, inputs: Iterable[Any]) -> float:
        """Run one step with the queued reports and `inputs`, and return its CPU time in seconds."""
        batch = [*self._queued_reports, *inputs] or [Poke()]
        self._queued_reports = []
        self.now_ms += 1
        start_s = time.process_time()
        decision = step(self.state, batch, self.now_ms)
        took_s = time.process_time() - start_s
        self._perform(decision)
        return took_s

    def _perform(self, decision: Decision) -> None:
        for effect in decision.effects:
            if isinstance(effect, ef.Launch):
                ranks = len(effect.places)
                self.running[effect.attempt] = ranks
                self.admitted_count += 1
                self._queued_reports += [ReplicaStarted(effect.attempt, rank) for rank in range(ranks)]
            elif isinstance(effect, ef.Stop):
                self._queued_reports += self.finish(effect.attempt)
            elif isinstance(effect, ef.Again):
                self._queued_reports.append(Poke())

    def run_until_idle(self) -> float:
        """Run steps until no reports are queued, and return their total CPU time in seconds."""
        took_s = 0.0
        while self._queued_reports:
            took_s += self.step([])
        return took_s

    def finish(self, attempt: AttemptId) -> list[Any]:
        """Remove a gang from `running` and return the exit reports of its replicas."""
        ranks = self.running.pop(attempt, 0)
        return [ReplicaExited(attempt, rank, 0) for rank in range(ranks)]

    def any_running(self) -> AttemptId:
        """Pick a random running attempt. This takes linear time."""
        return self.rng.choice(list(self.running))

    def fill(self, run_ms: int = DAY, leave_nodes: int = 0) -> None:
        """Submit gangs of random sizes until only `leave_nodes` nodes are free."""
        left, names = len(self.state.nodes) - leave_nodes, projects()
        while left > 0:
            batch: list[Any] = []
            while left > 0 and len(batch) < 200:
                size = min(self.rng.choice(SIZES), left)
                batch.append(submit(document(size, run_ms), self.rng.choice(names)))
                left -= size
            self.step(batch)
            self.run_until_idle()


def quantile_ms(samples: list[float], quantile: float) -> float:
    """Return a quantile in milliseconds, given `samples` in seconds."""
    return 1_000 * sorted(samples)[min(len(samples) - 1, int(quantile * len(samples)))]
