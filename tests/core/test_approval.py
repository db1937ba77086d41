"""Tests for `approve`: permissions, timeouts while a task awaits approval, and approval after a retry."""

from typing import Any

import pytest

from ffd.compiler.source import compile_source
from ffd.core import events as ev
from ffd.core.commands import Approve, Cancel, Done, Resume, Retry, SetPriority, Suspend
from ffd.core.limits import Limits
from ffd.core.spec import Spec
from ffd.errors import Refusal
from ffd.plugins.support import simulated_task
from ffd.simulate.engine import World
from ffd.simulate.live import Change, changes_of
from ffd.testing.builders import nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.why import explain
from ffd.views.workflows import task_pages, workflow_page


def compile_spec(text: str) -> Spec:
    result = compile_source(text.encode(), "w.yaml")
    assert result.spec is not None, result.faults
    return result.spec


SINGLE_TASK = compile_spec("tasks: {t: {run: a, approve: [user:anna, group:leads]}}")


def cluster_awaiting_approval(
    spec: Spec = SINGLE_TASK, script: dict[str, Behaviour] | None = None, **limits: Any
) -> Cluster:
    cluster = Cluster(nodes(), script, limits=Limits(**limits))
    cluster.send(submit(spec))
    cluster.run()
    return cluster


def approve(cluster: Cluster, task: str = "t", by: str = "anna", **more: Any) -> Any:
    return cluster.send(Approve(workflow=1, task=task, by=by, **more))[0]


@pytest.mark.parametrize(
    ("caller", "is_allowed"),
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
def test_only_listed_approvers_and_admins_can_approve(caller: dict[str, Any], is_allowed: bool) -> None:
    cluster = cluster_awaiting_approval()
    for reject in (False, True):
        response = approve(cluster, reject=reject, **caller)
        if not is_allowed:
            assert isinstance(response, Refusal) and response.code == "forbidden"
            assert response.hint == "ask user:anna, group:leads or an administrator"
            assert cluster.states()["t"] == "unapproved"
        elif not reject:
            assert isinstance(response, Done) and cluster.of(ev.TaskApproved)[0].by == caller["by"]


def test_missing_or_unknown_task_name_lists_the_choices() -> None:
    cluster = cluster_awaiting_approval()
    assert approve(cluster, "").hint == "choose one of: w.1/t"
    assert (approve(cluster, "u").code, approve(cluster, "u").hint) == ("not_found", "available tasks: t")


def test_views_and_explanations_show_the_approval_status() -> None:
    cluster = cluster_awaiting_approval()
    (page,) = task_pages(cluster.state, 1)
    assert (page.state, page.reason) == ("unapproved", "waiting for approval from user:anna or group:leads")
    assert page.approval is not None and (page.approval.by, page.approval.approvers) == (
        "",
        SINGLE_TASK.tasks[0].approve,
    )
    assert workflow_page(cluster.state, 1).counts == {"unapproved": 1}
    explanation = explain(cluster.state, 1, "t", -1, cluster.now_ms)
    assert explanation.reason == "approval" and "`ffd approve w.1/t`" in explanation.hints[0]
    assert explain(cluster.state, 1, "", -1, cluster.now_ms).groups[0].reason == "approval"
    approve(cluster, reason="fine")
    (page,) = task_pages(cluster.state, 1)
    assert page.approval is not None and (page.approval.by, page.approval.reason) == ("anna", "fine")


def test_unapproved_task_uses_no_capacity_or_queue_time() -> None:
    """Other tasks can use the only `max_parallel` slot, and `timeout.queue` starts only after the approval."""
    spec = compile_spec("""
max_parallel: 1
tasks:
  t: {run: a, approve: [user:anna], timeout: {queue: 5s}}
  other: {run: b, timeout: {queue: 5s}}
""")
    cluster = cluster_awaiting_approval(spec)
    assert cluster.states()["other"] == "succeeded"
    cluster.now_ms += 3_600_000
    cluster.send(Suspend(workflow=1), SetPriority(workflow=1, priority=700))
    assert isinstance(approve(cluster), Done) and cluster.states()["t"] == "open", "approved while suspended"
    cluster.run()
    assert cluster.states()["t"] == "open"


def test_workflow_timeout_applies_while_awaiting_approval() -> None:
    cluster = cluster_awaiting_approval(compile_spec("timeout: 1h\ntasks: {t: {run: a, approve: [user:anna]}}"))
    assert cluster.states() == {"t": "cancelled", "": "failed"} and cluster.now_ms == 3_600_000


def test_cache_hit_still_requires_approval() -> None:
    spec = compile_spec("tasks: {t: {run: a, cache: true, approve: [user:anna]}}")
    cluster = cluster_awaiting_approval(spec)
    approve(cluster)
    cluster.run()
    cluster.send(submit(spec))
    assert cluster.states(2)["t"] == "unapproved"
    cluster.send(Approve(workflow=2, task="t", by="anna"))
    assert cluster.states(2)["t"] == "succeeded" and cluster.of(ev.ItemEnded)[-1].result is not None


# --------------------------------------------------------------------------------------------------------- retries

SWEEP = compile_spec("""
fail_fast: false
tasks: {t: {run: a, foreach: "${{ range(9) }}", approve: [user:anna], checkpoint: true, retry: 0}}
""")
FAILS = {"t[2]#1": Behaviour(exit_code=1, checkpoint={"step": 7}), "t[7]#1": Behaviour(exit_code=1)}


def cluster_after_retry(**limits: Any) -> Cluster:
    """Return a cluster in which two items failed and the retried task awaits a new approval."""
    cluster = cluster_awaiting_approval(SWEEP, FAILS, **limits)
    approve(cluster)
    cluster.run()
    assert cluster.states()["t"] == "failed"
    cluster.send(Retry(workflow=1))
    cluster.run()
    assert cluster.states()["t"] == "unapproved"
    return cluster


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (Approve, {"task": "t", "by": "anna"}),
        (Approve, {"task": "t", "by": "anna", "reject": True}),
        (Cancel, {}),
        (Suspend, {}),
        (Resume, {}),
        (Retry, {}),
    ],
)
def test_a_command_applies_only_to_the_round_that_its_sender_saw(kind: Any, fields: dict[str, Any]) -> None:
    cluster = cluster_after_retry()
    if kind in (Resume, Retry):
        cluster.send((Suspend if kind is Resume else Cancel)(workflow=1))

    def send(if_round: int) -> Any:
        rows = {"rows": cluster.ledger.rows_of(1)} if kind is Retry else {}
        return cluster.send(kind(workflow=1, key="k", if_round=if_round, **fields, **rows))[0]

    before = cluster.ledger.rows_of(1)
    for if_round, text in ((1, "was retried in the meantime, and is now in round 2"), (3, "is in round 2, not 3")):
        refusal = send(if_round)
        assert (refusal.code, refusal.field, refusal.message) == ("conflict", "if_round", f"w.1 {text}")
        assert cluster.ledger.rows_of(1) == before
    assert isinstance(send(2), Done) and cluster.ledger.rows_of(1) != before
    assert send(2).duplicate  # also for a retry, which has started round 3


