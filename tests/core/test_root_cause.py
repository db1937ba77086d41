"""Test that a failed gang gets the same cause, its root cause, in whatever order its reports arrive."""

import itertools
import random
from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core.commands import Cancel
from ffd.core.model import Timer
from ffd.core.reports import LaunchFailed, ReplicaExited, ReplicaStarted, TimerFired
from ffd.display import formatting, refs
from ffd.testing.builders import attempt, from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.why import explain

T = attempt("t")
RESTART = "restart"
SILENT = {"t": Behaviour(start_ms=None, run_ms=10**9, stop_ms=10**9)}  # The tests send all reports themselves.
# Each way in which a rank can fail, and its cause. An earlier row explains the later ones.
FAILURES = [
    (ReplicaExited(T, 0, kind="node-lost"), "node-lost"),
    (ReplicaExited(T, 0, signal=15, kind="preempted"), "preempted"),
    (ReplicaExited(T, 0, exit_code=0, kind="evicted"), "evicted"),
    (ReplicaExited(T, 0, exit_code=1, tail="GPU has fallen off the bus"), "gpu-error"),
    (LaunchFailed(T, 0, "image-pull", "no registry"), "image-pull"),
    (LaunchFailed(T, 0, "launch", "not started"), "launch"),
    (ReplicaExited(T, 0, exit_code=1, kind="input"), "input"),
    (LaunchFailed(T, 0, "error", "no such image"), "error"),
    (ReplicaExited(T, 0, signal=9, kind="oom"), "oom"),
    (ReplicaExited(T, 0, exit_code=1), "error"),
]
LOST, CRASHED = FAILURES[0][0], FAILURES[-1][0]


def run(inputs: Sequence[Any], replicas: int = 2, gang: str = "", fields: str = "") -> Cluster:
    cluster = Cluster(nodes(replicas, gpu_count=8), SILENT)
    task = f"{{run: x, resources: {{gpus: 8}}, gang: {{replicas: {replicas}, {gang}}}, {fields}}}"
    cluster.send(submit(from_yaml(f"tasks: {{t: {task}}}")))
    for message in inputs:
        cluster.now_ms += 60_000
        if message == RESTART:
            cluster.restart()
        else:
            cluster.send(message)
    return cluster


def ending(cluster: Cluster) -> ev.AttemptEnded:
    (ended,) = cluster.of(ev.AttemptEnded)
    return ended


@pytest.mark.ci_cases(10)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_every_order_of_reports_gives_the_root_cause(seed: int) -> None:
    rng = random.Random(seed)
    replicas = rng.choice([2, 3, 3, 4])
    rows = [rng.choice([rng.randrange(len(FAILURES)), len(FAILURES) - 1]) for _ in range(replicas)]
    times = rng.sample(range(1, 100), replicas)
    exits = [replace(FAILURES[row][0], rank=rank, at_ms=times[rank]) for rank, row in enumerate(rows)]
    root = min(range(replicas), key=lambda rank: (rows[rank], times[rank]))
    causes = set()
    for order in itertools.permutations(exits):
        inputs: list[Any] = [*order]
        for extra in (RESTART, rng.choice(exits), *(ReplicaStarted(T, rank) for rank in range(replicas))):
            inputs.insert(rng.randrange(len(inputs)), extra)
        causes.add(replace(ending(run(inputs, replicas)).cause, tail_rank=None))  # Any failed program's log will do.
    (cause,) = causes
    assert (cause.kind, cause.rank) == (FAILURES[rows[root]][1], root)


@pytest.mark.parametrize(("first", "second"), [*itertools.combinations_with_replacement(range(len(FAILURES) - 1), 2)])
def test_reports_without_timestamps_give_the_same_cause_in_both_orders(first: int, second: int) -> None:
    exits = [replace(FAILURES[second][0], rank=0), replace(FAILURES[first][0], rank=1)]
    cause = ending(run(exits)).cause
    assert cause == ending(run(exits[::-1])).cause
    assert cause.kind == FAILURES[first][1]


