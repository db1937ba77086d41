"""Test what a manual retry does to params, checkpoints and approvals, and the retry of a single task."""

from typing import Any

import pytest

from ffd.core import events as ev
from ffd.core.commands import Approve, Cancel, Done, Retry
from ffd.core.pages import RetryPage
from ffd.core.state.apply import State
from ffd.errors import Refusal
from ffd.testing.builders import attempt, from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.workflows import retry_preview

FAILS = Behaviour(exit_code=1)


def ended(text: str, script: dict[str, Behaviour], params: dict[str, Any] | None = None, **fields: Any) -> Cluster:
    cluster = Cluster(nodes(), script)
    cluster.send(submit(from_yaml(text), params, **fields))
    cluster.run()
    return cluster


def command(text: str = "", **fields: Any) -> Retry:
    return Retry(workflow=1, mended=from_yaml(text) if text else None, **fields)


def preview(cluster: Cluster, text: str = "", **fields: Any) -> RetryPage:
    return retry_preview(State.load(cluster.ledger.rows_of(1)).workflows[1], command(text, **fields))


def retry(cluster: Cluster, text: str = "", **fields: Any) -> list[str] | Refusal:
    """Retry the workflow across a restart, and return the items that ran, or the refusal."""
    before = len(cluster.of(ev.ItemAdmitted))
    (answer,) = cluster.send(command(text, **fields))
    if not isinstance(answer, Done):
        return answer
    cluster.restart()
    cluster.run()
    return sorted(f"{event.attempt.task}{event.attempt.item or ''}" for event in cluster.of(ev.ItemAdmitted)[before:])


def decide(cluster: Cluster, reject: bool = False, task: str = "review") -> None:
    assert isinstance(cluster.send(Approve(workflow=1, task=task, by="lead", reject=reject))[0], Done)
    cluster.run()


# ----------------------------------------------------------------------------------------------------- params and files


def test_a_given_param_stays_even_if_it_equals_a_default() -> None:
    text = "params: {target: staging, other: staging}\ntasks: {t: {run: a}}"
    cluster = ended(text, {"t": FAILS}, {"target": "staging"}, given=("target",))
    retry(cluster, text.replace("staging", "production"))
    retry(cluster, text.replace("staging", "test"), given={"other": "test"})
    retry(cluster, text.replace("staging", "last"))
    assert [event.params for event in cluster.of(ev.WorkflowReopened)] == [
        {"target": "staging", "other": "production"},
        {"target": "staging", "other": "test"},
        {"target": "staging", "other": "test"},
    ]


def test_a_workflow_of_an_earlier_release_warns_that_sdk_reads_are_unknown() -> None:
    text = "params: {lr: 1}\ntasks: {t: {run: a}}"
    cluster = ended(text, {"t": FAILS}, given=None)
    assert not preview(cluster, text).warnings
    assert "ffd.params()" in preview(cluster, text, given={"lr": 2}).warnings[0]


def test_plain_retry_asks_about_edited_files_and_a_later_update_reruns_the_task() -> None:
    text = "tasks: {t: {run: a, foreach: [1, 2], cache: {files: [f]}}, u: {run: a, needs: [t]}}"
    cluster = ended(text, {"t[1]#1": Behaviour(exit_code=1, run_ms=5_000), "u#1": FAILS}, file_digests={"f": "old"})
    assert not preview(cluster, file_digests={"f": "old"}).warnings
    assert "keeps results of t that" in preview(cluster, file_digests={"f": "new"}).warnings[0]
    assert not preview(cluster, file_digests={"f": ""}).older_code, "a task may have deleted its input"
    assert retry(cluster, file_digests={"f": "new"}).field == "may_lose"
    assert retry(cluster, file_digests={"f": "new"}, may_lose=True) == ["t1", "u"]
    assert retry(cluster, text, file_digests={"f": "new"}, may_lose=True) == ["t", "u"], "t1 is a cache hit"


# ---------------------------------------------------------------------------------------------------------- checkpoints

TRAIN = "params: {lr: 1}\ntasks: {t: {run: 'typo ${{ params.lr }}', checkpoint: true, retry: 0, cache: true}}"
SAVES_AND_FAILS = {"t#1": Behaviour(exit_code=1, checkpoint={"step": 9})}


