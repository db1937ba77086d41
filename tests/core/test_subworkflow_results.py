"""Test the results that a sub-workflow declares in its top-level `outputs`."""

import json
from typing import Any

import pytest

from ffd.compiler.source import compile_source
from ffd.core import events as ev
from ffd.core.commands import Retry
from ffd.core.model import AttemptId
from ffd.core.spec import Spec
from ffd.core.workflow.expr_context import output_values
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

pytestmark = pytest.mark.safety

LOSS = {"run": "x", "outputs": {"loss": "float"}}
MODEL = {"run": "x", "artifacts": {"model": {"path": "model"}}}
TWO = {"a": LOSS, "bb": LOSS}


def expr(source: str) -> str:
    return "${{ " + source + " }}"


def child(tasks: dict[str, Any], **results: str) -> dict[str, Any]:
    return {"params": {"k": 1}, "tasks": tasks, "outputs": {name: expr(each) for name, each in results.items()}}


def reader(source: str, **fields: Any) -> dict[str, Any]:
    return {"call": "m:f", "with": {"value": expr(source)}, **fields}


def spec_of(**tasks: Any) -> Spec:
    return from_yaml(json.dumps({"fail_fast": False, "tasks": tasks}))


def run(*specs: Spec, fails: str = "") -> Cluster:
    """Run the workflows in turn. A task's loss is the length of its own name, and its model is at its full name."""

    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        model = {"uri": f"/work/{attempt.task}", "size": 7, "sha256": "a" * 64}
        values = {"loss": str(len(attempt.task.split("__")[-1])), "model": json.dumps(model)}
        task = next(each for each in specs[attempt.workflow - 1].tasks if each.name == attempt.task)
        return Behaviour(outputs={name: values[name] for name in task.outputs}, exit_code=int(attempt.task == fails))

    cluster = Cluster(nodes(2), behave)
    for spec in specs:
        cluster.send(submit(spec))
        cluster.run()
    return cluster


def launches(cluster: Cluster) -> list[Any]:
    return [launch for attempt, launch in cluster.launch_requests.items() if attempt.task == "show"]


def shown(cluster: Cluster) -> list[Any]:
    return [launch.with_["value"] for launch in launches(cluster)]


def sweep(use: dict[str, Any], items: list[int]) -> dict[str, Any]:
    return {"use": use, "foreach": items, "with": {"k": expr("item")}}


BRANCHES = {"a": LOSS | MODEL | {"when": "params.k == 1"}, "bb": LOSS | MODEL | {"when": "params.k != 1"}}
CHOICE = child(
    BRANCHES,
    loss="params.k == 1 ? tasks.a.outputs.loss : tasks.bb.outputs.loss",
    model="params.k == 1 ? tasks.a.artifacts.model : tasks.bb.artifacts.model",
)
NESTED = child(
    {"s": sweep(CHOICE, [2, 1])},
    loss="tasks.s.outputs.loss",
    best="tasks.s.artifacts.model[argmin(tasks.s.outputs.loss)]",
)
TWICE = {"x": {"use": child({"a": LOSS})}, "y": {"use": child({"a": LOSS})}}


@pytest.mark.parametrize(
    ("task", "attribute", "expected"),
    [
        ({"use": child(TWO, loss="tasks.bb.outputs.loss")}, "outputs.loss", 2),
        ({"use": child({"a": LOSS}, loss="tasks.a.outputs.loss + 4.0")}, "outputs.loss", 5),
        ({"use": child({"a": LOSS}, other="3")}, "outputs.loss", 1),
        ({"use": child(TWO, text="'tasks.a.artifacts.b'")}, "outputs.text", "tasks.a.artifacts.b"),
        ({"use": child(TWICE, loss="tasks.x.outputs.loss + tasks.y.outputs.loss")}, "outputs.loss", 2),
        ({"use": CHOICE}, "artifacts.model.size", 7),
        (sweep(CHOICE, []), "outputs.loss", []),
        (sweep(CHOICE, [2]), "outputs.loss", [2]),
        (sweep(CHOICE, [2, 1]), "succeeded.artifacts.model.uri", ["/work/t_0__bb", "/work/t_1__a"]),
        (sweep(child(BRANCHES, loss="tasks.a.outputs.loss"), [2, 1]), "succeeded.outputs.loss", [1]),
        ({"use": NESTED}, "artifacts.best.uri", "/work/t__s_1__a"),
        (sweep(NESTED, [1, 2]), "outputs.loss", [[2, 1], [2, 1]]),
        (sweep(child({"a": LOSS}, k="params.k"), list(range(65))), "outputs.k", list(range(65))),
        (sweep(child({"a": LOSS}), list(range(65))), "outputs.loss", [1] * 65),
    ],
)
def test_the_parent_reads_the_result(task: dict[str, Any], attribute: str, expected: Any) -> None:
    assert shown(run(spec_of(t=task, show=reader(f"tasks.t.{attribute}")))) == [expected]


def test_succeeded_leaves_out_a_failed_copy() -> None:
    show = reader("[tasks.t.succeeded.item, tasks.t.succeeded.outputs.loss]", needs={"t": "done"})
    assert shown(run(spec_of(t=sweep(CHOICE, [3, 1, 5]), show=show), fails="t_0__bb")) == [[[1, 5], [1, 2]]]


