"""Views: what people are shown, and why something waits or ended as it did."""

from __future__ import annotations

from typing import Any, get_args

import pytest

from ffd.core import events as ev
from ffd.core.commands import Cancel, Suspend
from ffd.core.commands import Retry as RetryWorkflow
from ffd.core.event_text import EVENT_FORMATTERS, cause_text
from ffd.core.model import STATE_PRECEDENCE, AttemptId, Cause, ItemState
from ffd.core.reports import CheckpointReported, OutputsReported
from ffd.core.spec import Gang, Retry, Timeouts
from ffd.core.state.apply import State
from ffd.core.text import duration_text
from ffd.core.views import cluster, workflows
from ffd.core.views.why import explain
from ffd.testing.builders import attempt, gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster


@pytest.fixture
def busy() -> Cluster:
    """Two slots: `runs` and `ended[0]` took them first; now `fails` is in backoff, `queued` waits, `later` needs."""
    script = {"runs": Behaviour(run_ms=60_000), "fails": Behaviour(exit_code=3, run_ms=100, tail="boom")}
    cluster = Cluster(nodes(1, slot_count=2, gpu_count=2, cpu_millis=8_000, memory_bytes=1 << 30), script)
    document = spec(
        task("runs", resources=gpus(1, cpu_millis=1_000)),
        task("fails", retries=2, timeouts=Timeouts(run_ms=60_000)),  # the longest path: it goes before `ended`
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


def test_a_workflow_in_one_page(busy: Cluster) -> None:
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


def test_a_task_in_one_page(busy: Cluster) -> None:
    pages = {page.name: page for page in workflows.task_pages(busy.state, 1)}
    assert list(pages) == ["runs", "fails", "ended", "queued", "later", "notify"]
    assert {name: page.state for name, page in pages.items()} == {
        "runs": "running", "fails": "backoff", "ended": "succeeded", "queued": "ready", "later": "waiting",
        "notify": "waiting",
    }  # fmt: skip
    assert pages["runs"].nodes == ("n1",) and pages["runs"].attempt == 1 and pages["runs"].started_at_ms == 100
    assert pages["ended"].fanout and pages["ended"].item_count == 2 and pages["ended"].counts == {"succeeded": 2}
    assert pages["queued"].replicas == 2 and pages["queued"].reason == "waits for room: 2 x (1 slot)"
    assert pages["later"].reason == "waits for runs" and pages["later"].needs == ("runs", "ended")
    assert pages["notify"].finally_ and pages["notify"].reason == "runs after everything else"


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


def test_how_long_it_took_is_known_after_its_end() -> None:
    """Of the last attempt alone: waits, and tries before it, do not count, nor does the time before a user's retry."""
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


def test_what_ended_at_the_instant_when_it_was_seen_to_run_did_run() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(run_ms=0)})
    cluster.send(submit(spec(task("a"))))
    cluster.run()
    ended = State.load(cluster.ledger.rows_of(1))
    assert workflows.task_pages(ended, 1)[0].started_at_ms and workflows.item_pages(ended, 1, "a")[0].ran_ms == 1


def test_pages_go_on_after_a_name(busy: Cluster) -> None:
    assert [page.name for page in workflows.task_pages(busy.state, 1, after="ended", limit=2)] == ["queued", "later"]
    assert [page.item for page in workflows.item_pages(busy.state, 1, "ended", after=0)] == [1]


@pytest.mark.parametrize(
    ("known", "hint"),
    [(("train", "eval"), "did you mean train?"), (tuple("abcdefghijkl"), "it has: a, b, c, d, e, f, g, h, i, j, ...")],
)
def test_a_task_that_is_not_there_is_refused_with_those_that_are(known: tuple[str, ...], hint: str) -> None:
    refusal = workflows.no_task("w.1", "trian", known)
    assert (refusal.message, refusal.hint) == ("w.1 has no task 'trian'", hint)


def test_an_item_in_one_page(busy: Cluster) -> None:
    (page,) = workflows.item_pages(busy.state, 1, "fails")
    assert (page.state, page.attempt, page.user_failures, page.infra_failures) == ("backoff", 2, 2, 0)
    assert page.cause and page.cause.exit_code == 3 and page.retry_at_ms > busy.now_ms
    progress = {attempt("runs"): {"step": 4}}
    (page,) = workflows.item_pages(busy.state, 1, "runs", progress=progress)
    assert page.progress == {"step": 4} and page.nodes == ("n1",)


def test_outputs_are_shown_as_they_are_set_and_as_lists_when_a_fanout_succeeded() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(run_ms=9_000), "a[1]": Behaviour(outputs={"n": "5"})})
    cluster.send(submit(spec(task("a", foreach=(1, 2), outputs={"n": "int"}), task("b", "a"))))
    cluster.send(OutputsReported(attempt("a"), {"n": 4}))
    assert [page.outputs for page in workflows.item_pages(cluster.state, 1, "a")] == [{"n": 4}, {}]
    cluster.run(9_500)
    assert workflows.task_pages(cluster.state, 1)[0].outputs == {"n": [4, 5]}