def test_discarding_checkpoints_needs_confirmation() -> None:
    cluster, fixed = ended(TRAIN, SAVES_AND_FAILS), TRAIN.replace("typo", "train")
    page = preview(cluster, fixed)
    assert (page.lost, page.lost_checkpoints, page.resumable) == ((), ("t",), ("t",))
    refusal = retry(cluster, fixed)
    assert "would discard the checkpoints of t" in refusal.message and "--keep-checkpoints" in refusal.hint
    assert retry(cluster, fixed, may_lose=True) == ["t"]
    launch = cluster.launch_requests[attempt("t", 2)]
    assert (launch.restored, launch.forgotten_count, len(cluster.state.result_cache)) == (None, 1, 1)


def test_kept_checkpoints_are_restored_and_the_result_is_not_cached() -> None:
    cluster, fixed = ended(TRAIN, SAVES_AND_FAILS), TRAIN.replace("typo", "train")
    assert retry(cluster, fixed, keep_checkpoints=True) == ["t"]
    launch = cluster.launch_requests[attempt("t", 2)]
    assert "train" in launch.script
    assert (launch.restored, launch.forgotten_count, len(cluster.state.result_cache)) == ({"step": 9}, 0, 0)


@pytest.mark.parametrize(
    ("text", "old", "new"),
    [
        ("tasks: {t: {run: a, checkpoint: true, foreach: [1]}}", "[1]", "[2]"),
        ("tasks: {t: {run: a, checkpoint: true, foreach: [1, 2]}}", "run: a", "run: b"),  # t[1] has a result
        ("tasks: {data: {run: a}, t: {run: a, checkpoint: true, needs: [data]}}", "run: a", "run: b"),
    ],
)
def test_checkpoints_cannot_be_kept_for_other_items_or_other_inputs(text: str, old: str, new: str) -> None:
    cluster = ended(text, {"t[0]#1": Behaviour(exit_code=1, run_ms=5_000)})
    page = preview(cluster, text.replace(old, new), keep_checkpoints=True)
    assert (page.lost_checkpoints, preview(cluster, text.replace(old, new)).resumable) == (("t",), ())
    assert retry(cluster, text.replace(old, new), keep_checkpoints=True).code == "conflict"


@pytest.mark.parametrize(("path", "warns"), [("ck", True), ("'ck-${{ params.lr }}'", False)])
def test_changed_task_with_its_own_checkpoint_path_gets_a_warning(path: str, warns: bool) -> None:
    text = TRAIN.replace("checkpoint: true", f"checkpoint: {{path: {path}}}")
    page = preview(ended(text, {"t": FAILS}, base_dir="/work"), text, given={"lr": 2})
    assert not page.lost_checkpoints and ["checkpoint.path" in warning for warning in page.warnings] == [True] * warns


@pytest.mark.parametrize(
    ("fields", "submission", "may_be_discarded", "may_remain"),
    [
        ("checkpoint: {path: out}", {"code": "c" * 64}, True, False),
        ("checkpoint: {path: '${{ params.dir }}'}", {"code": "c" * 64}, True, False),
        ("checkpoint: {path: out}, inputs: {data: 's3://bucket/key'}", {"base_dir": "/work"}, True, False),
        ("checkpoint: {path: out}", {}, True, False),
        ("checkpoint: {path: out}, workdir: /data", {}, True, True),
        ("checkpoint: {path: '/${{ params.dir }}'}", {"code": "c" * 64}, False, True),
        ("checkpoint: {path: 's3://bucket/out'}", {}, False, True),
    ],
)
def test_checkpoints_behind_a_linked_path_can_be_kept(
    fields: str, submission: dict[str, str], may_be_discarded: bool, may_remain: bool
) -> None:
    text = "params: {dir: out}\ntasks: {t: {run: typo, " + fields + "}}"
    cluster, fixed = ended(text, {"t#1": FAILS}, **submission), text.replace("typo", "train")
    page = preview(cluster, fixed)
    assert page.lost_checkpoints == page.resumable == ("t",) * may_be_discarded
    assert any("old files in `checkpoint.path`" in warning for warning in page.warnings) == may_remain
    assert retry(cluster, fixed, keep_checkpoints=True) == ["t"]
    assert cluster.launch_requests[attempt("t", 2)].forgotten_count == (0 if may_be_discarded else 1)


# ------------------------------------------------------------------------------------------------------------ approvals

SHIP = """
params: {model: v1, base: v1, note: a, ask: true, parts: [1]}
tasks:
  build: {run: 'a ${{ params.base }}'}
  review: {approve: [user:lead], run: a, when: params.ask, foreach: params.parts}
  stage: {needs: {review: not-failed}, run: a}
  deploy: {needs: {stage: not-failed, build: success}, run: 'a ${{ params.model }}'}
  other: {run: 'a ${{ params.note }}'}
"""