@pytest.mark.parametrize("kind", ["launch", "image-pull"])
def test_late_ranks_do_not_hide_the_error_of_the_program_in_any_order(kind: Any) -> None:
    error = "ModuleNotFoundError: No module named 'x'"
    ends = [
        ReplicaExited(T, 0, exit_code=1, tail="RuntimeError: Connection closed by peer", at_ms=1),
        ReplicaExited(T, 1, exit_code=1, tail=error, at_ms=2),
        LaunchFailed(T, 2, kind, "late", at_ms=4),
        LaunchFailed(T, 3, kind, "late", at_ms=3),
    ]
    for *first, last in itertools.permutations(ends):
        cluster = run([*first, RESTART, last], replicas=4)
        cause = ending(cluster).cause
        assert (cause.kind, cause.rank, cause.tail_rank, cause.tail) == (kind, 3, 1, error)
        assert cause.message == f"late; rank 1 reported {error}"
        assert [event.infra for event in cluster.of(ev.ItemBackedOff)] == [True]
    assert formatting.log_ref(refs.Target("g.1", "t"), cause) == "g.1/t.1"


def test_why_shows_the_error_and_the_log_of_the_rank_that_ran() -> None:
    ends = [ReplicaExited(T, 0, exit_code=1, tail="KeyError: 'lr'"), LaunchFailed(T, 1, "launch", "late " * 40)]
    cluster = run(ends, replicas=3)
    answer = explain(cluster.state, T.workflow, "t", 0, cluster.now_ms).answer
    assert "rank 1 was late; rank 0: KeyError: 'lr'" in answer.summary
    assert answer.actions[0].endswith("/t:0") and answer.tail == "KeyError: 'lr'"


def test_a_failed_launch_shows_neither_secrets_nor_errors_that_its_stop_caused() -> None:
    late = LaunchFailed(T, 1, "launch", "late", at_ms=2)
    crash = ReplicaExited(T, 0, exit_code=1, tail="KeyError: 'hunter2'", at_ms=3)
    stopped = ending(run([late, crash])).cause
    assert (stopped.message, stopped.tail, stopped.tail_rank) == ("late", "", None)
    hidden = ending(run([crash, late], fields="secrets: {KEY: key}")).cause
    assert (hidden.message, hidden.tail, hidden.tail_rank) == ("late", "", 0)


def test_a_node_that_is_reported_lost_last_is_blamed_and_uses_no_retry_of_the_task() -> None:
    cluster = run([CRASHED, RESTART, replace(LOST, rank=1)])
    assert [event.infra for event in cluster.of(ev.ItemBackedOff)] == [True]
    assert [event.node for event in cluster.of(ev.NodeFailed)] == [cluster.launch_requests[T].places[1].node]


@pytest.mark.parametrize("stopped", [{"signal": 15}, {"signal": 9}, {"exit_code": 0}, {"exit_code": 2}, {}])
def test_a_crash_is_charged_to_the_program_however_the_stopped_ranks_end(stopped: dict[str, int]) -> None:
    cluster = run([ReplicaExited(T, 1, exit_code=3, at_ms=1_000), ReplicaExited(T, 0, at_ms=1_000, **stopped)])
    cause = ending(cluster).cause
    assert (cause.kind, cause.rank, cause.exit_code) == ("error", 1, 3)
    assert cluster.states()[""] == "failed"


@pytest.mark.parametrize("replicas", [1, 2])
def test_a_hang_on_a_lost_node_is_not_a_timeout(replicas: int) -> None:
    starts = [ReplicaStarted(T, rank) for rank in range(replicas)]
    exits = [LOST, ReplicaExited(T, 1, signal=15)][:replicas]
    cluster = run([*starts, TimerFired(Timer("idle", T)), *exits], replicas, fields="timeout: {idle: 1s}")
    assert cluster.of(ev.AttemptStopping)[0].cause.kind == "timeout"
    assert ending(cluster).cause.kind == "node-lost"


@pytest.mark.parametrize(("worker", "outcome"), [(LOST, "failed"), (CRASHED, "succeeded")])
def test_a_leader_that_exits_with_0_does_not_hide_a_lost_worker(worker: ReplicaExited, outcome: str) -> None:
    cluster = run([ReplicaExited(T, 0, exit_code=0), replace(worker, rank=1)], gang="success: leader")
    assert ending(cluster).outcome == outcome


def test_a_cancellation_is_final() -> None:
    assert ending(run([Cancel(workflow=1), LOST, replace(LOST, rank=1)])).outcome == "cancelled"
