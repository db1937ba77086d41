"""Test which checkpoints and artifacts a repeat shares with an earlier run."""

import json

import pytest

from ffd.compiler.source import compile_source
from ffd.core.model import Workflow
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.files.written_paths import collisions, written_paths

pytestmark = pytest.mark.safety

PARAMS = {"lr": {"type": "int", "default": 1}, "seeds": {"type": "list", "default": [1]}}
SEEDS = {"foreach": "${{ params.seeds }}"}
VOLUME = {"volumes": [{"claim": "data", "mount": "/data"}]}


def paths(task: dict, number: int, params: dict, **row: str) -> list:
    tasks = {"plan": {"run": "true", "outputs": {"name": "string", "names": "json"}}, "t": {"run": "true", **task}}
    compiled = compile_source(json.dumps({"name": "w", "params": PARAMS, "tasks": tasks}).encode())
    assert compiled.spec, compiled.faults
    fields = {"id": number, "number": number, "name": "w", "project": "p", "spec": "", "accepted_at_ms": number * 1000}
    return written_paths(Dag(compiled.spec), Workflow(**fields, params=params, **row))


@pytest.mark.parametrize("kind", ["checkpoint", "artifact"])
@pytest.mark.parametrize(
    ("path", "fields", "is_shared"),
    [
        ("/data/out", {}, True),
        ("/data/out", VOLUME, True),
        ("/data/${{ run.name }}", {}, True),
        ("/data/lr${{ params.lr }}", {}, False),
        ("/data/lr${{ params.lr * 0 }}", {}, True),
        ("/data/${{ run.id }}", {}, False),
        ("/data/${{ run.handle }}/${{ tasks.plan.outputs.name }}", {}, False),
        ("/data/${{ tasks.plan.outputs.name }}", {}, True),
        ("/data/${{ params.lr }}/${{ tasks.plan.outputs.name }}", {}, False),
        ("/data/${{ item }}", SEEDS, True),
        ("/data/${{ item }}-${{ params.lr }}", SEEDS, False),
        ("/data/${{ item }}", {"foreach": "${{ tasks.plan.outputs.names }}"}, True),
    ],
)
def test_a_repeat_with_other_parameters_shares_a_path(kind: str, path: str, fields: dict, is_shared: bool) -> None:
    task = {
        **fields,
        **({"checkpoint": {"path": path}} if kind == "checkpoint" else {"artifacts": {"model": {"path": path}}}),
    }
    old, new = paths(task, 1, {"lr": 1, "seeds": [1, 2]}), paths(task, 2, {"lr": 2, "seeds": [2, 3]})
    assert bool(collisions("w.1", old, new)) == is_shared


@pytest.mark.parametrize(
    ("task", "row", "is_shared"),
    [
        ({"artifacts": {"model": {"path": "out"}}}, {"base_dir": "/home/me"}, True),
        ({"artifacts": {"model": {"path": "out"}}}, {"code": "0" * 64}, False),
        ({"artifacts": {"model": {"path": "$FFD_RUN_DIR/out"}}}, {}, False),
        ({"artifacts": {"model": {"path": "$OUT/model"}}, "env": {"OUT": "/data"}}, {}, True),
        ({"artifacts": {"model": {"path": "$OUT/model"}}, "env": {"OUT": "/data/${{ run.id }}"}}, {}, False),
        ({"artifacts": {"model": {"path": "/data/out", "store": True}}}, {}, False),
        ({"checkpoint": {"path": "out"}, "workdir": "/data"}, {"code": "0" * 64}, True),
        ({"checkpoint": {"path": "/data/out"}, "when": "params.lr > 1"}, {}, False),
        ({"checkpoint": {"path": "/data/out"}, "when": "tasks.plan.outputs.name == ''"}, {}, True),
        ({"checkpoint": True}, {"base_dir": "/home/me"}, False),
    ],
)
def test_directories_and_variables_decide_the_place(task: dict, row: dict, is_shared: bool) -> None:
    params = {"lr": 1, "seeds": [1]}
    assert bool(collisions("w.1", paths(task, 1, params, **row), paths(task, 2, params, **row))) == is_shared