@pytest.mark.parametrize(
    ("fields", "asks"),
    [
        ({"text": SHIP, "given": {"model": "v2"}}, True),
        ({"text": SHIP, "given": {"base": "v2"}}, True),
        ({"text": SHIP + "  more: {needs: [deploy], run: a}"}, True),
        ({"task": "build"}, True),
        ({"text": SHIP, "given": {"note": "b"}}, True),  # `deploy` could read it through the SDK
        ({"text": SHIP, "given": {"note": "b"}, "by": "lead"}, False),
        ({"text": SHIP, "given": {"note": "b"}, "is_admin": True}, False),
        ({"text": SHIP.replace("deploy: {", "deploy: {retry: 2, ")}, False),
        ({}, False),
    ],
)
def test_a_change_behind_a_gate_asks_again(fields: dict[str, Any], asks: bool) -> None:
    cluster = ended(SHIP, {"deploy#1": FAILS})
    decide(cluster)
    assert any("review must be approved again" in text for text in preview(cluster, **fields).warnings) == asks
    assert ("deploy" in retry(cluster, may_lose=True, **fields)) != asks
    if asks:
        decide(cluster)
    assert cluster.states()[""] == "succeeded"


def test_a_rejection_starts_only_failure_handlers_even_with_allow_failure() -> None:
    cluster = ended(SHIP + "  tell: {needs: {review: failed}, run: a}\ndefaults: {allow_failure: true}", {})
    decide(cluster, reject=True)
    assert [cluster.states()[name] for name in ("stage", "deploy", "tell")] == ["skipped", "skipped", "succeeded"]


@pytest.mark.parametrize(
    "updated",
    [
        SHIP.replace("approve: [user:lead], ", ""),
        SHIP.replace("user:lead", "user:lead, user:me"),
        SHIP.replace("review", "renamed"),
        SHIP.replace("when: params.ask", "when: 'false'"),
        SHIP.replace("foreach: params.parts", "foreach: 'range(0)'"),
        SHIP.replace("foreach: params.parts", "matrix: {part: [1], other: []}"),
        SHIP.replace("review: {approve", "review: {needs: {build: failed}, approve"),
        SHIP.replace("review: {approve", "review: {needs: [x], approve") + "  x: {run: a, when: 'false'}",
        SHIP.replace("review: not-failed", "review: done"),
        SHIP.replace("stage: not-failed, ", ""),
    ],
)
@pytest.mark.parametrize("sender", [{"by": "lead"}, {"by": "root", "is_admin": True}])
def test_only_an_approver_can_weaken_a_gate(updated: str, sender: dict[str, Any]) -> None:
    cluster = ended(SHIP, {})
    decide(cluster, reject=True)
    assert "removes or weakens the approval of review" in preview(cluster, updated).warnings[0]
    assert retry(cluster, updated, by="me", may_lose=True).code == "forbidden"
    assert isinstance(retry(cluster, updated, **sender), list)
    assert cluster.of(ev.WorkflowReopened)[0].weakened_gates == ("review",)


def test_anyone_can_insert_a_task_behind_a_gate() -> None:
    cluster = ended(SHIP, {})
    decide(cluster, reject=True)
    updated = SHIP.replace("review: not-failed", "check: success") + "  check: {needs: [review], run: a}"
    assert retry(cluster, updated, by="me") == [] and cluster.states()["review"] == "unapproved"


@pytest.mark.parametrize("given", [{"ask": False}, {"parts": []}])
def test_only_an_approver_can_undo_a_rejection_by_skipping_the_gate(given: dict[str, Any]) -> None:
    cluster = ended(SHIP, {})
    decide(cluster, reject=True)
    assert retry(cluster, SHIP, by="me", given=given) == []
    assert retry(cluster, SHIP, by="me", given={"model": "v2"}) == []
    assert retry(cluster, by="me", task="review", may_lose=True) == []
    assert retry(cluster, SHIP, by="lead", task="review", may_lose=True) == ["deploy", "stage"]


