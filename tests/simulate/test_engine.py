"""Test the simulation engine: ordering of simultaneous events, determinism, effects and resuming from a snapshot."""

import hashlib
import subprocess
import sys
from pathlib import Path
from typing import get_args

import msgspec
import pytest
from support.simulate.worlds import EventLog, S, job, world_of

from ffd.core import effects as ef
from ffd.core import events as ev
from ffd.core.commands import Cancel
from ffd.core.invariants import InvariantViolation
from ffd.core.limits import Limits
from ffd.core.reports import InventoryReported, Recovered
from ffd.core.spec import Checkpoint, Timeouts
from ffd.core.state.apply import State
from ffd.plugins.support.simulated_task import Behaviour
from ffd.simulate.engine import UNBOUNDED, World
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour as Runs
from ffd.testing.cluster import Cluster

ROOT = Path(__file__).parents[2]


def test_simultaneous_exits_precede_submits_and_scheduling_runs_last() -> None:
    world, log = world_of(gpu_count=1)
    world.feed([(0, submit(job()), 10 * S), (10 * S, submit(job()), 10 * S)])
    world.run(until_ms=10 * S)
    kinds = [type(event).__name__ for at_ms, event in log.entries if at_ms == 10 * S]
    order = [kinds.index(kind) for kind in ("AttemptEnded", "WorkflowEnded", "WorkflowAccepted", "ItemAdmitted")]
    assert order == sorted(order)
    assert log.starts() == [(0, 1), (10 * S, 2)]


def test_submit_at_the_moment_capacity_is_freed_does_not_jump_the_queue() -> None:
    world, log = world_of(gpu_count=1)
    world.feed((at_ms, submit(job()), 10 * S) for at_ms in (0, 5 * S, 10 * S))
    assert world.run() is False
    assert log.starts() == [(0, 1), (10 * S, 2), (20 * S, 3)]
    assert log.ends() == [(10 * S, 1, "succeeded"), (20 * S, 2, "succeeded"), (30 * S, 3, "succeeded")]
    assert world.now_ms == 30 * S and not world.tags


def test_feeds_are_merged_and_changes_come_before_submits() -> None:
    world, log = world_of(gpu_count=1)
    world.feed([(5 * S, submit(job()), S), (5 * S, submit(job(2)), S)])
    larger_inventory = InventoryReported(nodes(1, gpu_count=2, gpu_type="H100"))
    world.feed([(5 * S, larger_inventory, None)])
    world.run()
    kinds = [type(event).__name__ for at_ms, event in log.entries if at_ms == 5 * S]
    assert kinds.index("NodesChanged") < kinds.index("WorkflowAccepted")
    assert log.starts() == [(5 * S, 1), (6 * S, 2)]


def test_tasks_that_take_no_time_do_not_move_the_clock() -> None:
    world, log = world_of()
    world.feed([(7, submit(spec(task("a"), task("b", "a"), task("c", "b"))), {"a": 0, "b": 0, "c": 0})])
    world.run()
    assert log.ends() == [(7, 1, "succeeded")]


def test_failing_gang_ends_as_a_unit_and_is_retried() -> None:
    world, log = world_of(count=2)
    world.behave = lambda request, tag: Behaviour(duration_ms=S, exit_code=3 if request.attempt.attempt == 1 else 0)
    world.feed([(0, submit(job(8, replicas=2, retries=1)), None)])
    world.run()
    ended = [(event.outcome, event.cause and event.cause.exit_code) for _, event in log.of(ev.AttemptEnded)]
    assert ended == [("failed", 3), ("succeeded", None)]
    assert log.ends()[0][2] == "succeeded"


def test_cancel_stops_the_gang_immediately_and_clears_its_timers() -> None:
    world, log = world_of(count=2)
    slow = job(8, replicas=2, timeouts=Timeouts(run_ms=3_600 * S))
    world.feed([(0, submit(slow), 100 * S), (30 * S, Cancel(workflow=1), None)])
    world.run()
    assert log.ends() == [(30 * S, 1, "cancelled")]
    assert world.now_ms == 30 * S  # no timer remains to advance the clock


def test_checkpointed_work_is_not_repeated() -> None:
    world, log = world_of()
    workflow = job(timeouts=Timeouts(run_ms=60 * S), retries=1, checkpoint=Checkpoint(grace_ms=5 * S))
    world.feed([(0, submit(workflow), 100 * S)])
    world.run()
    (started_ms, _), (retried_ms, _) = log.starts()
    (stopped_ms, _), (ended_ms, ended) = log.of(ev.AttemptEnded)
    assert stopped_ms - started_ms == 65 * S  # checkpointing takes the entire grace period
    assert (ended_ms - retried_ms, ended.outcome) == (40 * S, "succeeded")


def test_task_that_ignores_sigterm_runs_until_the_grace_period_ends() -> None:
    world, log = world_of(limits=msgspec.structs.replace(UNBOUNDED, stop_grace_ms=7 * S))
    world.behave = lambda request, tag: Behaviour(duration_ms=100 * S, ignores_term=True)
    world.feed([(0, submit(job()), None), (10 * S, Cancel(workflow=1), None)])
    world.run()
    assert log.ends() == [(17 * S, 1, "cancelled")]


