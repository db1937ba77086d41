"""`use`: what a workflow does in another is what it does alone. Faults are in `golden/document/use_*`, how it runs in
`golden/semantics/use*`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from ffd.core.document import Compiled, DocumentLimits, Given, resolve_params
from ffd.core.effects import Launch
from ffd.core.spec import Spec
from ffd.core.views import workflows
from ffd.source import compile_source
from ffd.testing.builders import attempt, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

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


def compiled(text: str, given: Given | None = None, **limits: int) -> Compiled:
    documents = {"train.yaml": TRAIN.encode(), "twice.yaml": TWICE.encode()}
    return compile_source(text.encode(), "main.yaml", documents=documents, given=given, limits=DocumentLimits(**limits))


def spec_of(text: str, given: Given | None = None) -> Spec:
    found = compiled(text, given)
    assert found.spec is not None, found.faults
    return found.spec


def fault(text: str, **limits: int) -> str:
    found = compiled(text, **limits)
    assert found.spec is None
    return found.faults[0].message


def run(spec: Spec, outputs: Mapping[str, Mapping[str, Any]]) -> dict[str, tuple[str, ...]]:
    """What each program was started with, by task."""
    cluster = Cluster(nodes(), {f"{name}#1": Behaviour(outputs=given) for name, given in outputs.items()})
    cluster.send(submit(spec))
    cluster.run()
    return {order.attempt.task: order.argv for order in cluster.effects if isinstance(order, Launch)}


TWICE = """
params: {lr: 0.3}
tasks:
  one: {use: train.yaml, with: {lr: "${{ params.lr }}"}}
  two: {use: train.yaml, needs: [one], with: {lr: "${{ tasks.one.outputs.loss }}"}}
"""


def test_params_are_known_by_their_full_names() -> None:
    """And so they can be given, also for what is settled at submit, and through several documents."""
    main = "tasks: {a: {use: twice.yaml, with: {lr: 0.7}}}"
    names = {"a__lr", "a__one__lr", "a__one__gpus", "a__one__conf", "a__two__gpus", "a__two__conf"}
    spec = spec_of(main)
    assert {param.name for param in spec.params} == names
    assert resolve_params(spec, {})["a__one__lr"] == 0.7
    given = Given(texts={"a__one__gpus": "2", "a__lr": "0.9"})
    spec = spec_of(main, given)
    assert [task.resources.gpu_count for task in spec.tasks if task.name.endswith("fit")] == [2, 0]
    assert resolve_params(spec, given.texts, from_text=True)["a__one__lr"] == 0.9


def test_what_depends_on_params_is_said() -> None:
    """The daemon keeps compiled documents."""
    assert not compiled("tasks: {a: {use: {tasks: {b: {run: b}}}, with: {}}}").by_params
    assert compiled("params: {x: 1}\ntasks: {a: {use: train.yaml, with: {lr: '${{ params.x }}'}}}").by_params
    assert compiled("tasks: {a: {use: train.yaml}}").by_params  # for its `resources`


@pytest.mark.parametrize(
    ("value", "word"),
    [
        ("{a: 1, b: [x, -2.5]}", '{"a":1,"b":["x",-2.5]}'),
        ("{a: '${{ tasks.first.outputs.n }}'}", '{"a":7}'),
        ("{a: 'n-${{ tasks.first.outputs.n }}', b: -1, c: [true, '\"']}", '{"a":"n-7","b":-1,"c":[true,"\\""]}'),
        ("{a: '${{ [tasks.first.outputs.n, item.x] }}'}", '{"a":[7,3]}'),
    ],
)
def test_values_arrive_as_they_are(value: str, word: str) -> None:
    """Known at submit or not."""
    spec = spec_of(f"""
tasks:
  first: {{run: first, outputs: {{n: int}}}}
  a: {{use: train.yaml, foreach: [{{x: 3}}], with: {{conf: {value}}}}}
""")
    started = run(spec, {"first": {"n": "7"}, "a_0__load": {"rows": "5"}})
    assert started["a_0__fit"] == ("fit", "5", word)


def test_a_program_knows_the_names_of_its_own_document() -> None:
    spec = spec_of("""
params: {lr: 5}
tasks:
  first: {run: first, outputs: {rows: int}}
  a: {use: train.yaml, needs: [first]}
  last: {run: last, needs: [a]}
""")
    told: dict[str, Any] = {}
    cluster = Cluster(
        nodes(), {"a__load#1": Behaviour(outputs={"rows": "5"}), "a__fit#1": Behaviour(outputs={"loss": "1"})}
    )
    cluster.send(submit(spec))
    for at_ms, task in ((2_500, "a__fit"), (3_700, "last")):
        cluster.at(at_ms, lambda task=task: told.update({task: workflows.task_inputs(cluster.state, attempt(task))}))
    cluster.run()
    assert told["a__fit"]["params"] == {"lr": 0.1, "gpus": 0, "conf": {}}
    assert told["a__fit"]["outputs"]["load"] == {"rows": 5}
    assert told["last"]["params"] == {"lr": 5}
    assert told["last"]["outputs"]["a"] == {"rows": 5, "loss": 1.0}


def test_artifacts_go_in_and_out() -> None:
    """Those of a fan-out are lists, wherever it is."""
    fit = "{command: [fit, '${{ params.data }}'], artifacts: {model: {path: m}}}"
    inner = f"{{params: {{data: {{type: string}}}}, tasks: {{fit: {fit}}}}}"
    text = f"""
