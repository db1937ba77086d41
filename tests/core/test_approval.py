"""`approve`: who may let a task start, what a retry asks again, and what waits for a person while time goes on."""

from __future__ import annotations

from typing import Any

import pytest

from ffd.core import events as ev
from ffd.core.commands import Approve, Cancel, Done, Retry, SetPriority, Suspend
from ffd.core.limits import Limits
from ffd.core.spec import Spec
from ffd.core.views.why import explain
from ffd.core.views.workflows import task_pages, workflow_page
from ffd.errors import Refusal
from ffd.plugins import simulated_task
from ffd.simulate.engine import World
from ffd.simulate.live import Change, changes_of
from ffd.source import compile_source
from ffd.testing.builders import nodes, submit
from ffd.testing.cluster import Behaviour, Cluster


def document(text: str) -> Spec:
    found = compile_source(text.encode(), "w.yaml")
    assert found.spec is not None, found.faults
    return found.spec


ONE = document("tasks: {t: {run: a, approve: [user:anna, group:leads]}}")


def waiting(spec: Spec = ONE, script: dict[str, Behaviour] | None = None, **limits: Any) -> Cluster:
    cluster = Cluster(nodes(), script, limits=Limits(**limits))
    cluster.send(submit(spec))
    cluster.run()
    return cluster


def ask(cluster: Cluster, task: str = "t", by: str = "anna", **more: Any) -> Any:
    return cluster.send(Approve(workflow=1, task=task, by=by, **more))[0]


@pytest.mark.parametrize(
    ("who", "may"),
    [
        ({"by": "anna"}, True),
        ({"by": "bob", "groups": ("ops", "leads")}, True),
        ({"by": "root", "is_admin": True}, True),
        ({"by": "bob", "groups": ("ops",)}, False),
        ({"by": "leads"}, False),
        ({"by": "group:leads"}, False),
        ({"by": "x", "groups": ("anna",)}, False),
        ({"by": ""}, False),
    ],
)
def test_who_may(who: dict[str, Any], may: bool) -> None:
    cluster = waiting()
    for reject in (False, True):
        answer = ask(cluster, reject=reject, **who)
        if not may:
            assert isinstance(answer, Refusal) and answer.code == "forbidden"
            assert answer.hint == "user:anna or group:leads may, and administrators"
            assert cluster.states()["t"] == "unapproved"
        elif not reject:
            assert isinstance(answer, Done) and cluster.of(ev.TaskApproved)[0].by == who["by"]


def test_which_task() -> None:
    cluster = waiting()
    assert ask(cluster, "").hint == "name one: w.1/t"
    assert (ask(cluster, "u").code, ask(cluster, "u").hint) == ("not_found", "it has: t")


def test_what_is_shown() -> None:
    cluster = waiting()
    (page,) = task_pages(cluster.state, 1)
    assert (page.state, page.reason) == ("unapproved", "waits for the approval of user:anna or group:leads")
    assert page.approval is not None and (page.approval.by, page.approval.approvers) == ("", ONE.tasks[0].approve)
    assert workflow_page(cluster.state, 1).counts == {"unapproved": 1}
    found = explain(cluster.state, 1, "t", -1, cluster.now_ms)
    assert found.reason == "approval" and "`ffd approve w.1/t`" in found.hints[0]
    assert explain(cluster.state, 1, "", -1, cluster.now_ms).groups[0].reason == "approval"
    ask(cluster, reason="fine")
    (page,) = task_pages(cluster.state, 1)
    assert page.approval is not None and (page.approval.by, page.approval.reason) == ("anna", "fine")


def test_one_that_waits_costs_no_room_and_no_time() -> None:
    """Others take the only place of `max_parallel`, and the only slot; its `timeout.queue` begins when it may start."""
    spec = document("""
max_parallel: 1
tasks:
  t: {run: a, approve: [user:anna], timeout: {queue: 5s}}
  other: {run: b, timeout: {queue: 5s}}
""")
    cluster = waiting(spec)
    assert cluster.states()["other"] == "succeeded"
    cluster.now_ms += 3_600_000
    cluster.send(Suspend(workflow=1), SetPriority(workflow=1, priority=700))
    assert isinstance(ask(cluster), Done) and cluster.states()["t"] == "open", "approved while suspended"
    cluster.run()
    assert cluster.states()["t"] == "open"


def test_the_timeout_of_the_workflow_goes_on() -> None:
    cluster = waiting(document("timeout: 1h\ntasks: {t: {run: a, approve: [user:anna]}}"))
    assert cluster.states() == {"t": "cancelled", "": "failed"} and cluster.now_ms == 3_600_000