def test_node_loss_fails_the_whole_gang() -> None:
    world, log = world_of(count=3)
    world.feed([(0, submit(job(8, replicas=2)), 100 * S)])
    lost = InventoryReported(tuple(node for node in nodes(3, gpu_count=8, gpu_type="H100") if node.name != "n1"))
    world.feed([(40 * S, lost, None)])
    world.run()
    (at_ms, first), (_, second) = log.of(ev.AttemptEnded)
    assert (at_ms, first.cause.kind) == (40 * S, "node-lost")
    assert second.outcome == "succeeded"
    placements = [[place.node for place in event.places] for _, event in log.of(ev.ItemAdmitted)]
    assert "n1" in placements[0] and placements[1] == ["n2", "n3"]


def test_launch_error_fails_the_workflow() -> None:
    world, log = world_of()
    world.behave = lambda request, tag: Behaviour(launch_fault="no such duration")
    world.feed([(0, submit(job()), None)])
    world.run()
    assert log.ends() == [(0, 1, "failed")]


def test_all_rejections_are_counted_and_the_first_20_are_kept() -> None:
    world, _ = world_of(limits=Limits(live_workflows_count=1))
    world.feed((0, submit(job()), S) for _ in range(30))
    world.run()
    assert world.refused_count == 29
    at_ms, first = world.refusals[0]
    assert (at_ms, first.field) == (0, "limits.live_workflows_count")
    assert len(world.refusals) == 20


def test_running_in_increments_produces_the_same_events() -> None:
    continuous, continuous_log = world_of(gpu_count=2)
    incremental, incremental_log = world_of(gpu_count=2)
    for world in (continuous, incremental):
        world.feed((k * S, submit(job()), 3 * S) for k in range(20))
    assert continuous.run() is False
    rounds = 1
    while incremental.run(steps_count=3):
        rounds += 1
    assert rounds > 5
    assert incremental_log.entries == continuous_log.entries


def test_invariant_violation_is_raised() -> None:
    world, _ = world_of()
    world.feed([(0, submit(job()), 10 * S), (5 * S, submit(job()), 10 * S)])
    world.run(until_ms=S)
    world.state.allocations._by_attempt.clear()
    with pytest.raises(InvariantViolation, match="S7 the allocation index"):
        world.run()


def test_every_effect_has_a_handler() -> None:
    world, _ = world_of()
    assert set(world._effect_handlers) == set(get_args(ef.AnyEffect))


# ------------------------------------------------------------------------------------------ snapshots and determinism


def test_simulation_resumes_from_a_snapshot() -> None:
    """Running tasks continue for their remaining duration, and pending tasks stay queued."""
    first = Cluster(nodes(1, gpu_count=1, gpu_type="H100"), lambda attempt, rank: Runs(start_ms=0, run_ms=10 * S))
    for _ in range(3):
        first.send(submit(job()))
    first.run(14 * S)
    state = State.load(first.ledger.loadable(), UNBOUNDED)
    world = World(state, lambda request, tag: Behaviour(duration_ms=10 * S), now_ms=14 * S, check_every_count=1)
    world.send(Recovered(tuple((attempt, 0) for attempt, _, _ in state.active_attempts())))
    log, count = EventLog(world), len(first.event_log)
    first.run()
    world.run()
    assert log.entries == first.event_log[count:]
    assert log.ends() == [(20 * S, 2, "succeeded"), (30 * S, 3, "succeeded")]


SCRIPT = """
from simulate.test_engine import digest
print(digest())
"""


def digest() -> str:
    """Hash all events of a simulation that includes gangs, failures, node loss and a cancellation."""
    world, log = world_of(count=4)
    world.behave = lambda request, tag: Behaviour(duration_ms=tag, exit_code=request.attempt.workflow % 7 == 0)
    sizes = [1, 3, 2, 5, 8, 1, 4]
    world.feed(
        (k * S, submit(job(sizes[k % 7], replicas=1 + k % 3, retries=1)), (1 + k * 37 % 29) * S) for k in range(60)
    )
    inventory = nodes(4, gpu_count=8, gpu_type="H100")
    world.feed([(20 * S, InventoryReported(inventory[:2]), None), (40 * S, InventoryReported(inventory), None)])
    world.feed([(25 * S, Cancel(workflow=9), None)])
    world.run()
    assert len(log.ends()) == 60
    return hashlib.sha256(repr(log.entries).encode()).hexdigest()


@pytest.mark.full
def test_events_do_not_depend_on_the_hash_seed() -> None:
    digests = {
        subprocess.run(
            [sys.executable, "-c", SCRIPT], cwd=ROOT, capture_output=True, text=True, check=True, timeout=60,
            env={"PYTHONPATH": f"{ROOT}:{ROOT}/tests", "PYTHONHASHSEED": seed},
        ).stdout.strip()
        for seed in ("0", "1", "77")
    }  # fmt: skip
    assert digests == {digest()}


def test_the_work_of_a_task_that_starts_at_time_0_counts() -> None:
    world, log = world_of(8, 2)
    job = spec(task("t", resources=gpus(8)))
    world.feed(
        [(0, submit(job), 1_000 * S), (500 * S, submit(job), 1_000 * S), (600 * S, submit(job, priority=900), S)]
    )
    world.run()
    assert [event.attempt.workflow for _, event in log.of(ev.AttemptStopping)] == [2]