def test_nodes_and_what_is_reserved_on_them(busy: Cluster) -> None:
    (page,) = cluster.node_pages(busy.state)
    assert (page.gpu_used_count, page.cpu_used_millis, page.slot_used_count, page.slot_count) == (1, 1_000, 1, 2)


def test_the_queue_by_classes(busy: Cluster) -> None:
    busy.send(submit(spec(task("queued", gang=Gang(replicas=2))), priority=100))
    (page,) = cluster.queue_pages(busy.state)
    assert (page.position, page.gang, page.waiting_count, page.head) == (1, "2 x (1 slot)", 2, "demo.1/queued[0]")
    assert page.reason == "not enough free resources"


def test_a_suspended_workflow_is_not_in_the_queue(busy: Cluster) -> None:
    busy.send(Suspend(workflow=1))
    assert cluster.queue_pages(busy.state) == []
    assert {page.name: page.reason for page in workflows.task_pages(busy.state, 1)}[
        "queued"
    ] == "the workflow is suspended"
    assert "suspended" in explain(busy.state, 1, "queued", -1, busy.now_ms).headline


# ----------------------------------------------------------------------------------------------------------------- why


def why(cluster: Cluster, name: str, item: int = -1) -> str:
    return explain(cluster.state, 1, name, item, cluster.now_ms).headline


def test_why_it_waits(busy: Cluster) -> None:
    assert why(busy, "queued").startswith("needs 2 x (1 slot): 1 of 2 replicas fit now")
    assert why(busy, "later") == "waits for runs"
    assert why(busy, "notify") == "runs after everything else"
    assert why(busy, "fails").startswith("attempt 2 failed: exit code 3; the next starts in ")
    assert why(busy, "runs") == "running on n1"
    assert why(busy, "ended", 1) == "succeeded"
    assert why(busy, "ended") == "succeeded: all 2 items"
    found = explain(busy.state, 1, "queued", 0, busy.now_ms)
    assert found.position == 1 and found.reason == "space"
    assert found.hints == (
        "would start now with gang.replicas=1, on n1",
        "would start now with nodes=+1x2",
        "demo.1/runs uses what it needs on n1: no estimate yet of when it ends",
    )
    assert [(check.name, check.verdict) for check in found.checks] == [
        ("workflow", "pass"), ("max_parallel", "pass"), ("tenant", "pass"), ("quota", "pass"), ("order", "pass"),
        ("cluster", "pass"), ("space", "wait"), ("reservation", "pass"), ("preemption", "pass"),
    ]  # fmt: skip
    needs = explain(busy.state, 1, "later", -1, busy.now_ms).checks
    assert [(check.name, check.verdict) for check in needs] == [("needs runs", "wait"), ("needs ended", "pass")]


def test_why_of_a_workflow_is_that_of_what_waits_most(busy: Cluster) -> None:
    found = explain(busy.state, 1, "", -1, busy.now_ms)
    assert (found.subject, found.state) == ("demo.1", "running")
    assert found.headline.startswith("queued: needs 2 x (1 slot)")


def test_why_of_a_workflow_says_first_what_holds_for_all_of_it(busy: Cluster) -> None:
    busy.send(Suspend(workflow=1))
    found = explain(busy.state, 1, "", -1, busy.now_ms)
    assert (found.state, found.headline) == ("suspended", "nothing new starts until `ffd resume`")
    busy.send(Cancel(workflow=1, by="ann"))
    found = explain(busy.state, 1, "", -1, busy.now_ms)
    assert (found.state, found.headline) == ("running", "being cancelled by ann")


def test_why_it_failed() -> None:
    cluster = Cluster(nodes(), {"g:1": Behaviour(exit_code=7, tail="no such file"), "g": Behaviour(run_ms=5_000)})
    cluster.send(submit(spec(task("g", replicas=2), task("b", "g"))))
    cluster.run()
    ended = State.load(cluster.ledger.rows_of(1))
    found = explain(ended, 1, "", -1, cluster.now_ms)
    assert found.headline == "failed: g rank 1: exit code 7" and found.tail == "no such file"
    assert explain(ended, 1, "g", -1, 0).headline == "failed: rank 1: exit code 7"
    assert explain(ended, 1, "b", -1, 0).headline == "cancelled: g failed: exit code 7"


def test_why_it_timed_out_comes_with_its_last_lines() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(run_ms=9_000, tail="waiting for rank 3")})
    cluster.send(submit(spec(task("a", timeouts=Timeouts(run_ms=1_000)))))
    cluster.run()
    found = explain(State.load(cluster.ledger.rows_of(1)), 1, "a", -1, cluster.now_ms)
    assert found.headline == "failed: ran longer than 1s"
    assert found.tail == "waiting for rank 3" and found.cause and found.cause.node == "n1"


