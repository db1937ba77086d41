"""Test a run's results, and the items that stand for the copies of a sub-workflow."""

import json
from typing import Any

import pytest
from msgspec.structs import replace

from ffd.compiler.source import compile_source
from ffd.core.model import AttemptId
from ffd.core.spec import Spec
from ffd.core.state.apply import State
from ffd.core.trials.best_trial import best_trial
from ffd.core.trials.run_results import RunResults, run_results
from ffd.errors import Refusal
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.why import explain
from ffd.views.workflows import item_pages, task_pages, workflow_page

pytestmark = pytest.mark.safety

LOSS = {"run": "x", "outputs": {"loss": "float"}}
FIT = {**LOSS, "artifacts": {"model": {"path": "model"}}}
PLAN = {"run": "x", "outputs": {"ks": "json"}}
KS = [5, 6, 7]
SEARCHED = {"params": {"k": 0}, "tasks": {"fit": {**FIT, "allow_failure": True}}}
DECLARED = {
    **SEARCHED,
    "outputs": {"loss": "${{ tasks.fit.outputs.loss + 0.0 }}", "model": "${{ tasks.fit.artifacts.model }}"},
}
SWEEPS = {
    "task": {**FIT, "allow_failure": True, "foreach": KS},
    "searched": {"use": SEARCHED, "foreach": KS, "with": {"k": "${{ item }}"}},
    "declared": {"use": DECLARED, "foreach": KS, "with": {"k": "${{ item }}"}},
    "computed": {"use": DECLARED, "foreach": "tasks.plan.outputs.ks", "with": {"k": "${{ item }}"}},
}


def document(tasks: dict[str, Any], **results: str) -> str:
    outputs = {name: "${{ " + source + " }}" for name, source in results.items()}
    return json.dumps({"fail_fast": False, "tasks": tasks, "outputs": outputs})


def model(index: int) -> dict[str, Any]:
    return {"uri": f"/work/{index}", "size": 7, "sha256": "a" * 64}


def start(spec: Spec, failing: int = -1) -> Cluster:
    """Submit a workflow in which trial i has the loss 10 - i, and the trial `failing` fails."""

    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        if attempt.task == "plan":
            return Behaviour(outputs={"ks": json.dumps(KS)})
        index = attempt.item
        if attempt.task.startswith("trial_"):
            index = int(attempt.task.split("_")[1])
        outputs = {"loss": str(10 - index), "model": json.dumps(model(index))}
        return Behaviour(outputs=outputs, exit_code=int(index == failing))

    cluster = Cluster(nodes(2), behave)
    cluster.send(submit(spec))
    return cluster


def finish(cluster: Cluster) -> State:
    """Run the workflow to its end, and load it from its stored rows."""
    cluster.run()
    return State.load(cluster.ledger.rows_of(1), cluster.limits)


def run(text: str, failing: int = -1) -> State:
    return finish(start(from_yaml(text), failing))


def results_of(text: str, failing: int = -1) -> RunResults:
    return run_results(run(text, failing).workflows[1])


@pytest.mark.parametrize("form", SWEEPS)
def test_a_sweep_has_the_same_results_and_items_in_every_form(form: str) -> None:
    text = document(
        {"plan": PLAN, "trial": SWEEPS[form]},
        losses="tasks.trial.outputs.loss",
        best="tasks.trial.artifacts.model[argmin(tasks.trial.outputs.loss)]",
        k="tasks.trial.succeeded.item[argmin(tasks.trial.succeeded.outputs.loss)]",
        sizes="tasks.trial.succeeded.artifacts.model.size",
        indexes="tasks.trial.succeeded.index",
    )
    expected = {"losses": [10.0, 9.0, 8.0], "best": model(2), "k": 7, "sizes": [7, 7, 7], "indexes": [0, 1, 2]}
    assert results_of(text) == (expected, {})

    state = run(text, failing=2)
    values, missing = run_results(state.workflows[1])
    assert values == {"k": 6, "sizes": [7, 7], "indexes": [0, 1]}
    assert list(missing) == ["losses", "best"]
    assert "`tasks.trial.outputs.loss` has no value: trial" in missing["losses"]
    pages = item_pages(state, 1, "trial")
    assert [(page.item, page.values, page.state) for page in pages] == [
        (0, {"item": 5}, "succeeded"),
        (1, {"item": 6}, "succeeded"),
        (2, {"item": 7}, "failed"),
    ]
    assert pages[1].outputs == {"loss": 9.0, "model": model(1)}
    assert pages[2].cause is not None
    assert pages[2].cause.exit_code == 1
    assert [page.item for page in item_pages(state, 1, "trial", after=0, limit=1)] == [1]
    assert [page.item for page in item_pages(state, 1, "trial", only_state="failed")] == [2]
    task = task_pages(state, 1)[-1]
    assert (task.copy_count or task.item_count) == 3
    live = state.workflows[1]
    live.row.labels = {"ffd-minimize": "trial.loss"}
    assert best_trial(live) == ("trial", 1, "loss", 9.0)


