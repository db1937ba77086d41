"""Test how a retry with an updated workflow file affects results, parameters and attempt numbers."""

from typing import Any

import pytest

from ffd.core.commands import Done, Retry
from ffd.core.spec import Spec
from ffd.core.workflow.retries.retry_plan import plan_retry
from ffd.core.workflow.retries.spec_diff import diff_spec
from ffd.errors import Refusal
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

BEFORE = """
params: {lr: 1, seed: 7, data: {type: string}}
tasks:
  a: {run: make, outputs: {x: int}}
  b: {run: 'train ${{ params.lr }}', needs: [a]}
  c: {run: 'eval ${{ params.seed }}'}
  bad: {run: "false"}
"""


def run_to_end(text: str = BEFORE, **params: Any) -> Cluster:
    cluster = Cluster(nodes(), {"bad": Behaviour(exit_code=1, run_ms=5_000)})
    cluster.send(submit(from_yaml(text), {"data": "here", **params}))
    cluster.run()
    return cluster


def preview(cluster: Cluster, updated: Spec, **params: Any) -> tuple[dict[str, Any], list[str], tuple[str, ...]]:
    """Return the retry's parameters, the tasks that it reruns, and the tasks whose results it discards."""
    state = type(cluster.state).load(cluster.ledger.rows_of(1))
    change = diff_spec(state.workflows[1], updated, params)
    plan = plan_retry(state.workflows[1], change)
    return change.params, list(plan.names()), plan.lost


@pytest.mark.parametrize(
    ("old", "new", "rerun", "lost"),
    [
        ("", "", ["bad"], ()),
        ('run: "false"', 'run: "true"', ["bad"], ()),
        ("run: make,", "run: make, retry: 3, timeout: 1h, resources: {cpus: 2}, max_parallel: 2,", ["bad"], ()),
        ("run: make,", "run: other,", ["a", "b", "bad"], ("a", "b")),
        ("run: make,", "run: make, image: x,", ["a", "b", "bad"], ("a", "b")),
        ("lr: 1,", "lr: 2,", ["b", "bad"], ("b",)),
        ("seed: 7,", "seed: 7, more: 8,", ["bad"], ()),
        ("  c: {run", "  d: {run", ["d", "bad"], ("c",)),
        ('run: "false"', 'run: "false", allow_failure: true', ["bad"], ()),
        ("  bad: {", "finally:\n  bad: {", ["bad"], ()),
    ],
)
def test_task_keeps_results_if_definition_is_unchanged(
    old: str, new: str, rerun: list[str], lost: tuple[str, ...]
) -> None:
    assert old in BEFORE
    result = preview(run_to_end(), from_yaml(BEFORE.replace(old, new, 1) if old else BEFORE))
    assert result[1:] == (rerun, lost)


def test_changing_partly_succeeded_fanout_reports_lost_results() -> None:
    """A retry must not silently discard the successful items of a failed sweep."""
    text = "fail_fast: false\ntasks:\n  sweep: {foreach: [1, 2, 3], run: 'train'}\n  next: {needs: [sweep], run: pick}"
    cluster = Cluster(nodes(), {"sweep[1]": Behaviour(exit_code=1)})
    cluster.send(submit(from_yaml(text)))
    cluster.run()
    assert preview(cluster, from_yaml(text))[1:] == (["next", "sweep"], ())
    assert preview(cluster, from_yaml(text.replace("'train'", "'train better'")))[1:] == (["sweep", "next"], ("sweep",))
    assert preview(cluster, from_yaml("tasks: {other: {run: x}}"))[1:] == (["other"], ("sweep",))


def test_retry_keeps_explicit_params_and_applies_new_defaults() -> None:
    cluster = run_to_end(seed=9)
    updated = from_yaml(BEFORE.replace("lr: 1, seed: 7", "lr: 2, seed: 8"))
    assert preview(cluster, updated)[0] == {"lr": 2, "seed": 9, "data": "here"}
    assert preview(cluster, updated, seed=7, lr=1) == ({"lr": 1, "seed": 7, "data": "here"}, ["c", "bad"], ("c",))
    with pytest.raises(Refusal, match="parameter `seed`"):
        preview(cluster, from_yaml(BEFORE.replace("seed: 7", "seed: text")))


def test_removed_and_restored_task_does_not_reuse_attempt_numbers() -> None:
    """The removed task's rows are still stored. A restart must not mistake them for current rows."""
    cluster = run_to_end()
    without = from_yaml(BEFORE.replace("  c: {run: 'eval ${{ params.seed }}'}\n", ""))
    for document in (without, from_yaml(BEFORE)):
        (answer,) = cluster.send(Retry(workflow=1, mended=document, may_lose=True))
        assert isinstance(answer, Done)
        cluster.restart()
        cluster.run()
    numbers = [attempt.attempt for attempt in cluster.launch_requests if attempt.task == "c"]
    assert numbers == [1, 2]
    assert sorted(type(cluster.state).load(cluster.ledger.rows_of(1)).workflows[1].tasks) == ["a", "b", "bad", "c"]


def test_retry_of_succeeded_workflow_suggests_resubmitting() -> None:
    cluster = run_to_end("{params: {data: {type: string}}, tasks: {a: {run: make}}}")
    with pytest.raises(Refusal, match="nothing to retry") as raised:
        plan_retry(type(cluster.state).load(cluster.ledger.rows_of(1)).workflows[1])
    assert "submit it again" in raised.value.hint
