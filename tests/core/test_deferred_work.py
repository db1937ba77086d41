"""Large workflows are worked off in portions: nobody waits for them, and a crash between two portions loses nothing."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from ffd.core import events as ev
from ffd.core.commands import Cancel, Resume, Retry, Suspend
from ffd.core.invariants import check
from ffd.core.limits import Limits
from ffd.core.model import AttemptId, Item
from ffd.core.reports import InventoryReported, Poke, Recovered, ReplicaExited
from ffd.core.state.apply import State
from ffd.core.state.reload import load_ended
from ffd.core.step import step
from ffd.testing.builders import nodes, spec, submit, task
from ffd.testing.ledger import Ledger

PORTION_COUNT = 5
Failing = Callable[[AttemptId], bool]
LIMITS = Limits(portion_count=PORTION_COUNT, cycle_work_count=4)
MANY = tuple(range(40))


class World:
    """A state, and a store that has what it decided."""

    def __init__(self) -> None:
        self.state, self.ledger = State(LIMITS), Ledger(LIMITS)
        self.ends: dict[int, str] = {}
        self.send(InventoryReported(nodes(1, slot_count=2)))

    def send(self, *inputs: object) -> list[ev.AnyEvent]:
        decision = step(self.state, inputs, 1_000)  # type: ignore[arg-type]
        assert [*self.ledger.record(decision, 1_000), *check(self.state), *self.ledger.compare(self.state)] == []
        self.ends |= {event.workflow: event.state for event in decision.events if isinstance(event, ev.WorkflowEnded)}
        return decision.events

    def retry(self, *, is_loaded: bool = False) -> list[ev.AnyEvent]:
        """`is_loaded`: as the daemon does it for large ones."""
        rows = self.ledger.rows_of(1)
        return self.send(Retry(workflow=1, rows=load_ended(rows, LIMITS) if is_loaded else rows))

    def end_all(self, failing: Failing = lambda attempt: False, *, is_crashing: bool = False) -> list[AttemptId]:
        """Whatever starts ends, until no workflow is left. Returns what had started."""
        started = []
        while self.state.workflows:
            if is_crashing:
                self.crash()
            held = [attempt for attempt, _, _ in self.state.active_attempts()]
            started += held
            self.send(Poke(), *[ReplicaExited(one, 0, exit_code=int(failing(one))) for one in held])
        return started

    def stored(self, name: str) -> list[Item]:
        """Items of an ended workflow."""
        return list(load_ended(self.ledger.rows_of(1), LIMITS).workflows[1].tasks[name].items)

    def crash(self) -> None:
        self.state = State.load(self.ledger.loadable(), LIMITS)
        self.send(Recovered(()))

    def work_off(self, *, is_crashing: bool = False) -> None:
        """Until nothing is left for later steps. A new memory makes its queue anew, so crashes come first."""
        while any(left.retries or left.evaluations or left.finalize_from for left in self.state.deferred_work.values()):
            if is_crashing:
                self.crash()
            self.send(Poke())
        while self.state.deferred_work:
            self.send(Poke())


def ended(events: list[ev.AnyEvent], kind: type) -> int:
    return sum(isinstance(event, kind) for event in events)


@pytest.mark.parametrize("is_crashing", [False, True])
def test_a_large_workflow_is_opened_and_cancelled_in_portions(is_crashing: bool) -> None:
    world = World()
    fans = [task(f"fan{number}", foreach=MANY) for number in range(4)]
    world.send(submit(spec(*fans, *[task(f"t{number}") for number in range(20)], task("last", "t0"))))
    world.work_off(is_crashing=is_crashing)
    live = world.state.workflows[1]
    assert [name for name, one in live.tasks.items() if one.row.state == "waiting"] == ["last"]
    assert sum(lane.count for lane in world.state.ready_queue.lanes.values()) >= 4 * 40 + 20 - 2

    events = world.send(Cancel(workflow=1))
    assert ended(events, ev.ItemEnded) <= 2 * PORTION_COUNT and ended(events, ev.AttemptStopping) == 2
    world.work_off(is_crashing=is_crashing)
    live = world.state.workflows[1]
    assert live.summary().counts == {"cancelled": 4 * 40 + 20 + 1 - 2, "stopping": 2}


def test_a_small_workflow_beside_a_large_one_has_its_turn_in_the_next_steps() -> None:
    world = World()
    world.send(submit(spec(*[task(f"t{number}") for number in range(100)])))
    world.send(submit(spec(task("small"))))
    world.send(Poke())
    world.send(Poke())
    assert world.state.workflows[2].tasks["small"].row.state == "open"
    assert world.state.workflows[1].tasks["t99"].row.state == "waiting"


def test_what_left_memory_is_freed_in_portions() -> None:
    world = World()
    many = [task(f"t{number}", when="false") for number in range(1_500)]
    world.state.limits = Limits()
    world.send(submit(spec(*many)))
    while world.state.deferred_work or world.state.deferred_frees:
        world.send(Poke())
    assert not world.state.workflows and not world.state.dags


def test_many_untouched_items_are_one_object_until_something_happens_to_one() -> None:
    world = World()
    world.send(submit(spec(task("fan", foreach=MANY))))
    world.work_off()
    items = world.state.workflows[1].tasks["fan"].items
    assert len({id(item) for item in items}) == 3 and [item.state for item in items[:3]] == ["launching"] * 2 + [
        "ready"
    ]


@pytest.mark.parametrize("is_crashing", [False, True])
def test_a_retry_comes_to_the_items_of_large_tasks_in_portions(is_crashing: bool) -> None:
    world = World()
    world.send(submit(spec(task("fan", foreach=MANY), task("behind", "fan"), task("small"))))
    world.send(Cancel(workflow=1))
    world.end_all()

    events = world.retry()
    (opened,) = [event for event in events if isinstance(event, ev.WorkflowReopened)]
    assert (opened.waiting, opened.later) == (("behind",), ("fan",))
    assert 0 < ended(events, ev.ItemReady) <= PORTION_COUNT
    assert world.state.workflows[1].tasks["fan"].counts() == {"ready": len(MANY) - 1, "launching": 1}
    world.work_off(is_crashing=is_crashing)
    assert {item.state for item in world.state.workflows[1].tasks["fan"].items} == {"ready", "launching"}
    world.end_all()
    assert world.ends[1] == "succeeded"


@pytest.mark.parametrize("is_loaded", [False, True])
def test_of_a_large_task_only_what_had_not_succeeded_runs_again(is_loaded: bool) -> None:
    """Items that succeeded, that failed and that were cancelled are mixed; a crash comes between any two steps."""
    world = World()
    world.send(submit(spec(task("fan", foreach=MANY), task("behind", "fan"), fail_fast=False)))
    while world.state.workflows[1].tasks["fan"].left > 10:
        held = [attempt for attempt, _, _ in world.state.active_attempts()]
        world.send(Poke(), *[ReplicaExited(one, 0, exit_code=int(one.item % 3 == 0)) for one in held])
    world.send(Cancel(workflow=1))
    world.end_all()

    before = world.stored("fan")
    assert {item.state for item in before} == {"succeeded", "failed", "cancelled"}
    world.retry(is_loaded=is_loaded)
    started = world.end_all(is_crashing=True)
    again = sorted(one.item for one in started if one.task == "fan")
    assert again == [number for number, item in enumerate(before) if item.state != "succeeded"]
    assert all(one.attempt == before[one.item].number + 1 for one in started if one.task == "fan"), "none is used twice"
    assert world.ends[1] == "succeeded"


@pytest.mark.parametrize("is_crashing", [False, True])
def test_a_retry_may_fail_be_retried_and_start_over(is_crashing: bool) -> None:
    """Three rounds, with the same large task: it goes on, it goes on again, and it starts over with what it needs."""
    world = World()
    world.send(submit(spec(task("first"), task("fan", {"first": "done"}, foreach=MANY), fail_fast=False)))
    world.end_all(lambda one: one.task == "first" or one.item % 2 == 1)
    assert world.ends[1] == "failed"
    for failing, count in ((lambda one: one.item == 7, 1 + 40), (lambda one: False, 1)):
        world.retry()
        assert len(world.end_all(failing, is_crashing=is_crashing)) == count
    assert world.ends[1] == "succeeded"


def test_who_cancels_a_retry_that_is_under_way_gets_all_of_it_cancelled() -> None:
    world = World()
    world.send(submit(spec(task("fan", foreach=MANY), task("behind", "fan"))))
    world.send(Cancel(workflow=1))
    world.end_all()
    world.retry()
    world.send(Cancel(workflow=1))
    world.end_all()
    assert world.ends[1] == "cancelled"
    assert ended(world.retry(), ev.WorkflowReopened) == 1


@pytest.mark.parametrize("is_crashing", [False, True])
def test_a_retry_that_is_suspended_at_once_goes_on_when_it_is_resumed(is_crashing: bool) -> None:
    world = World()
    world.send(submit(spec(task("fan", foreach=MANY))))
    world.send(Cancel(workflow=1))
    world.end_all()
    world.retry()
    world.send(Suspend(workflow=1))
    held = [attempt for attempt, _, _ in world.state.active_attempts()]
    world.work_off(is_crashing=is_crashing)
    assert [attempt for attempt, _, _ in world.state.active_attempts()] == held, "nothing new starts"
    assert world.state.workflows[1].tasks["fan"].counts()["ready"] == len(MANY) - len(held)
    world.send(Resume(workflow=1))
    assert len(world.end_all(is_crashing=is_crashing)) == len(MANY)
    assert world.ends[1] == "succeeded"


def test_what_items_left_before_their_task_started_over_is_void() -> None:
    world = World()
    fails = task("first", "other", retries=0)
    world.send(submit(spec(task("other"), fails, task("fan", {"first": "done"}, foreach=MANY))))
    world.end_all(lambda one: one.task == "first")
    assert world.ends[1] == "failed"
    assert ended(world.retry(), ev.WorkflowReopened) == 1
    world.end_all(is_crashing=True)
    assert world.ends[1] == "succeeded"


def test_a_retry_of_an_earlier_version_folds_to_the_rows_that_it_stored() -> None:
    """It named all items, and wrote the rows of those anew whose task started over."""
    world = World()
    world.send(submit(spec(task("first"), task("fan", {"first": "done"}, foreach=(1, 2)))))
    world.end_all(lambda one: one.task == "first")
    state = State.load(world.ledger.rows_of(1), LIMITS)
    state.apply(ev.WorkflowReopened(1, 2, ("fan",), (("first", 0),), "me", forgets=True), 2_000)
    rows, _ = state.take_rows()
    found = {name: msgspec.msgpack.decode(blob) for (_, name), blob in rows.tasks.items()}
    assert found["fan"] == {"attempts_before": 1, "forgotten_count": 1}
    assert found["first"] == {"state": "open", "item_count": 1, "opened_at_ms": 2_000}


def test_what_runs_after_a_failure_keeps_its_place_in_a_long_queue() -> None:
    """Of a long lane what has stopped is dropped by whole workflows: not what runs because one did."""
    world = World()
    world.state.limits = world.ledger.limits = Limits()
    world.send(submit(spec(task("bad"), task("handler", {"bad": "failed"}, foreach=(1, 2, 3)))))
    world.send(submit(spec(task("many", foreach=tuple(range(20_000))))))
    bad = next(attempt for attempt, _, _ in world.state.active_attempts() if attempt.task == "bad")
    world.send(ReplicaExited(bad, 0, exit_code=1))
    world.work_off()
    assert sum(lane.count for lane in world.state.ready_queue.lanes.values()) > 19_000
    for _ in range(3):
        world.send(*[ReplicaExited(one, 0, exit_code=0) for one, _, _ in world.state.active_attempts()])
    assert world.ends == {1: "failed"}


def test_a_large_document_is_read_in_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    last = task("c", needs=("b",))
    world.send(
        submit(spec(task("a", foreach=list(MANY)), task("b", needs=("a",)), finally_tasks=(last,), priority=700))
    )
    world.end_all()
    rows = world.ledger.rows_of(1)
    whole = load_ended(msgspec.structs.replace(rows, items=dict(rows.items)), LIMITS).workflows[1]
    monkeypatch.setattr("ffd.core.state.reload.LARGE_BYTES", 0)
    pieces = load_ended(rows, LIMITS).workflows[1]
    assert pieces.dag.spec == whole.dag.spec and pieces.dag.names == ("a", "b", "c")


def test_one_item_that_is_to_run_again_counts_as_ready() -> None:
    world = World()
    world.send(submit(spec(*(task(f"t{number}", foreach=[0]) for number in range(3 * PORTION_COUNT)), fail_fast=False)))
    world.end_all(lambda attempt: True)
    world.retry()
    live = world.state.workflows[1]
    assert any(found.awaits_retry(found.items[0]) for found in live.tasks.values())
    counts: dict[str, int] = {}
    for found in live.tasks.values():
        for state, count in found.counts().items():
            counts[state] = counts.get(state, 0) + count
    assert live.summary().counts == counts and "failed" not in counts