tasks:
  prepare: {{run: x, artifacts: {{table: {{path: t}}}}, foreach: [1, 2]}}
  one: {{use: {inner}, with: {{data: "${{{{ tasks.prepare.artifacts.table.uri[1] }}}}"}}}}
  all: {{use: {inner}, with: {{data: "x${{{{ item }}}}"}}, foreach: [1, 2]}}
  eval: {{command: ["${{{{ tasks.one.artifacts.model.size + 1 }}}}", "${{{{ tasks.all.artifacts.model.uri }}}}"]}}
"""
    given = {name: {"uri": f"/{name}", "size": 5} for name in ("one__fit", "all_0__fit", "all_1__fit")}
    outputs: dict[str, Any] = {name: {"model": value} for name, value in given.items()}
    started = run(spec_of(text), {"prepare": {"table": {"uri": "/t"}}, **outputs})
    assert (started["one__fit"], started["eval"]) == (("fit", "/t"), ("6", '["/all_0__fit","/all_1__fit"]'))
    wrong = text.replace("one.artifacts.model.size", "one.artifacts.model.name")
    assert fault(wrong) == "artifact `model` has no `name`; it has uri, size, sha256"


def test_how_much_is_used_is_bounded() -> None:
    many = "tasks: {a: {foreach: 'range(30)', use: {tasks: {b: {run: b}, c: {run: c}}}}}"
    assert fault(many, uses_count=20) == "30 copies of a workflow, at most 20 (limit uses_count) are allowed"
    assert "(limit used_tasks_count)" in fault(many, used_tasks_count=50)
    inner = "{b: {run: b}}"
    for _ in range(6):
        inner = f"{{a: {{foreach: [1, 2, 3], use: {{tasks: {inner}}}}}}}"
    assert "(limit used_tasks_count)" in fault(f"tasks: {inner}", used_tasks_count=500)
    assert fault(f"tasks: {inner}", use_depth_count=4).endswith("more than 4 (limit use_depth_count) deep")


def test_needs_are_counted_before_they_are_made() -> None:
    waiting = "".join(f"  w{number}: {{run: w, needs: {{a: done}}}}\n" for number in range(50))
    text = f"tasks:\n  a: {{foreach: range(50), use: {{tasks: {{b: {{run: b}}}}}}}}\n{waiting}"
    assert fault(text, edges_count=2_000) == (
        "with the workflows that are used, more than 2000 needs (limit edges_count)"
    )


def test_an_expression_does_not_grow_without_bound() -> None:
    text = """
tasks:
  a: {foreach: "range(70)", use: {tasks: {b: {run: b, outputs: {x: int}}}}}
  best: {command: ["${{ min(tasks.a.outputs.x) }}"]}
"""
    assert "reads too many tasks" in fault(text)
    assert spec_of(text.replace("70", "64")).tasks[-1].name == "best"


def test_an_empty_list_uses_nothing() -> None:
    """It is checked all the same."""
    spec = spec_of("tasks: {a: {foreach: [], use: train.yaml}, b: {command: ['${{ tasks.a.outputs.loss }}']}}")
    assert run(spec, {}) == {"b": ("[]",)}
    assert fault("tasks: {a: {foreach: [], use: {tasks: {b: {rum: b}}}}}") == "unknown field `rum`"


def test_a_document_is_checked_before_its_params_are_known() -> None:
    text = """
params: {n: {type: int, required: true}}
tasks:
  a: {foreach: range(params.n), use: train.yaml, with: {lr: "${{ params.n }}", gpus: "${{ item }}"}}
"""
    assert compiled(text).faults == ()
    assert len(spec_of(text, Given(texts={"n": "3"})).tasks) == 7


def test_a_program_reads_a_sweep_over_a_workflow_as_expressions_do() -> None:
    """Only what all copies have set is a list."""
    spec = spec_of("""
tasks:
  a_9: {use: train.yaml}
  a: {use: train.yaml, foreach: [1, 2], needs: [a_9]}
  last: {command: [last, "${{ tasks.a.outputs.loss }}"], needs: [a, a_9]}
""")
    told: dict[str, Any] = {}
    given = {"a_9__load": {"rows": "5"}, "a_9__fit": {"loss": "0"}}
    for copy, outputs in (("a_0", {"loss": "2", "extra": "x"}), ("a_1", {"loss": "1"})):
        given |= {f"{copy}__load": {"rows": "5"}, f"{copy}__fit": outputs}
    cluster = Cluster(nodes(), {f"{name}#1": Behaviour(outputs=outputs) for name, outputs in given.items()})
    cluster.send(submit(spec))
    cluster.at(4_700, lambda: told.update(workflows.task_inputs(cluster.state, attempt("last"))))
    cluster.run()
    assert told["outputs"]["a"] == {"rows": [5, 5], "loss": [2.0, 1.0]}
