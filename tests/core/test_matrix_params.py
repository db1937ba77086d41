"""Test that a `matrix` from parameters compiles to the same tasks as one with the values written out."""

import json

import pytest

from ffd.compiler.compile import compile_document
from ffd.compiler.params import Given
from ffd.compiler.source import compile_source
from ffd.core.spec_rules.limits import DocumentLimits

LRS = "${{ params.lrs }}"
RUN = {"run": 'echo "${{ matrix.lr }}"'}
USE = {"use": {"params": {"x": 0.5}, "tasks": {"a": {"run": "x"}}}, "with": {"x": "${{ matrix.lr }}"}}


def document(values, body=RUN):
    params = {"lrs": {"type": "list"}, "one": 0.5, "absent": {"type": "list", "default": None}}
    return {"params": params, "tasks": {"t": {"matrix": {"lr": values, "seed": [1, 2]}, **body}}}


@pytest.mark.parametrize("body", [RUN, USE])
@pytest.mark.parametrize("lrs", [[], [0.1], [0.3, 1e-9, 0.3]])
def test_a_list_from_a_parameter_equals_the_literal_list(body, lrs):
    computed, literal = (compile_document(document(each, body), given=Given({"lrs": lrs})) for each in (LRS, lrs))
    assert computed.faults == () and computed.by_params
    assert computed.spec == literal.spec


@pytest.mark.parametrize(
    ("values", "expected"),
    [("${{ [params.one] }}", (0.5,)), ([1, "${{ params.one }}"], (1, 0.5)), ([{"text": LRS}], ({"text": LRS},))],
)
def test_lists_and_elements_are_evaluated_but_nested_text_is_not(values, expected):
    assert compile_source(json.dumps(document(values)).encode()).spec.tasks[0].matrix["lr"] == expected


@pytest.mark.parametrize("body", [RUN, USE])
def test_lint_needs_no_value_for_a_required_parameter(body):
    assert compile_document(document(LRS, body)).faults == ()


@pytest.mark.parametrize("source", ["params.one", "params.absent", "params.typo", "tasks.t.outputs.x", "run.id"])
def test_anything_but_a_list_from_parameters_gets_one_error(source):
    (fault,) = compile_document(document("${{ " + source + " }}")).faults
    assert fault.path == "tasks.t.matrix.lr"


@pytest.mark.parametrize(("body", "limit"), [(RUN, "fanout_items_count"), (USE, "used_tasks_count")])
def test_limits_count_the_evaluated_list(body, limit):
    given, limits = Given({"lrs": [0.1] * 6}), DocumentLimits(**{limit: 10})
    assert limit in compile_document(document(LRS, body), given=given, limits=limits).faults[0].message


def test_a_port_number_gets_a_hint_about_names():
    roles = {"a": {"run": "x"}, "b": {"run": "x", "service": True, "ports": [8000]}}
    assert "ffd picks" in compile_document({"tasks": {"t": {"roles": roles}}}).faults[0].hint


@pytest.mark.parametrize("values", [LRS, [1, "${{ params.one }}"]])
def test_a_matrix_under_defaults_is_evaluated_as_in_a_task(values):
    own = document(values)
    inherited = {**own, "defaults": {"matrix": own["tasks"]["t"]["matrix"]}, "tasks": {"t": RUN}}
    compiled, expected = (compile_document(each, given=Given({"lrs": [0.1, 0.2]})) for each in (inherited, own))
    assert compiled.faults == () and compiled.by_params
    assert compiled.spec == expected.spec
