"""Tests for the split of a task's time into running, starting, waiting and lost."""

from collections import Counter
from random import Random

import msgspec
import pytest
from support.effort import seeds

from ffd.core import events as ev
from ffd.core.commands import Cancel, Drain, Resume, Retry, Suspend, Uncordon
from ffd.core.limits import Limits
from ffd.core.model import Item
from ffd.core.pages import TimePage
from ffd.core.reports import InventoryReported
from ffd.core.spec import Checkpoint, Timeouts
from ffd.core.spec import Retry as RetryPolicy
from ffd.core.state.apply import State
from ffd.display.time_split import time_facts
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.usage import grouped, usage_report, with_gpu_hours
from ffd.views.workflows import item_pages, task_pages, workflow_page

MINUTE = 60_000
HOUR = 60 * MINUTE
NOON = 20_000 * 24 * HOUR + 12 * HOUR
SAVED = {"step": 1}


def stored_state(world, workflow=1):
    return State.load(world.ledger.rows_of(workflow), world.limits)


def time_of(world):
    return task_pages(stored_state(world), 1, now_ms=world.now_ms)[0].time


def lasting(minutes, **fields):
    return Behaviour(**{"start_ms": 5 * MINUTE, "stop_ms": MINUTE, "run_ms": minutes * MINUTE, **fields})


def minutes(time):
    return tuple(part / MINUTE for part in (time.running_ms, time.starting_ms, time.lost_ms, time.unconfirmed_ms))


@pytest.mark.parametrize(
    ("checkpoint", "behavior", "expected"),
    [
        (None, lasting(60), (60, 5, 0, 0)),
        (None, lasting(60, exit_code=1), (0, 5, 60, 0)),
        (None, lasting(60, exit_code=1, checkpoint=SAVED), (30, 5, 30, 0)),
        (Checkpoint(), lasting(60, exit_code=1, checkpoint=SAVED), (30, 5, 30, 0)),
        (Checkpoint("out"), lasting(60, exit_code=1), (60, 5, 0, 60)),
        (Checkpoint("out"), lasting(9, exit_code=1), (0, 5, 9, 0)),
    ],
)
def test_one_attempt(checkpoint, behavior, expected):
    world = Cluster(nodes(1), {"t": behavior}, now_ms=NOON)
    world.send(submit(spec(task("t", checkpoint=checkpoint))))
    world.run()
    assert minutes(time_of(world)) == expected
    assert time_of(world).failures == ({"error": 1} if behavior.exit_code else {})


@pytest.mark.parametrize(
    ("checkpoint", "saved", "command", "expected"),
    [
        (None, None, Drain(nodes=("n1",)), (0, 5, 41, 0)),
        (Checkpoint(grace_ms=HOUR), None, Drain(nodes=("n1",)), (40, 5, 1, 40)),
        (Checkpoint(grace_ms=HOUR), SAVED, Drain(nodes=("n1",)), (30, 5, 11, 0)),
        (None, None, Cancel(workflow=1), (41, 5, 0, 0)),
    ],
)
def test_stopped_attempt(checkpoint, saved, command, expected):
    world = Cluster(nodes(1), {"t": lasting(60, checkpoint=saved)}, now_ms=NOON, limits=Limits(stop_grace_ms=HOUR))
    world.send(submit(spec(task("t", checkpoint=checkpoint))))
    world.run(45 * MINUTE)
    world.send(command)
    world.run(10 * MINUTE)
    assert minutes(time_of(world)) == expected


def test_attempt_that_never_ran_was_starting():
    world = Cluster(nodes(1), {"t": lasting(60, start_ms=None)}, now_ms=NOON)
    world.send(submit(spec(task("t", timeouts=Timeouts(start_ms=HOUR)))))
    world.run(20 * MINUTE)
    assert time_of(world) == TimePage(starting_ms=20 * MINUTE)
    world.send(Cancel(workflow=1))
    world.run()
    assert time_of(world).running_ms == time_of(world).lost_ms == 0


def test_resumed_attempt_without_a_report_is_lost_if_the_program_reports_checkpoints():
    def behave(attempt, rank):
        return lasting(60, exit_code=1, checkpoint=SAVED if attempt.attempt == 1 else None)

    world = Cluster(nodes(1), behave, now_ms=NOON)
    world.send(submit(spec(task("t", retries=1, checkpoint=Checkpoint()))))
    world.run()
    assert minutes(time_of(world)) == (30, 10, 90, 0)


def test_row_does_not_grow_with_the_number_of_attempts():
    world = Cluster(nodes(1), {"t": lasting(1, exit_code=1)}, now_ms=NOON, is_checked=False)
    world.send(submit(spec(task("t", retry=RetryPolicy(max_count=299)))))
    world.run()
    assert time_of(world).failures == {"error": 300}
    assert minutes(time_of(world)) == (0, 1_500, 300, 0)
    assert len(world.ledger.rows_of(1).items[1, "t", 0]) < 300


def test_items_of_an_earlier_version_are_marked_as_partial():
    world = Cluster(nodes(2), {"t[0]": lasting(10), "t[1]": lasting(60)}, now_ms=NOON)
    world.send(submit(spec(task("t", foreach=(0, 1)))))
    world.run(30 * MINUTE)
    rows = world.ledger.rows_of(1)
    for key, row in rows.items.items():
        rows.items[key] = msgspec.msgpack.encode(
            msgspec.structs.replace(msgspec.msgpack.decode(row, type=Item), times=None)
        )
    state = State.load(rows, world.limits)
    ended, active = (page.time for page in item_pages(state, 1, "t", now_ms=world.now_ms))
    assert ended is None
    assert active == TimePage(running_ms=25 * MINUTE, starting_ms=5 * MINUTE, is_partial=True)
    state.apply(ev.AttemptEnded(world.of(ev.ItemAdmitted)[1].attempt, "succeeded", None, {}), world.now_ms)
    assert task_pages(state, 1, now_ms=world.now_ms)[0].time == active


