"""Test the status views and the explanations of why a task is pending or has ended."""

from typing import Any, get_args

import pytest

from ffd.core import events as ev
from ffd.core.commands import Cancel, Suspend
from ffd.core.commands import Retry as RetryWorkflow
from ffd.core.event_text import EVENT_FORMATTERS, cause_text
from ffd.core.handlers.preconditions import no_task
from ffd.core.model import STATE_PRECEDENCE, AttemptId, Cause, ItemState
from ffd.core.reports import CheckpointReported, OutputsReported
from ffd.core.spec import Gang, Retry, Timeouts
from ffd.core.state.apply import State
from ffd.core.text import duration_text
from ffd.testing.builders import attempt, gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views import cluster, workflows
from ffd.views.why import explain


@pytest.fixture
def busy() -> Cluster:
    """Build a two-slot cluster whose tasks are running, in backoff, finished, queued and waiting for dependencies."""
    script = {"runs": Behaviour(run_ms=60_000), "fails": Behaviour(exit_code=3, run_ms=100, tail="boom")}
    cluster = Cluster(nodes(1, slot_count=2, gpu_count=2, cpu_millis=8_000, memory_bytes=1 << 30), script)
    document = spec(
        task("runs", resources=gpus(1, cpu_millis=1_000)),
        # This task is on the critical path, so it starts before `ended`.
        task("fails", retries=2, timeouts=Timeouts(run_ms=60_000)),
        task("ended", foreach=("x", "y"), outputs={"n": "int"}),
        task("queued", gang=Gang(replicas=2)),
        task("later", "runs ended"),
        finally_tasks=[task("notify")],
        fail_fast=False,
        description="a busy one",
        labels={"team": "a"},
    )
    cluster.send(submit(document, by="ann"))
    cluster.run(3_250)
    return cluster


def test_workflow_page_fields(busy: Cluster) -> None:
    page = workflows.workflow_page(busy.state, 1, number=9)
    assert (page.handle, page.state, page.by, page.number, page.description) == (
        "demo.1",
        "running",
        "ann",
        9,
        "a busy one",
    )
    assert page.labels == {"team": "a"} and page.task_count == 6
    assert page.counts == {"running": 1, "backoff": 1, "succeeded": 2, "ready": 1, "waiting": 2}


def test_task_page_fields(busy: Cluster) -> None:
    pages = {page.name: page for page in workflows.task_pages(busy.state, 1)}
    assert list(pages) == ["runs", "fails", "ended", "queued", "later", "notify"]
    assert {name: page.state for name, page in pages.items()} == {
        "runs": "running", "fails": "backoff", "ended": "succeeded", "queued": "ready", "later": "waiting",
        "notify": "waiting",
    }  # fmt: skip
    assert pages["runs"].nodes == ("n1",) and pages["runs"].attempt == 1 and pages["runs"].started_at_ms == 100
    assert pages["ended"].fanout and pages["ended"].item_count == 2 and pages["ended"].counts == {"succeeded": 2}
    assert pages["queued"].replicas == 2 and pages["queued"].reason == "waiting for resources: 2 x (1 slot)"
    assert pages["later"].reason == "waiting for runs" and pages["later"].needs == ("runs", "ended")
    assert pages["notify"].finally_ and pages["notify"].reason == "runs after all main tasks have ended"


def test_state_precedence_lists_every_item_state_once() -> None:
    assert sorted(STATE_PRECEDENCE) == sorted(get_args(ItemState))


def test_fanout_is_shown_as_running_while_one_item_stops() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(run_ms=60_000)})
    cluster.send(submit(spec(task("a", foreach=("x", "y")))))
    cluster.run(1_000)
    for item, expected in enumerate(("running", "stopping")):
        cluster.state.apply(ev.AttemptStopping(AttemptId(1, "a", item, 1), Cause("preempted"), grace_ms=1_000), 1_000)
        (page,) = workflows.task_pages(cluster.state, 1)
        assert (page.state, page.counts["stopping"]) == (expected, item + 1)