def test_a_result_without_a_value_fails_its_reader_with_the_reason() -> None:
    use = child(BRANCHES, loss="tasks.bb.outputs.loss")
    cluster = run(spec_of(t={"use": use}, show=reader("tasks.t.outputs.loss")))
    assert "t__bb was skipped" in cluster.of(ev.WorkflowEnded)[0].cause.message


@pytest.mark.parametrize(
    ("outputs", "message"),
    [
        ({"loss": "float"}, "expected an expression"),
        ({"a.b": expr("1")}, "name"),
        ({"x": expr("tasks.a.outputs.los")}, "declares no output `los`"),
        ({"x": expr("tasks.a.artifacts.loss")}, "declares no artifact `loss`"),
        ({"x": expr("tasks.tidy.state")}, "`finally` tasks run after"),
        ({"x": expr("tasks.inner.outputs.loss")}, "ambiguous"),
        ({"x": expr("item")}, "only available"),
        ({"x": "a${{ 1 }}"}, "single expression"),
        ({"x": "${{ 1"}, "never closed"),
        ({f"x{n}": expr("1") for n in range(2_000)}, "outputs_count"),
    ],
)
def test_a_bad_result_is_refused_in_a_sub_workflow(outputs: dict[str, str], message: str) -> None:
    document = {"tasks": {"a": LOSS, "inner": {"use": child(TWO)}}, "finally": {"tidy": LOSS}, "outputs": outputs}
    (fault,) = compile_source(json.dumps({"tasks": {"t": {"use": document}}}).encode(), "main.json").faults
    assert message in fault.message
    as_main = compile_source(json.dumps(document).encode(), "main.json")
    assert not as_main.faults
    assert len(as_main.warnings) == (message not in ("name", "`finally` tasks run after"))


@pytest.mark.parametrize("is_cached", [False, True])
@pytest.mark.parametrize("edited", ["a", "bb", "neither"])
@pytest.mark.parametrize("source", ["tasks.a.outputs.loss", "tasks.a.artifacts.model.uri", "tasks.a.state"])
def test_a_reader_hits_the_cache_as_it_would_without_use(source: str, edited: str, is_cached: bool) -> None:
    before = dict.fromkeys(TWO, LOSS | MODEL | {"cache": is_cached})
    after = {name: task | {"run": "y"} if name == edited else task for name, task in before.items()}
    flat, nested = [], []
    for tasks in (before, after):
        flat.append(spec_of(**tasks, show=reader(source, cache=True, needs={"a": "success"})))
        use = child({"inner": sweep(child(tasks, x=source), [1, 2])}, y="tasks.inner.outputs.x")
        nested.append(spec_of(t={"use": use}, show=reader("tasks.t.outputs.y", cache=True)))
    assert len(launches(run(*nested))) == len(launches(run(*flat)))


def test_a_cache_key_covers_a_path_that_is_passed_through_a_sub_workflow() -> None:
    use = child({"a": LOSS}, both="[params.k, tasks.a.outputs.loss]") | {"params": {"k": ""}}
    through = {"use": use, "with": {"k": expr("tasks.make.artifacts.model.uri")}}
    show = reader("tasks.t.outputs.both", cache=True)
    specs = [spec_of(make=MODEL | {"run": script, "cache": True}, t=through, show=show) for script in "xxy"]
    assert [launch.attempt.workflow for launch in launches(run(*specs))] == [1, 3]


def test_the_chosen_artifact_is_verified_before_its_reader_starts() -> None:
    (launch,) = launches(run(spec_of(t={"use": NESTED}, show=reader("tasks.t.artifacts.best.uri"))))
    assert [(each.task, each.name) for each in launch.inputs] == [("t__s_1__a", "model")]


@pytest.mark.parametrize(
    ("source", "k", "expected"), [("params.k", 1, [1]), ("params.k", 2, [1, 2]), ("params.k + 2", 1, [1, 3])]
)
def test_a_retry_reruns_the_reader_of_a_changed_result(source: str, k: int, expected: list[int]) -> None:
    def version(source: str, k: int) -> Spec:
        use = child({"inner": {"use": child(TWO, x=source), "with": {"k": k}}}, y="tasks.inner.outputs.x")
        return spec_of(t={"use": use}, show=reader("tasks.t.outputs.y"), last={"run": "x", "needs": ["show"]})

    cluster = run(version("params.k", 1), fails="last")
    cluster.send(Retry(workflow=1, mended=version(source, k), may_lose=True))
    cluster.restart()
    cluster.run()
    assert shown(cluster) == expected


def test_the_sdk_and_the_views_get_the_results_and_not_the_outputs_that_they_hide() -> None:
    use = child(BRANCHES, loss="tasks.bb.outputs.loss", model="4")
    cluster = run(spec_of(t={"use": use}, show={"run": "x", "needs": ["t"], "approve": ["group:reviewers"]}))
    assert output_values(cluster.state.workflows[1], "t") == {"model": 4}


@pytest.mark.slow
def test_a_long_chain_passes_a_value_on() -> None:
    use = child({"a": LOSS}, k="params.k + 1")
    chain = {f"t{n + 1}": {"use": use, "with": {"k": expr(f"tasks.t{n}.outputs.k")}} for n in range(250)}
    assert shown(run(spec_of(t0={"use": use}, **chain, show=reader("tasks.t250.outputs.k")))) == [252]
