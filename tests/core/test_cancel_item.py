"""Test the cancellation of a single item."""

from typing import Any

import pytest

from ffd.core import events as ev
from ffd.core.commands import CancelItem, Done, Drain, Retry
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

SWEEP = """
tasks:
  t: {run: a, foreach: [0, 1, 2], max_parallel: 2, gang: 2, retry: {max: 3, backoff: 1h}, cache: true FIELDS}
  best: {run: a, needs: [t]}
  m: {use: {tasks: {a: {run: a}}}}
"""


def started(fields: str = ", allow_failure: true", for_ms: int = 500, **script: Behaviour) -> Cluster:
    cluster = Cluster(nodes(2), {"t[0]#1": script["first"]} if script else {})
    cluster.send(submit(from_yaml(SWEEP.replace(" FIELDS", fields))))
    cluster.run(for_ms)
    return cluster


def cancel(cluster: Cluster, item: int, task: str = "t") -> Any:
    return cluster.send(CancelItem(workflow=1, task=task, item=item, by="anna"))[0]


def item_states(cluster: Cluster) -> dict[int, tuple[str, int]]:
    ends = (event for event in cluster.of(ev.ItemEnded) if event.attempt.task == "t")
    return {event.attempt.item: (event.state, event.attempt.attempt) for event in ends}


@pytest.mark.parametrize("state", ["launching", "running", "ready", "backoff", "stopping"])
def test_item_fails_without_a_retry_in_any_state(state: str) -> None:
    item = 2 if state == "ready" else 0
    first = Behaviour(exit_code=1, run_ms=10) if state == "backoff" else Behaviour()
    cluster = started(for_ms=0 if state == "launching" else 500, first=first)
    if state == "stopping":  # a drained item would normally run again
        cluster.send(Drain(nodes=(cluster.state.workflows[1].tasks["t"].items[0].live.places[0].node,)))
    assert cluster.state.workflows[1].tasks["t"].items[item].state == state
    assert isinstance(cancel(cluster, item), Done) and isinstance(cancel(cluster, item), Done)
    cluster.restart()
    cluster.run()
    states = item_states(cluster)
    assert states.pop(item) == ("failed", 0 if state == "ready" else 1)
    assert [outcome for outcome, _ in states.values()] == ["succeeded"] * 2
    assert (cluster.states()["best"], cluster.states()[""]) == ("succeeded", "succeeded")


def test_other_items_finish_before_the_task_fails_the_workflow() -> None:
    cluster = started("")
    cancel(cluster, 0)
    cluster.run()
    assert item_states(cluster) == {0: ("failed", 1), 1: ("succeeded", 1), 2: ("succeeded", 1)}
    cause = cluster.of(ev.WorkflowEnded)[0].cause
    assert (cause.kind, cause.message, cause.task, cause.item) == ("item-cancelled", "cancelled by anna", "t", 0)
    cluster.send(Retry(workflow=1))
    cluster.run()
    assert item_states(cluster)[0] == ("succeeded", 2) and cluster.states()[""] == "succeeded"


def test_a_plain_task_needs_no_index() -> None:
    cluster = started()
    assert isinstance(cancel(cluster, -1, "m__a"), Done)
    cluster.run()
    assert cluster.states()["m__a"] == "failed"


@pytest.mark.parametrize(
    ("task", "item", "message"),
    [
        ("t", -1, "demo.1/t is a fan-out"),
        ("t", 3, "demo.1/t has no item 3"),
        ("t", 0, "demo.1/t[0] has already ended (succeeded)"),
        ("best", -1, "demo.1/best is not ready to run yet"),
        ("m", 0, "demo.1/m is a sub-workflow"),
        ("u", 0, "has no task"),
    ],
)
def test_invalid_target_is_refused_and_changes_nothing(task: str, item: int, message: str) -> None:
    cluster = started(for_ms=1_500)
    before = len(cluster.event_log)
    assert message in cancel(cluster, item, task).message and len(cluster.event_log) == before


def test_task_that_waits_for_approval_is_refused_with_a_hint_to_reject_it() -> None:
    refusal = cancel(started(", approve: [user:ann]"), 0)
    assert refusal.message == "demo.1/t is waiting for approval" and "--reject" in refusal.hint