def disturbed_run(seed):
    """Run a fan-out of gangs with random failures and commands, and yield the cluster from time to time."""
    rng, inventory = Random(seed), nodes(3, gpu_count=2)

    def behave(attempt, rank):
        own = Random(f"{seed}/{attempt.label()}/{rank}")
        return Behaviour(
            start_ms=own.choice([0, 100, 5 * MINUTE]),
            run_ms=own.choice([1_000, 8 * MINUTE, 2 * HOUR]),
            exit_code=own.choice([0, 0, 1]),
            checkpoint=own.choice([None, None, SAVED]),
            refuse=own.choice([""] * 9 + ["launch"]),
        )

    world = Cluster(inventory, behave, now_ms=NOON, is_checked=False)
    fields = {"checkpoint": rng.choice([None, Checkpoint()]), "replicas": rng.choice([1, 2]), "retries": 2}
    world.send(submit(spec(task("t", resources=gpus(2), foreach=tuple(range(rng.randint(1, 4))), **fields))))
    actions = [
        world.restart,
        lambda: world.lose("n1"),
        lambda: world.send(InventoryReported(inventory), Uncordon(nodes=("n2",)), Resume(workflow=1)),
        lambda: world.send(Drain(nodes=("n2",))),
        lambda: world.send(Suspend(workflow=1)),
        lambda: world.send(Cancel(workflow=1)),
        lambda: world.send(Retry(workflow=1)),
    ]
    for _ in range(12):
        rng.choices(actions, [2, 2, 3, 2, 1, 1, 4])[0]()
        world.run(rng.choice([50, 3 * MINUTE, HOUR]))
        yield world


def observed(world, item):
    """Return an item's unfinished time, its time with resources and its failures, from the events alone."""
    unfinished_ms, held_ms, failures, is_open, is_held, last_ms = 0, 0, Counter(), False, False, NOON
    has_succeeded = False
    for at_ms, event in [*world.event_log, (world.now_ms, None)]:
        unfinished_ms += is_open * (at_ms - last_ms)
        held_ms += is_held * (at_ms - last_ms)
        last_ms = at_ms
        if isinstance(event, ev.TaskOpened | ev.WorkflowReopened):
            is_open = not has_succeeded
        elif isinstance(event, ev.ItemEnded) and event.attempt.item == item:
            is_open, has_succeeded = False, event.state == "succeeded"
        elif isinstance(event, ev.ItemAdmitted | ev.AttemptEnded) and event.attempt.item == item:
            is_held = isinstance(event, ev.ItemAdmitted)
            if not is_held and event.outcome == "failed":
                failures[event.cause.kind] += 1
    return unfinished_ms, held_ms, failures


@pytest.mark.scaled
@pytest.mark.parametrize("seed", seeds(range(40), fresh=0, quick=10))
def test_parts_add_up_and_agree_with_the_usage_report(seed):
    for world in disturbed_run(seed):
        state = stored_state(world)
        times = [page.time for page in item_pages(state, 1, "t", now_ms=world.now_ms)]
        for item, time in enumerate(times):
            held_ms = time.running_ms + time.starting_ms + time.lost_ms
            assert (held_ms + time.waiting_ms, held_ms, time.failures) == observed(world, item)
            assert min(time.starting_ms, time.waiting_ms, time.lost_ms) >= 0
            assert 0 <= time.unconfirmed_ms <= time.running_ms and not time.is_partial
        page = task_pages(state, 1, now_ms=world.now_ms)[0]
        parts = ("running_ms", "starting_ms", "waiting_ms", "lost_ms", "unconfirmed_ms")
        total = [getattr(page.time, part) for part in parts]
        assert total == [sum(getattr(time, part) for time in times) for part in parts]

        # The usage report counts a wait once the attempt has its GPUs.
        for item, time in zip(state.workflows[1].tasks["t"].items, times, strict=True):
            if item.live is None:
                total[2] -= time.waiting_ms - (item.times.waiting_ms - item.times.last_wait_ms if item.times else 0)
        (row,) = grouped(usage_report(world.state, 0, world.now_ms).rows, ())
        assert row.failures == page.time.failures
        (run,) = with_gpu_hours(world.state, [workflow_page(state, 1)], world.now_ms)
        assert run.gpu_hours == pytest.approx(row.gpu_hours, abs=1e-6)
        assert bool(world.state.round_gpu_times) <= (not run.ended_at_ms)
        lost = row.failed_gpu_hours + row.preempted_gpu_hours
        reported = [row.running_gpu_hours, row.starting_gpu_hours, row.waiting_gpu_hours, lost]
        expected = [2 * page.replicas * part_ms / HOUR for part_ms in total]
        assert [*reported, row.unconfirmed_gpu_hours] == pytest.approx(expected, abs=1e-5)


def test_description():
    time = TimePage(running_ms=9 * HOUR, waiting_ms=HOUR, failures={"error": 1, "node-lost": 3})
    facts = dict(time_facts(time))
    assert facts["Goodput"] == "90.0%" and facts["Failed attempts"] == "3 node-lost, 1 error"
    assert facts["Time"].startswith("9h")
    facts = dict(time_facts(msgspec.structs.replace(time, unconfirmed_ms=HOUR, is_partial=True), is_sum=True))
    assert facts["Goodput"].startswith("at most 90.0%")
    assert facts["Time"].endswith("(sum of all items); excludes the time before ffd was upgraded")