def test_ended_task_reports_duration_of_last_attempt() -> None:
    """The duration excludes queue time, earlier attempts and the time before a manual retry."""
    script = {"a#1": Behaviour(run_ms=500, exit_code=3), "a": Behaviour(run_ms=2_000), "b": Behaviour(exit_code=1)}
    cluster = Cluster(nodes(), script)
    cluster.send(submit(spec(task("a", retry=Retry(max_count=1)), task("b", "a", foreach=(1, 2)))))
    for _ in range(2):
        cluster.run()
        ended = State.load(cluster.ledger.rows_of(1))
        a, b = workflows.task_pages(ended, 1)
        assert a.ended_at_ms - a.started_at_ms == 2_000
        assert [page.ran_ms for page in workflows.item_pages(ended, 1, "b")] == [1_000, 1_000]
        assert b.ended_at_ms - b.started_at_ms < 2_000
        cluster.run(3_600_000)
        cluster.send(RetryWorkflow(workflow=1))


def test_task_that_ends_instantly_is_shown_as_having_run() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(run_ms=0)})
    cluster.send(submit(spec(task("a"))))
    cluster.run()
    ended = State.load(cluster.ledger.rows_of(1))
    assert workflows.task_pages(ended, 1)[0].started_at_ms and workflows.item_pages(ended, 1, "a")[0].ran_ms == 1


def test_pagination_continues_after_cursor(busy: Cluster) -> None:
    assert [page.name for page in workflows.task_pages(busy.state, 1, after="ended", limit=2)] == ["queued", "later"]
    assert [page.item for page in workflows.item_pages(busy.state, 1, "ended", after=0)] == [1]


@pytest.mark.parametrize(
    ("known", "hint"),
    [
        (("train", "eval"), "did you mean train?"),
        (tuple("abcdefghijkl"), "available tasks: a, b, c, d, e, f, g, h, i, j, ..."),
    ],
)
def test_unknown_task_error_suggests_existing_tasks(known: tuple[str, ...], hint: str) -> None:
    error = no_task("w.1", "trian", known)
    assert (error.message, error.hint) == ("w.1 has no task 'trian'", hint)


def test_item_page_fields(busy: Cluster) -> None:
    (page,) = workflows.item_pages(busy.state, 1, "fails")
    assert (page.state, page.attempt, page.user_failures, page.infra_failures) == ("backoff", 2, 2, 0)
    assert page.cause and page.cause.exit_code == 3 and page.retry_at_ms > busy.now_ms
    progress = {attempt("runs"): {"step": 4}}
    (page,) = workflows.item_pages(busy.state, 1, "runs", progress=progress)
    assert page.progress == {"step": 4} and page.nodes == ("n1",)


def test_outputs_appear_immediately_and_as_lists_after_fanout_succeeds() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(run_ms=9_000), "a[1]": Behaviour(outputs={"n": "5"})})
    cluster.send(submit(spec(task("a", foreach=(1, 2), outputs={"n": "int"}), task("b", "a"))))
    cluster.send(OutputsReported(attempt("a"), {"n": 4}))
    assert [page.outputs for page in workflows.item_pages(cluster.state, 1, "a")] == [{"n": 4}, {}]
    cluster.run(9_500)
    assert workflows.task_pages(cluster.state, 1)[0].outputs == {"n": [4, 5]}


def test_node_page_shows_allocated_resources(busy: Cluster) -> None:
    (page,) = cluster.node_pages(busy.state)
    assert (page.gpu_used_count, page.cpu_used_millis, page.slot_used_count, page.slot_count) == (1, 1_000, 1, 2)


def test_queue_page_groups_identical_gangs(busy: Cluster) -> None:
    busy.send(submit(spec(task("queued", gang=Gang(replicas=2))), priority=100, by="ann"))
    (page,) = cluster.queue_pages(busy.state)
    assert (page.position, page.gang, page.waiting_count, page.head) == (1, "2 x (1 slot)", 2, "demo.1/queued[0]")
    assert page.reason == "not enough free resources"


def test_a_suspended_workflow_is_not_in_the_queue(busy: Cluster) -> None:
    busy.send(Suspend(workflow=1))
    assert cluster.queue_pages(busy.state) == []
    assert {page.name: page.reason for page in workflows.task_pages(busy.state, 1)}["queued"] == "the run is suspended"
    assert "suspended" in explain(busy.state, 1, "queued", -1, busy.now_ms).headline


# ----------------------------------------------------------------------------------------------------------------- why


def why(cluster: Cluster, name: str, item: int = -1) -> str:
    return explain(cluster.state, 1, name, item, cluster.now_ms).headline


