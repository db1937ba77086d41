"""Measure how long the verdict on a hang takes for 512 simulated replicas with 8 ranks each.

The stacks go through the daemon's real capture, from replicas that take a second to answer. The summaries of the flight
recorder's dumps go through the core, each in a step of its own, without a database.
"""

import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import AsyncMock, Mock

import anyio
import msgspec

from bench.table import show
from ffd.core.effects import Stop
from ffd.core.events import AttemptEnded
from ffd.core.model import AttemptId, Hang
from ffd.core.reports import DumpsRead, ReplicaExited
from ffd.core.row_parts.rank_states import RankState, ReplicaDumps
from ffd.daemon.clock import SystemClock
from ffd.daemon.execution.idle_stacks import IdleStacks
from ffd.plugins.replica_access import Output
from ffd.protocol.stack_shapes import StackFrame, StackGroup, StackMember
from ffd.testing.builders import attempt, gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

REPLICAS_COUNT = 512
RANKS_COUNT = 8  # per replica
HUNG_REPLICA = 500
ANSWER_S = 1.0
ATTEMPT = attempt("train")


def ranks_of(replica: int) -> range:
    return range(replica * RANKS_COUNT, (replica + 1) * RANKS_COUNT)


class Probe:
    """The process that reads one replica's stacks."""

    write = close_input = AsyncMock()

    def __init__(self, replica: int) -> None:
        self._replica = replica

    async def read(self) -> Output:
        function = "load" if self._replica == HUNG_REPLICA else "step"
        frames = (StackFrame(file="train.py", line=26, function=function),) * 40
        members = tuple(StackMember(rank=rank, pid=1) for rank in ranks_of(self._replica))
        return Output(msgspec.json.encode([StackGroup(kind="main", frames=frames, members=members)]), exit_code=0)


async def from_stacks(cluster: Cluster, hung_answer_s: float) -> Hang:
    @asynccontextmanager
    async def run_probe(attempt: AttemptId, replica: int, command: Any) -> AsyncIterator[Probe]:
        await anyio.sleep(hung_answer_s if replica == HUNG_REPLICA else ANSWER_S)
        yield Probe(replica)

    report = AsyncMock()
    runtime = Mock(exec=run_probe, add_log_note=AsyncMock())
    async with anyio.create_task_group() as tasks:
        stacks = IdleStacks(
            Mock(clock=SystemClock()), runtime, cluster.state, lambda _: tasks.cancel_scope.cancel(), report
        )
        tasks.start_soon(stacks.run)
        stacks.perform(Stop(ATTEMPT, REPLICAS_COUNT, 0, "timeout", is_idle=True))
    verdict: Hang = report.call_args.args[0][0].verdict
    return verdict


def from_dumps(cluster: Cluster) -> Hang:
    for replica in range(REPLICAS_COUNT):
        state = RankState("waiting", "0", 7219, "all_reduce", "train.py:26 in step")
        if replica == HUNG_REPLICA:
            state = RankState("idle", "0", 7218, "all_reduce")
        dumps = ReplicaDumps(REPLICAS_COUNT * RANKS_COUNT, ((state, tuple(ranks_of(replica))),))
        cluster.send(DumpsRead(ATTEMPT, replica, dumps))
    tail = "RuntimeError: Watchdog caught collective operation timeout"
    cluster.send(*(ReplicaExited(ATTEMPT, replica, exit_code=1, tail=tail) for replica in range(REPLICAS_COUNT)))
    verdict: Hang = cluster.of(AttemptEnded)[0].cause.hang
    return verdict


def main() -> None:
    cluster = Cluster(
        nodes(REPLICAS_COUNT, gpu_count=RANKS_COUNT), {"train": Behaviour(run_ms=1 << 40)}, is_checked=False
    )
    cluster.send(submit(spec(task("train", replicas=REPLICAS_COUNT, resources=gpus(RANKS_COUNT)))))
    rows = [("baseline: one replica's answer", f"{ANSWER_S:.1f} s", "")]
    cases: dict[str, Callable[[], Hang]] = {
        "from stacks": lambda: anyio.run(from_stacks, cluster, ANSWER_S),
        "from stacks, if the hung replica never answers": lambda: anyio.run(from_stacks, cluster, 3_600),
        "from dumps": lambda: from_dumps(cluster),
    }
    for name, judge in cases.items():
        start_s = time.perf_counter()
        hang = judge()
        assert hang.replica == HUNG_REPLICA, hang
        rows.append((name, f"{time.perf_counter() - start_s:.1f} s", f"{len(hang.text)} characters"))
    show(rows)
