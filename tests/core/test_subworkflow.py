"""Test that a workflow behaves the same as a sub-workflow (`use`) as it does on its own.

See `golden/document/use_*` for validation errors and `golden/semantics/use*` for execution transcripts.
"""

from collections.abc import Mapping
from typing import Any

import pytest

from ffd.compiler import Compiled, DocumentLimits, Given, resolve_params
from ffd.compiler.source import compile_source
from ffd.core.effects import Launch
from ffd.core.spec import Spec
from ffd.testing.builders import attempt, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views import workflows

TRAIN = """
params: {lr: 0.1, gpus: 0, conf: {type: map, default: {}}}
tasks:
  load: {command: [load, "${{ params.lr }}"], outputs: {rows: int}}
  fit:
    needs: [load]
    command: [fit, "${{ tasks.load.outputs.rows }}", "${{ params.conf }}"]
    resources: {gpus: "${{ params.gpus }}"}
    outputs: {loss: float}
"""


def compiled(text: str, overrides: Given | None = None, **limits: int) -> Compiled:
    documents = {"train.yaml": TRAIN.encode(), "twice.yaml": TWICE.encode()}
    return compile_source(
        text.encode(), "main.yaml", documents=documents, given=overrides, limits=DocumentLimits(**limits)
    )


def spec_of(text: str, overrides: Given | None = None) -> Spec:
    result = compiled(text, overrides)
    assert result.spec is not None, result.faults
    return result.spec


def first_error(text: str, **limits: int) -> str:
    result = compiled(text, **limits)
    assert result.spec is None
    return result.faults[0].message


def run(spec: Spec, outputs: Mapping[str, Mapping[str, Any]]) -> dict[str, tuple[str, ...]]:
    """Run the workflow and return each task's argv."""
    cluster = Cluster(nodes(), {f"{name}#1": Behaviour(outputs=values) for name, values in outputs.items()})
    cluster.send(submit(spec))
    cluster.run()
    return {launch.attempt.task: launch.argv for launch in cluster.effects if isinstance(launch, Launch)}


TWICE = """
params: {lr: 0.3}
tasks:
  one: {use: train.yaml, with: {lr: "${{ params.lr }}"}}
  two: {use: train.yaml, needs: [one], with: {lr: "${{ tasks.one.outputs.loss }}"}}
"""


def test_subworkflow_params_have_qualified_names() -> None:
    """Users can override nested parameters by qualified name, including those that are resolved at submission."""
    main = "tasks: {a: {use: twice.yaml, with: {lr: 0.7}}}"
    names = {"a__lr", "a__one__lr", "a__one__gpus", "a__one__conf", "a__two__gpus", "a__two__conf"}
    spec = spec_of(main)
    assert {param.name for param in spec.params} == names
    assert resolve_params(spec, {})["a__one__lr"] == 0.7
    overrides = Given(texts={"a__one__gpus": "2", "a__lr": "0.9"})
    spec = spec_of(main, overrides)
    assert [task.resources.gpu_count for task in spec.tasks if task.name.endswith("fit")] == [2, 0]
    assert resolve_params(spec, overrides.texts, from_text=True)["a__one__lr"] == 0.9


def test_compiler_reports_whether_spec_depends_on_params() -> None:
    """The daemon needs this flag because it caches compiled workflows."""
    assert not compiled("tasks: {a: {use: {tasks: {b: {run: b}}}, with: {}}}").by_params
    assert compiled("params: {x: 1}\ntasks: {a: {use: train.yaml, with: {lr: '${{ params.x }}'}}}").by_params
    assert compiled("tasks: {a: {use: train.yaml}}").by_params  # Its `resources` use a parameter.


@pytest.mark.parametrize(
    ("value", "argument"),
    [
        ("{a: 1, b: [x, -2.5]}", '{"a":1,"b":["x",-2.5]}'),
        ("{a: '${{ tasks.first.outputs.n }}'}", '{"a":7}'),
        ("{a: 'n-${{ tasks.first.outputs.n }}', b: -1, c: [true, '\"']}", '{"a":"n-7","b":-1,"c":[true,"\\""]}'),
        ("{a: '${{ [tasks.first.outputs.n, item.x] }}'}", '{"a":[7,3]}'),
    ],
)
def test_with_values_reach_subworkflow_unchanged(value: str, argument: str) -> None:
    """The cases cover both constants and values that are known only at run time."""
    spec = spec_of(f"""
tasks:
  first: {{run: first, outputs: {{n: int}}}}
  a: {{use: train.yaml, foreach: [{{x: 3}}], with: {{conf: {value}}}}}
""")
    started = run(spec, {"first": {"n": "7"}, "a_0__load": {"rows": "5"}})
    assert started["a_0__fit"] == ("fit", "5", argument)


def test_task_inputs_use_names_from_own_workflow_file() -> None:
    spec = spec_of("""
params: {lr: 5}
tasks:
  first: {run: first, outputs: {rows: int}}
  a: {use: train.yaml, needs: [first]}
  last: {run: last, needs: [a]}
""")
    inputs: dict[str, Any] = {}
    cluster = Cluster(
        nodes(), {"a__load#1": Behaviour(outputs={"rows": "5"}), "a__fit#1": Behaviour(outputs={"loss": "1"})}
    )
    cluster.send(submit(spec))
    for at_ms, task in ((2_500, "a__fit"), (3_700, "last")):
        cluster.at(at_ms, lambda task=task: inputs.update({task: workflows.task_inputs(cluster.state, attempt(task))}))
    cluster.run()
    assert inputs["a__fit"]["params"] == {"lr": 0.1, "gpus": 0, "conf": {}}
    assert inputs["a__fit"]["outputs"]["load"] == {"rows": 5}
    assert inputs["last"]["params"] == {"lr": 5}
    assert inputs["last"]["outputs"]["a"] == {"rows": 5, "loss": 1.0}