def test_why_explains_each_task_state(busy: Cluster) -> None:
    assert why(busy, "queued").startswith("needs 2 x (1 slot): 1 of 2 replicas fit now")
    assert why(busy, "later") == "waiting for runs"
    assert why(busy, "notify") == "runs after all main tasks have ended"
    assert why(busy, "fails").startswith("attempt 2 failed: exit code 3; retrying in ")
    assert why(busy, "runs") == "running on n1"
    assert why(busy, "ended", 1) == "succeeded"
    assert why(busy, "ended") == "succeeded: all 2 items"
    explanation = explain(busy.state, 1, "queued", 0, busy.now_ms)
    assert explanation.position == 1 and explanation.reason == "space"
    assert explanation.hints == (
        "would start now with gang.replicas=1, on n1",
        "would start now with nodes=+1x2",
        "demo.1/runs is using the required resources on n1 and has no estimated end time",
    )
    assert [(check.name, check.verdict) for check in explanation.checks] == [
        ("workflow", "pass"), ("max_parallel", "pass"), ("tenant", "pass"), ("quota", "pass"), ("order", "pass"),
        ("cluster", "pass"), ("space", "wait"), ("reservation", "pass"), ("preemption", "pass"),
    ]  # fmt: skip
    needs = explain(busy.state, 1, "later", -1, busy.now_ms).checks
    assert [(check.name, check.verdict) for check in needs] == [("needs runs", "wait"), ("needs ended", "pass")]


def test_why_for_workflow_explains_queued_task(busy: Cluster) -> None:
    explanation = explain(busy.state, 1, "", -1, busy.now_ms)
    assert (explanation.subject, explanation.state) == ("demo.1", "running")
    assert explanation.headline.startswith("queued needs 2 x (1 slot)")


def test_why_for_workflow_reports_suspension_or_cancellation_first(busy: Cluster) -> None:
    busy.send(Suspend(workflow=1))
    explanation = explain(busy.state, 1, "", -1, busy.now_ms)
    assert (explanation.state, explanation.headline) == (
        "suspended",
        "no new tasks will start until you run `ffd resume`",
    )
    busy.send(Cancel(workflow=1, by="ann"))
    explanation = explain(busy.state, 1, "", -1, busy.now_ms)
    assert (explanation.state, explanation.headline) == ("running", "being cancelled by ann")


def test_why_explains_failure() -> None:
    cluster = Cluster(nodes(), {"g:1": Behaviour(exit_code=7, tail="no such file"), "g": Behaviour(run_ms=5_000)})
    cluster.send(submit(spec(task("g", replicas=2), task("b", "g"))))
    cluster.run()
    ended = State.load(cluster.ledger.rows_of(1))
    explanation = explain(ended, 1, "", -1, cluster.now_ms)
    assert explanation.headline == "failed: g rank 1: exit code 7" and explanation.tail == "no such file"
    assert explain(ended, 1, "g", -1, 0).headline == "failed: rank 1: exit code 7"
    assert explain(ended, 1, "b", -1, 0).headline == "cancelled: g failed: exit code 7"


def test_why_includes_log_tail_after_timeout() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(run_ms=9_000, tail="waiting for rank 3")})
    cluster.send(submit(spec(task("a", timeouts=Timeouts(run_ms=1_000)))))
    cluster.run()
    explanation = explain(State.load(cluster.ledger.rows_of(1)), 1, "a", -1, cluster.now_ms)
    assert explanation.headline == "failed: ran longer than 1s"
    assert explanation.tail == "waiting for rank 3" and explanation.cause and explanation.cause.node == "n1"


@pytest.mark.parametrize(
    ("document", "headline"),
    [
        (task("a", when="false"), "skipped: the `when` condition is false: false"),
        (task("a", foreach=()), "succeeded: its fan-out list is empty"),
    ],
)
def test_why_explains_task_that_never_ran(document: Any, headline: str) -> None:
    cluster = Cluster(nodes(), {})
    cluster.send(submit(spec(document, task("b"))))
    assert why(cluster, "a") == headline


def test_why_explains_skip_caused_by_skipped_dependency() -> None:
    cluster = Cluster(nodes(), {})
    cluster.send(submit(spec(task("a", when="false"), task("b", "a"))))
    explanation = explain(State.load(cluster.ledger.rows_of(1)), 1, "b", -1, cluster.now_ms)
    assert explanation.headline == "skipped: a skipped, but the required outcome is success"
    assert explanation.hints == ("use `needs: {a: not-failed}` to run this task even when a is skipped",)


