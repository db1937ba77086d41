"""Test parameters that have a type and may be null."""

import json

import pytest

from ffd.compiler.source import compile_source
from ffd.core.spec_rules.param_values import resolve_params
from ffd.errors import Refusal

OPTIONAL = {"resume": {"type": "string", "default": None}, "steps": {"type": "int", "required": False, "min": 1}}
TASKS = {"a": {"run": "train ${{ params.resume }}", "when": "params.steps == null || params.steps > 2"}}


def compiled(document, **options):
    result = compile_source(json.dumps(document).encode(), "w.yaml", **options)
    assert result.faults == ()
    return result.spec


def test_an_optional_parameter_is_null_or_has_its_type():
    spec = compiled({"params": OPTIONAL, "tasks": TASKS})
    assert resolve_params(spec, {}) == resolve_params(spec, {"steps": None}) == {"resume": None, "steps": None}
    assert resolve_params(spec, {"resume": "7", "steps": "7"}, from_text=True) == {"resume": "7", "steps": 7}
    for steps in ("7", 0):
        with pytest.raises(Refusal, match="parameter `steps`: expected"):
            resolve_params(spec, {"steps": steps})


@pytest.mark.parametrize("steps", [None, 3, "${{ params.steps }}", "${{ tasks.first.outputs.n }}"])
def test_a_sub_workflow_can_have_optional_parameters(steps):
    first = {"run": "x", "outputs": {"n": "int"}}
    params = {**OPTIONAL, "steps": {"type": "int", "default": None}}  # `min` is not allowed for a late value
    child = {"use": {"params": params, "tasks": TASKS}, "with": {"steps": steps}}
    assert len(compiled({"params": OPTIONAL, "tasks": {"first": first, "child": child}}).tasks) > 1