def test_a_known_result_needs_the_approval_as_well() -> None:
    spec = document("tasks: {t: {run: a, cache: true, approve: [user:anna]}}")
    cluster = waiting(spec)
    ask(cluster)
    cluster.run()
    cluster.send(submit(spec))
    assert cluster.states(2)["t"] == "unapproved"
    cluster.send(Approve(workflow=2, task="t", by="anna"))
    assert cluster.states(2)["t"] == "succeeded" and cluster.of(ev.ItemEnded)[-1].result is not None


# --------------------------------------------------------------------------------------------------------- retries

SWEEP = document("""
fail_fast: false
tasks: {t: {run: a, foreach: "${{ range(9) }}", approve: [user:anna], checkpoint: true}}
""")
FAILS = {"t[2]#1": Behaviour(exit_code=1, checkpoint={"step": 7}), "t[7]#1": Behaviour(exit_code=1)}


def failed(**limits: Any) -> Cluster:
    """Two of its items failed, and a retry asks for another approval."""
    cluster = waiting(SWEEP, FAILS, **limits)
    ask(cluster)
    cluster.run()
    assert cluster.states()["t"] == "failed"
    cluster.send(Retry(workflow=1))
    cluster.run()
    assert cluster.states()["t"] == "unapproved"
    return cluster


@pytest.mark.parametrize("portion_count", [3, 1_000])
def test_a_retry_asks_again_and_keeps_what_succeeded(portion_count: int) -> None:
    cluster = failed(portion_count=portion_count)
    assert workflow_page(cluster.state, 1).counts == {"succeeded": 7, "unapproved": 2}
    cluster.restart()
    assert workflow_page(cluster.state, 1).counts == {"succeeded": 7, "unapproved": 2}
    before = len(cluster.launch_requests)
    ask(cluster)
    cluster.restart()
    cluster.run()
    again = list(cluster.launch_requests.values())[before:]
    assert [(order.attempt.item, order.restored) for order in again] == [(2, {"step": 7}), (7, None)]
    assert cluster.states()["t"] == "succeeded"


@pytest.mark.parametrize("end", ["rejected by anna: no", "cancelled by ann"])
def test_a_retried_task_that_does_not_start(end: str) -> None:
    """It says why, and the next retry asks again, still with what had succeeded."""
    cluster = failed()
    if end.startswith("rejected"):
        ask(cluster, reject=True, reason="no")
    else:
        cluster.send(Cancel(workflow=1, by="ann"))
    assert cluster.of(ev.TaskEnded)[-1].cause.message == end
    rows = cluster.ledger.rows_of(1)
    cluster.send(Retry(workflow=1, rows=rows))
    assert workflow_page(cluster.state, 1).counts == {"succeeded": 7, "unapproved": 2}
    ask(cluster)
    cluster.run()
    assert cluster.states()["t"] == "succeeded" and len(cluster.launch_requests) == 11


def test_why_one_was_rejected_although_it_has_items() -> None:
    spec = document("fail_fast: false\ntasks: {t: {run: a, approve: [user:anna]}, u: {run: a, approve: [user:anna]}}")
    cluster = waiting(spec, {"t#1": Behaviour(exit_code=1), "u#1": Behaviour(exit_code=1)})
    ask(cluster), ask(cluster, "u")
    cluster.run()
    cluster.send(Retry(workflow=1))
    ask(cluster, reject=True)
    found = explain(cluster.state, 1, "t", -1, cluster.now_ms)
    assert (found.state, found.headline) == ("failed", "failed: rejected by anna")
    assert ask(cluster, reject=True).state == "running" and ask(cluster).code == "conflict"


@pytest.mark.parametrize(("before", "after"), [("", ", approve: [user:anna]"), (", approve: [user:anna]", "")])
def test_a_mended_document_says_whether_it_asks(before: str, after: str) -> None:
    cluster = waiting(document(f"tasks: {{t: {{run: a{before}}}}}"), {"t#1": Behaviour(exit_code=1)})
    if before:
        ask(cluster)
        cluster.run()
    cluster.send(Retry(workflow=1, mended=document(f"tasks: {{t: {{run: a{after}}}}}")))
    assert cluster.states()["t"] == ("unapproved" if after else "open")
    if after:
        ask(cluster)
    cluster.run()
    assert cluster.states()["t"] == "succeeded"


# ------------------------------------------------------------------------------------------------------ simulations


def test_a_simulation_waits_for_nobody() -> None:
    """Neither for what is submitted, nor for what waited when it began."""
    cluster = waiting()
    world = World(cluster.state, lambda order, tag: simulated_task.Behaviour(10))
    ended: list[int] = []
    world.on(ev.WorkflowEnded, lambda at_ms, event: ended.append(event.workflow))
    world.send(*changes_of(cluster.state, cluster.state.nodes, Change())[1], submit(ONE))
    while world.run(steps_count=100):
        pass
    assert ended == [1, 2]