def test_why_explains_cancellation() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(run_ms=9_000, stop_ms=5_000)})
    cluster.send(submit(spec(task("a"))))
    cluster.run(500)
    cluster.send(Cancel(workflow=1, by="ann"))
    assert why(cluster, "a") == "stopping on n1: cancelled by ann"
    cluster.run()
    ended = State.load(cluster.ledger.rows_of(1))
    assert explain(ended, 1, "", -1, 0).headline == explain(ended, 1, "a", -1, 0).headline == "cancelled by ann"


# ---------------------------------------------------------------------------------------------------- attempts, inputs


def test_attempt_ids_lists_attempts_of_item(busy: Cluster) -> None:
    assert workflows.attempt_ids(busy.state, 1, "fails", 0) == [
        AttemptId(1, "fails", 0, 1),
        AttemptId(1, "fails", 0, 2),
    ]
    assert (
        workflows.attempt_ids(busy.state, 1, "fails", 7) == []
        and workflows.attempt_ids(busy.state, 1, "later", 0) == []
    )


def test_task_inputs_exclude_outputs_of_unrelated_tasks() -> None:
    """A task sees only the outputs of its successful dependencies (S20)."""
    script = {"a": Behaviour(outputs={"n": "1"}), "b": Behaviour(outputs={"n": "2"}), "c": Behaviour(run_ms=9_000)}
    cluster = Cluster(nodes(), script)
    declared = {"outputs": {"n": "int"}}
    document = spec(task("a", **declared), task("b", **declared), task("c", "a", foreach=("x", "y")), fail_fast=False)
    cluster.send(submit(document))
    cluster.run(2_000)
    inputs = workflows.task_inputs(cluster.state, attempt("c", item=1))
    assert inputs["outputs"] == {"a": {"n": 1}} and inputs["binding"] == {"item": "y"} and inputs["checkpoint"] is None
    with pytest.raises(KeyError):
        workflows.task_inputs(cluster.state, attempt("c", 2))


def test_task_inputs_of_finally_task_include_its_dependencies() -> None:
    declared: dict[str, Any] = {"outputs": {"n": "int"}}
    script = {name: Behaviour(outputs={"n": "1"}) for name in "abc"} | {"d": Behaviour(run_ms=60_000)}
    cluster = Cluster(nodes(), script)
    cleanup = [task("b", **declared), task("c", **declared), task("d", "b")]
    cluster.send(submit(spec(task("a", **declared), finally_tasks=cleanup)))
    cluster.run(30_000)
    assert workflows.task_inputs(cluster.state, attempt("d"))["outputs"] == {"a": {"n": 1}, "b": {"n": 1}}


def test_task_inputs_return_checkpoint_from_start_of_attempt() -> None:
    """Replicas read the checkpoint at different times, so saving a new checkpoint must not change their input."""
    script = {"a#1": Behaviour(checkpoint={"step": 3}, exit_code=1), "a#2": Behaviour(run_ms=9_000)}
    cluster = Cluster(nodes(), script)
    cluster.send(submit(spec(task("a", replicas=2, retries=1))))
    cluster.run(4_000)
    cluster.send(CheckpointReported(attempt("a", 2), {"step": 4}))
    assert workflows.task_inputs(cluster.state, attempt("a", 2))["checkpoint"] == {"step": 3}


# ------------------------------------------------------------------------------------------------------------ event log


def test_every_event_has_formatter() -> None:
    assert set(EVENT_FORMATTERS) == set(ev.AnyEvent.__args__)


def test_event_page_has_structured_data_and_text(busy: Cluster) -> None:
    for at_ms, event in busy.event_log:
        page = workflows.event_page(3, 0, at_ms, event, "demo.1")
        assert page.text and page.kind == type(event).__name__ and "\n" not in page.text
    admitted = busy.of(ev.ItemAdmitted)[0]
    page = workflows.event_page(3, 1, 5, admitted, "demo.1")
    assert (page.workflow, page.task, page.item, page.attempt) == (1, "fails", 0, 1)
    assert page.data == {"places": (["n1", (), 1000, ()],), "queued_ms": 0, "waited_ms": 0}
    assert page.text == "fails[0]#1 admitted to n1"


@pytest.mark.parametrize(
    ("ms", "text"),
    [(0, "0s"), (500, "500ms"), (90_000, "1m30s"), (259_200_000, "3d"), (5_400_000, "1h30m"), (1_001, "1s1ms")],
)
def test_duration_text_uses_workflow_file_syntax(ms: int, text: str) -> None:
    assert duration_text(ms) == text


def test_cause_text_is_empty_without_cause() -> None:
    assert cause_text(None) == ""