def test_artifacts_pass_into_and_out_of_subworkflows() -> None:
    """A fan-out yields lists of artifacts, whether it repeats a task or a sub-workflow."""
    fit = "{command: [fit, '${{ params.data }}'], artifacts: {model: {path: m}}}"
    inner = f"{{params: {{data: {{type: string}}}}, tasks: {{fit: {fit}}}}}"
    text = f"""
tasks:
  prepare: {{run: x, artifacts: {{table: {{path: t}}}}, foreach: [1, 2]}}
  one: {{use: {inner}, with: {{data: "${{{{ tasks.prepare.artifacts.table.uri[1] }}}}"}}}}
  all: {{use: {inner}, with: {{data: "x${{{{ item }}}}"}}, foreach: [1, 2]}}
  eval: {{command: ["${{{{ tasks.one.artifacts.model.size + 1 }}}}", "${{{{ tasks.all.artifacts.model.uri }}}}"]}}
"""
    artifacts = {name: {"uri": f"/{name}", "size": 5} for name in ("one__fit", "all_0__fit", "all_1__fit")}
    outputs: dict[str, Any] = {name: {"model": value} for name, value in artifacts.items()}
    started = run(spec_of(text), {"prepare": {"table": {"uri": "/t"}}, **outputs})
    assert (started["one__fit"], started["eval"]) == (("fit", "/t"), ("6", '["/all_0__fit","/all_1__fit"]'))
    wrong = text.replace("one.artifacts.model.size", "one.artifacts.model.name")
    assert first_error(wrong) == "artifact `model` has no field `name` (available: uri, size, sha256)"


def test_subworkflow_count_size_and_depth_are_limited() -> None:
    many = "tasks: {a: {foreach: 'range(30)', use: {tasks: {b: {run: b}, c: {run: c}}}}}"
    assert (
        first_error(many, uses_count=20)
        == "the task creates 30 copies of a sub-workflow, but the maximum is 20 (limit uses_count)"
    )
    assert "(limit used_tasks_count)" in first_error(many, used_tasks_count=50)
    inner = "{b: {run: b}}"
    for _ in range(6):
        inner = f"{{a: {{foreach: [1, 2, 3], use: {{tasks: {inner}}}}}}}"
    assert "(limit used_tasks_count)" in first_error(f"tasks: {inner}", used_tasks_count=500)
    assert first_error(f"tasks: {inner}", use_depth_count=4).endswith("more than 4 levels deep (limit use_depth_count)")


def test_dependency_limit_is_checked_before_expansion() -> None:
    waiting = "".join(f"  w{number}: {{run: w, needs: {{a: done}}}}\n" for number in range(50))
    text = f"tasks:\n  a: {{foreach: range(50), use: {{tasks: {{b: {{run: b}}}}}}}}\n{waiting}"
    assert first_error(text, edges_count=2_000) == ("the workflow has more than 2000 dependencies (limit edges_count)")


def test_expanded_expression_size_is_limited() -> None:
    text = """
tasks:
  a: {foreach: "range(70)", use: {tasks: {b: {run: b, outputs: {x: int}}}}}
  best: {command: ["${{ tasks.a.state }}"]}
"""
    assert "refers to too many tasks" in first_error(text)
    assert spec_of(text.replace("70", "63")).tasks[-1].name == "best"


def test_empty_foreach_runs_no_subworkflow() -> None:
    """The sub-workflow is still validated."""
    spec = spec_of("tasks: {a: {foreach: [], use: train.yaml}, b: {command: ['${{ tasks.a.outputs.loss }}']}}")
    assert run(spec, {}) == {"b": ("[]",)}
    assert first_error("tasks: {a: {foreach: [], use: {tasks: {b: {rum: b}}}}}") == "unknown field `rum`"


def test_workflow_validates_without_required_params() -> None:
    text = """
params: {n: {type: int, required: true}}
tasks:
  a: {foreach: range(params.n), use: train.yaml, with: {lr: "${{ params.n }}", gpus: "${{ item }}"}}
"""
    assert compiled(text).faults == ()
    assert len(spec_of(text, Given(texts={"n": "3"})).tasks) == 7


def test_task_inputs_collect_subworkflow_fanout_outputs_as_lists() -> None:
    """An output is included only if every copy of the sub-workflow has set it."""
    spec = spec_of("""
tasks:
  a_9: {use: train.yaml}
  a: {use: train.yaml, foreach: [1, 2], needs: [a_9]}
  last: {command: [last, "${{ tasks.a.outputs.loss }}"], needs: [a, a_9]}
""")
    inputs: dict[str, Any] = {}
    task_outputs = {"a_9__load": {"rows": "5"}, "a_9__fit": {"loss": "0"}}
    for copy, outputs in (("a_0", {"loss": "2", "extra": "x"}), ("a_1", {"loss": "1"})):
        task_outputs |= {f"{copy}__load": {"rows": "5"}, f"{copy}__fit": outputs}
    cluster = Cluster(nodes(), {f"{name}#1": Behaviour(outputs=outputs) for name, outputs in task_outputs.items()})
    cluster.send(submit(spec))
    cluster.at(4_700, lambda: inputs.update(workflows.task_inputs(cluster.state, attempt("last"))))
    cluster.run()
    assert inputs["outputs"]["a"] == {"rows": [5, 5], "loss": [2.0, 1.0]}
