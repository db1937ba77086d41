"""A retry with a mended document: what its tasks keep, with which params it goes on, and what is never mixed up."""

from __future__ import annotations

from typing import Any

import pytest

from ffd.core.commands import Done, Retry
from ffd.core.spec import Spec
from ffd.core.workflow.retry_plan import plan_retry
from ffd.core.workflow.spec_diff import diff_spec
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


def ended(text: str = BEFORE, **params: Any) -> Cluster:
    cluster = Cluster(nodes(), {"bad": Behaviour(exit_code=1, run_ms=5_000)})
    cluster.send(submit(from_yaml(text), {"data": "here", **params}))
    cluster.run()
    return cluster


def preview(cluster: Cluster, mended: Spec, **given: Any) -> tuple[dict[str, Any], list[str], tuple[str, ...]]:
    """Its params, what runs again, what is lost."""
    state = type(cluster.state).load(cluster.ledger.rows_of(1))
    change = diff_spec(state.workflows[1], mended, given)
    again = plan_retry(state.workflows[1], change)
    return change.params, list(again.names()), again.lost


@pytest.mark.parametrize(
    ("old", "new", "again", "lost"),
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
def test_a_task_keeps_what_it_made_while_it_does_what_it_did(
    old: str, new: str, again: list[str], lost: tuple[str, ...]
) -> None:
    assert old in BEFORE
    found = preview(ended(), from_yaml(BEFORE.replace(old, new, 1) if old else BEFORE))
    assert found[1:] == (again, lost)


def test_items_that_had_succeeded_are_lost_to_a_change_of_their_task() -> None:
    """Hours of a sweep of which one item failed are not thrown away without a word."""
    text = "fail_fast: false\ntasks:\n  sweep: {foreach: [1, 2, 3], run: 'train'}\n  next: {needs: [sweep], run: pick}"
    cluster = Cluster(nodes(), {"sweep[1]": Behaviour(exit_code=1)})
    cluster.send(submit(from_yaml(text)))
    cluster.run()
    assert preview(cluster, from_yaml(text))[1:] == (["next", "sweep"], ())
    assert preview(cluster, from_yaml(text.replace("'train'", "'train better'")))[1:] == (["sweep", "next"], ("sweep",))
    assert preview(cluster, from_yaml("tasks: {other: {run: x}}"))[1:] == (["other"], ("sweep",))


def test_params_keep_what_was_given_and_get_new_defaults() -> None:
    cluster = ended(seed=9)
    mended = from_yaml(BEFORE.replace("lr: 1, seed: 7", "lr: 2, seed: 8"))
    assert preview(cluster, mended)[0] == {"lr": 2, "seed": 9, "data": "here"}
    assert preview(cluster, mended, seed=7, lr=1) == ({"lr": 1, "seed": 7, "data": "here"}, ["c", "bad"], ("c",))
    with pytest.raises(Refusal, match="param `seed`"):
        preview(cluster, from_yaml(BEFORE.replace("seed: 7", "seed: text")))


def test_a_task_that_comes_back_never_uses_an_attempt_twice() -> None:
    """Its rows are still stored, and a restart must not take them for those of now."""
    cluster = ended()
    without = from_yaml(BEFORE.replace("  c: {run: 'eval ${{ params.seed }}'}\n", ""))
    for document in (without, from_yaml(BEFORE)):
        (answer,) = cluster.send(Retry(workflow=1, mended=document, may_lose=True))
        assert isinstance(answer, Done)
        cluster.restart()
        cluster.run()
    numbers = [attempt.attempt for attempt in cluster.launch_requests if attempt.task == "c"]
    assert numbers == [1, 2]
    assert sorted(type(cluster.state).load(cluster.ledger.rows_of(1)).workflows[1].tasks) == ["a", "b", "bad", "c"]


def test_where_all_succeeded_the_refusal_says_how_to_run_it_again() -> None:
    cluster = ended("{params: {data: {type: string}}, tasks: {a: {run: make}}}")
    with pytest.raises(Refusal, match="nothing to retry") as refused:
        plan_retry(type(cluster.state).load(cluster.ledger.rows_of(1)).workflows[1])
    assert "submit it again" in refused.value.hint