def test_a_copy_shows_only_its_declared_results_and_only_once_it_has_succeeded() -> None:
    inner = {"tasks": {"a": LOSS, "b": {**FIT, "needs": ["a"]}}, "outputs": {"first": "${{ tasks.a.outputs.loss }}"}}
    cluster = start(from_yaml(document({"trial": {"use": inner, "matrix": {"k": [1, 2]}}, "once": {"use": inner}})))
    early = item_pages(cluster.state, 1, "trial")
    assert [(page.state in ("succeeded", "failed"), page.outputs) for page in early] == [(False, {})] * 2
    state = finish(cluster)
    page = item_pages(state, 1, "trial")[1]
    assert (page.values, page.outputs, page.task_prefix) == ({"matrix": {"k": 2}}, {"first": 9.0}, "trial_1__")
    assert item_pages(state, 1, "once") == []


@pytest.mark.parametrize("count", [3, 80])  # 80 copies are too many to list in one expression
def test_results_change_nothing_in_the_compiled_tasks(count: int) -> None:
    inner = {"tasks": {"fit": {**FIT, "cache": True}}}
    reader = {"run": "echo ${{ tasks.trial.succeeded.index }}", "cache": True}
    tasks = {"trial": {"use": inner, "foreach": list(range(count))}, "pick": reader}
    text = document(tasks, best="min(tasks.trial.outputs.loss)", models="tasks.trial.succeeded.artifacts.model")
    assert replace(from_yaml(text), run_results={}) == from_yaml(document(tasks))
    values, missing = results_of(text)
    assert (values["best"], len(values["models"]), missing) == (11.0 - count, count, {})


@pytest.mark.parametrize(
    ("source", "reason", "is_known_early"),
    [
        ("tasks.fit.outputs.lost", "declares no output `lost`", True),
        ("tasks.fit.outputs.loss +", "", True),
        ("tasks.two.outputs.loss", "several tasks in sub-workflow `two`", True),
        ("tasks.two.attempts", "has no `attempts`", True),
        ("tasks.never.outputs.loss", "never was skipped", False),
        ("1 / (tasks.fit.attempts - 1)", "zero", False),
    ],
)
def test_a_result_without_a_value_has_a_reason_and_fails_nothing(
    source: str, reason: str, is_known_early: bool
) -> None:
    tasks = {"fit": LOSS, "never": {**LOSS, "when": "false"}, "two": {"use": {"tasks": {"a": LOSS, "b": LOSS}}}}
    text = document(tasks, bad=source, good="tasks.fit.outputs.loss", state="tasks.two.state")
    compiled = compile_source(text.encode(), "w.json")
    warnings = [each.message for each in compiled.warnings if "will lack the result" in each.message]
    assert len(warnings) == is_known_early
    state = run(text)
    page = workflow_page(state, 1)
    assert (page.state, page.result_count) == ("succeeded", 3)
    values, missing = run_results(state.workflows[1])
    assert values == {"good": 10.0, "state": "succeeded"}
    assert list(missing) == ["bad"]
    assert reason in missing["bad"]


def test_a_result_can_read_a_finally_task() -> None:
    text = json.dumps({**json.loads(document({"fit": LOSS}, last="tasks.end.outputs.loss")), "finally": {"end": LOSS}})
    assert results_of(text) == ({"last": 10.0}, {})


def test_a_failed_run_has_no_partial_results() -> None:
    text = document({"trial": {**LOSS, "foreach": KS}}, best="min(tasks.trial.succeeded.outputs.loss)")
    assert results_of(text, failing=2) == ({}, {"best": "the run has not succeeded; its state is failed"})


def test_a_result_above_the_size_limit_leaves_room_for_the_others() -> None:
    text = document({"fit": FIT}, model="tasks.fit.artifacts.model", loss="tasks.fit.outputs.loss")
    values, missing = run_results(run(text).workflows[1], max_bytes=50)
    assert values == {"loss": 10.0}
    assert "all results together may take 50;" in missing["model"]


@pytest.mark.parametrize("form", ["searched", "declared", "computed"])
def test_why_explains_each_copy_by_its_own_state(form: str) -> None:
    state = run(document({"plan": PLAN, "trial": SWEEPS[form]}), failing=1)
    good, bad = (explain(state, 1, "trial", item, 0).answer for item in (0, 1))
    assert good and bad
    assert (good.summary, good.actions) == ("demo.1/trial[0] succeeded.", ())
    assert (bad.state, bad.actions) == ("failed", ("look at trial_1__fit: ffd why demo.1/trial_1__fit",))
    with pytest.raises(Refusal, match="has no item 3"):
        explain(state, 1, "trial", 3, 0)