@pytest.mark.parametrize("portion_count", [3, 1_000])
def test_retry_requires_new_approval_and_keeps_succeeded_items(portion_count: int) -> None:
    cluster = cluster_after_retry(portion_count=portion_count)
    assert workflow_page(cluster.state, 1).counts == {"succeeded": 7, "unapproved": 2}
    cluster.restart()
    assert workflow_page(cluster.state, 1).counts == {"succeeded": 7, "unapproved": 2}
    before = len(cluster.launch_requests)
    approve(cluster)
    cluster.restart()
    cluster.run()
    retried = list(cluster.launch_requests.values())[before:]
    assert [(request.attempt.item, request.restored) for request in retried] == [(2, {"step": 7}), (7, None)]
    assert cluster.states()["t"] == "succeeded"


@pytest.mark.parametrize("end", ["rejected by anna: no", "cancelled by ann"])
def test_rejected_or_cancelled_retry_keeps_succeeded_items(end: str) -> None:
    """The task records why it ended, and the next retry requires approval again."""
    cluster = cluster_after_retry()
    if end.startswith("rejected"):
        approve(cluster, reject=True, reason="no")
    else:
        cluster.send(Cancel(workflow=1, by="ann"))
    assert cluster.of(ev.TaskEnded)[-1].cause.message == end
    rows = cluster.ledger.rows_of(1)
    cluster.send(Retry(workflow=1, rows=rows))
    assert workflow_page(cluster.state, 1).counts == {"succeeded": 7, "unapproved": 2}
    approve(cluster)
    cluster.run()
    assert cluster.states()["t"] == "succeeded" and len(cluster.launch_requests) == 11


def test_explanation_shows_the_rejection_of_a_task_with_earlier_attempts() -> None:
    spec = compile_spec(
        "fail_fast: false\ntasks: {t: {run: a, approve: [user:anna]}, u: {run: a, approve: [user:anna]}}"
    )
    cluster = cluster_awaiting_approval(spec, {"t#1": Behaviour(exit_code=1), "u#1": Behaviour(exit_code=1)})
    approve(cluster), approve(cluster, "u")
    cluster.run()
    cluster.send(Retry(workflow=1))
    approve(cluster, reject=True)
    explanation = explain(cluster.state, 1, "t", -1, cluster.now_ms)
    assert (explanation.state, explanation.headline) == ("failed", "failed: rejected by anna")
    assert approve(cluster, reject=True).state == "running" and approve(cluster).code == "conflict"


@pytest.mark.parametrize(("before", "after"), [("", ", approve: [user:anna]"), (", approve: [user:anna]", "")])
def test_updated_workflow_file_determines_whether_a_retry_needs_approval(before: str, after: str) -> None:
    cluster = cluster_awaiting_approval(
        compile_spec(f"tasks: {{t: {{run: a{before}}}}}"), {"t#1": Behaviour(exit_code=1)}
    )
    if before:
        approve(cluster)
        cluster.run()
    cluster.send(Retry(workflow=1, mended=compile_spec(f"tasks: {{t: {{run: a{after}}}}}"), by="anna"))
    assert cluster.states()["t"] == ("unapproved" if after else "open")
    if after:
        approve(cluster)
    cluster.run()
    assert cluster.states()["t"] == "succeeded"


# ------------------------------------------------------------------------------------------------------ simulations


def test_simulation_approves_tasks_automatically() -> None:
    """This applies to new submissions and to tasks that were already awaiting approval."""
    cluster = cluster_awaiting_approval()
    world = World(cluster.state, lambda request, tag: simulated_task.Behaviour(10))
    ended: list[int] = []
    world.on(ev.WorkflowEnded, lambda at_ms, event: ended.append(event.workflow))
    world.send(*changes_of(cluster.state, cluster.state.nodes, Change())[1], submit(SINGLE_TASK))
    while world.run(steps_count=100):
        pass
    assert ended == [1, 2]