@pytest.mark.parametrize("given", [{"ask": False}, {"parts": []}, {"base": "none"}])
@pytest.mark.parametrize(("allowed", "state"), [("false", "failed"), ("true", "succeeded")])
def test_skipping_a_rejected_gate_keeps_the_workflow_state(given: dict[str, Any], allowed: str, state: str) -> None:
    text = SHIP.replace("build: {", "build: {when: params.base != 'none', ")
    text = text.replace("review: {approve", f"review: {{needs: [build], allow_failure: {allowed}, approve")
    cluster = ended(text, {})
    decide(cluster, reject=True)
    assert cluster.states()[""] == state
    assert retry(cluster, text, by="me", given=given, may_lose=True) == []
    assert cluster.states()[""] == state
    retry(cluster, text, by="lead", task="build", may_lose=True)
    assert cluster.states()[""] == "succeeded"


def test_a_rejection_outlives_a_cancelled_request_and_ends_with_an_approval() -> None:
    cluster = ended(SHIP, {})
    decide(cluster, reject=True)
    retry(cluster, by="me")
    cluster.send(Cancel(workflow=1))
    assert retry(cluster, SHIP, by="me", given={"ask": False}) == []
    retry(cluster, SHIP, by="me", given={"ask": True})
    decide(cluster)
    assert cluster.states()["deploy"] == "succeeded"


# ------------------------------------------------------------------------------------------------------------- one task

BRANCHES = """
fail_fast: false
tasks:
  good: {run: a}
  a: {run: a, needs: [good], foreach: [1, 2]}
  after_a: {run: a, needs: [a]}
  b: {run: a}
  both: {run: a, needs: [a, b]}
finally:
  f: {run: a, when: 'run.state == "failed"'}
"""


def test_retry_of_one_task_leaves_other_failures_in_place() -> None:
    cluster = ended(BRANCHES, {"a[1]#1": FAILS, "b#1": FAILS})
    assert retry(cluster, task="a") == ["a1", "after_a", "f"]
    assert (cluster.states()[""], cluster.of(ev.WorkflowEnded)[-1].cause.task) == ("failed", "b")
    assert retry(cluster, task="b") == ["b", "both"] and cluster.states()[""] == "succeeded"


def test_retry_of_one_task_includes_the_tasks_that_its_failure_cancelled() -> None:
    cluster = ended("fail_fast: true\ntasks: {a: {run: a}, b: {run: a}}", {"a#1": FAILS, "b": Behaviour(run_ms=9_000)})
    assert retry(cluster, task="a") == ["a", "b"] and cluster.states()[""] == "succeeded"


def test_a_workflow_with_a_cancelled_task_does_not_succeed() -> None:
    cluster = Cluster(nodes())
    cluster.send(submit(from_yaml("tasks: {a: {run: a}, b: {run: a}}")), Cancel(workflow=1))
    cluster.run()
    assert retry(cluster, task="a") == ["a"] and cluster.states()[""] == "failed"
    assert retry(cluster) == ["b"] and cluster.states()[""] == "succeeded"


def test_retry_of_a_successful_task_needs_confirmation() -> None:
    cluster = ended(BRANCHES, {})
    assert "would discard the results of b, both" in retry(cluster, task="b").message
    assert retry(cluster, task="b", may_lose=True) == ["b", "both"]


def test_retry_of_an_allowed_failure_reruns_it_although_another_task_failed() -> None:
    text = "tasks: {trial: {run: a, foreach: [1, 2], allow_failure: true}, best: {run: a, needs: [trial]}}"
    cluster = ended(text, {"trial[1]#1": FAILS, "best#1": FAILS})
    assert retry(cluster, task="trial") == ["best", "trial1"] and cluster.states()[""] == "succeeded"


def test_retry_of_a_sub_workflow_reruns_its_failed_tasks() -> None:
    text = "fail_fast: false\ntasks: {m: {use: {tasks: {a: {run: a}, b: {run: a, needs: [a]}}}}, m_x: {run: a}}"
    cluster = ended(text, {"m__b#1": FAILS, "m_x": FAILS})
    assert retry(cluster, task="m") == ["m__b"]
    assert retry(cluster, task="m", may_lose=True) == ["m__a", "m__b"]


def test_retry_of_a_finally_task_keeps_the_result_of_the_main_tasks() -> None:
    cluster = ended(BRANCHES, {"b": FAILS, "f#1": FAILS})
    assert retry(cluster, task="f") == ["f"] and cluster.states()[""] == "failed"


@pytest.mark.parametrize(
    ("task", "code", "hint"), [("both", "conflict", "retry demo.1/b"), ("god", "not_found", "good")]
)
def test_a_task_that_cannot_run_is_refused(task: str, code: str, hint: str) -> None:
    refusal = retry(ended(BRANCHES, {"b": FAILS}), task=task, may_lose=True)
    assert refusal.code == code and hint in refusal.hint