@pytest.mark.parametrize(
    ("document", "headline"),
    [
        (task("a", when="false"), "skipped: when is false: false"),
        (task("a", foreach=()), "succeeded: the list it runs over is empty"),
    ],
)
def test_why_it_never_opened(document: Any, headline: str) -> None:
    cluster = Cluster(nodes(), {})
    cluster.send(submit(spec(document, task("b"))))
    assert why(cluster, "a") == headline


def test_why_a_task_went_with_an_optional_one() -> None:
    cluster = Cluster(nodes(), {})
    cluster.send(submit(spec(task("a", when="false"), task("b", "a"))))
    found = explain(State.load(cluster.ledger.rows_of(1)), 1, "b", -1, cluster.now_ms)
    assert found.headline == "skipped: a skipped, success was needed"
    assert found.hints == ("`needs: {a: not-failed}` runs it also when a is skipped",)


def test_why_it_stops() -> None:
    cluster = Cluster(nodes(), {"a": Behaviour(run_ms=9_000, stop_ms=5_000)})
    cluster.send(submit(spec(task("a"))))
    cluster.run(500)
    cluster.send(Cancel(workflow=1, by="ann"))
    assert why(cluster, "a") == "stopping on n1: cancelled by ann"
    cluster.run()
    ended = State.load(cluster.ledger.rows_of(1))
    assert explain(ended, 1, "", -1, 0).headline == explain(ended, 1, "a", -1, 0).headline == "cancelled by ann"


# ---------------------------------------------------------------------------------------------------- attempts, inputs


def test_attempts_of_an_item(busy: Cluster) -> None:
    assert workflows.attempt_ids(busy.state, 1, "fails", 0) == [
        AttemptId(1, "fails", 0, 1),
        AttemptId(1, "fails", 0, 2),
    ]
    assert (
        workflows.attempt_ids(busy.state, 1, "fails", 7) == []
        and workflows.attempt_ids(busy.state, 1, "later", 0) == []
    )


def test_a_task_is_told_only_what_it_may_see() -> None:
    """Outputs of what it needs and that succeeded (S20); not of others."""
    script = {"a": Behaviour(outputs={"n": "1"}), "b": Behaviour(outputs={"n": "2"}), "c": Behaviour(run_ms=9_000)}
    cluster = Cluster(nodes(), script)
    declared = {"outputs": {"n": "int"}}
    document = spec(task("a", **declared), task("b", **declared), task("c", "a", foreach=("x", "y")), fail_fast=False)
    cluster.send(submit(document))
    cluster.run(2_000)
    told = workflows.task_inputs(cluster.state, attempt("c", item=1))
    assert told["outputs"] == {"a": {"n": 1}} and told["binding"] == {"item": "y"} and told["checkpoint"] is None
    with pytest.raises(KeyError):
        workflows.task_inputs(cluster.state, attempt("c", 2))


def test_an_attempt_is_told_the_checkpoint_it_began_with() -> None:
    """The same all the time, whatever it saves itself: replicas of a gang ask at different times."""
    script = {"a#1": Behaviour(checkpoint={"step": 3}, exit_code=1), "a#2": Behaviour(run_ms=9_000)}
    cluster = Cluster(nodes(), script)
    cluster.send(submit(spec(task("a", replicas=2, retries=1))))
    cluster.run(4_000)
    cluster.send(CheckpointReported(attempt("a", 2), {"step": 4}))
    assert workflows.task_inputs(cluster.state, attempt("a", 2))["checkpoint"] == {"step": 3}


# --------------------------------------------------------------------------------------------------------------- story


def test_every_event_has_words() -> None:
    assert set(EVENT_FORMATTERS) == set(ev.AnyEvent.__args__)


def test_an_event_for_programs_and_for_people(busy: Cluster) -> None:
    for at_ms, event in busy.event_log:
        page = workflows.event_page(3, 0, at_ms, event, "demo.1")
        assert page.text and page.kind == type(event).__name__ and "\n" not in page.text
    admitted = busy.of(ev.ItemAdmitted)[0]
    page = workflows.event_page(3, 1, 5, admitted, "demo.1")
    assert (page.workflow, page.task, page.item, page.attempt) == (1, "fails", 0, 1)
    assert page.data == {"places": (["n1", (), 1000, ()],)} and page.text == "fails[0]#1 admitted to n1"


@pytest.mark.parametrize(
    ("ms", "text"),
    [(0, "0s"), (500, "500ms"), (90_000, "1m30s"), (259_200_000, "3d"), (5_400_000, "1h30m"), (1_001, "1s1ms")],
)
def test_durations_are_told_as_documents_write_them(ms: int, text: str) -> None:
    assert duration_text(ms) == text


def test_no_cause_has_no_words() -> None:
    assert cause_text(None) == ""
