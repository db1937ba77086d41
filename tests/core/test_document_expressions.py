"""Tests that every workflow field evaluates or rejects `${{ }}`, as documented, and never keeps it as plain text.

The samples come from `test_document_fields`, with each value replaced by an expression.
"""

import re
from pathlib import Path
from typing import Any

import msgspec
import pytest
from jsonschema import Draft7Validator
from msgspec.structs import replace
from support.core.document_levels import EXCLUDES, LEVELS, NESTED_FIELDS

from ffd.compiler import Given, compile_document, json_schema
from ffd.compiler.raw import RawDocument, RawTask
from ffd.compiler.source import compile_source
from ffd.compiler.submit_time_fields import DOCUMENT_FIELDS, ROLE_FIELDS, TASK_FIELDS
from ffd.core.spec import Spec

PAGE = (Path(__file__).parents[2] / "docs/reference/parts/document.md").read_text()
CELLS = [re.sub(r"\(.*?\)", "", row.split("|")[2]) for row in PAGE.splitlines() if "| `params`" in row]
FIELDS = [re.findall(r"`([a-z_.]+)`", cell) for cell in CELLS]
ROWS = [FIELDS[0] + FIELDS[1] + FIELDS[2], *FIELDS[3:]]  # The first three rows are evaluated at submission.
# Sample values of fields that are a single expression.
SINGLE_EXPRESSION: dict[str, Any] = {"when": True, "foreach": [1]}
DEPENDENT_FIELDS: dict[str, dict[str, Any]] = {  # Task fields that are valid only together with another field.
    "args": {"command": ["ls"], "args": ["x"]}, "with": {"call": "m:f", "with": {"deep": ["x"]}},
    "checkpoint.path": {"run": "true", "checkpoint": {"path": "x"}},
    "metrics.tensorboard": {"run": "true", "metrics": {"tensorboard": "x"}},
    "cache.key": {"run": "true", "cache": {"key": ["x"]}},
}  # fmt: skip
DOTTED = {"metrics": "metrics.tensorboard", "roles": "run"}  # Fields whose sample has only this nested field.
CONTAINERS = ("tasks", "defaults", "finally", "on_exit")  # Their contents are tested as task fields.


class Expressions:
    """A builder that replaces values with expressions like `${{ params.v0 }}` and collects the parameters."""

    def __init__(self) -> None:
        self.params: dict[str, Any] = {}

    def substitute(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {key: self.substitute(child) for key, child in value.items()}
        if isinstance(value, list):
            return [self.substitute(child) for child in value]
        return self.as_param(value)

    def as_param(self, value: Any) -> str:
        name = f"v{len(self.params)}"
        self.params[name] = {"type": "json", "default": value}
        return f"${{{{ params.{name} }}}}"


def field_cases() -> list[Any]:
    """Return one test case per field, including the name under which the reference lists the field."""
    cases = []
    for shape, (samples, _, siblings) in LEVELS.items():
        for field, (value, _) in samples.items():
            siblings = {name: sibling for name, sibling in siblings.items() if name != EXCLUDES.get(field)}
            if field in CONTAINERS:
                continue
            if shape is RawDocument and field == "outputs":  # Its sample already contains an expression.
                cases.append(pytest.param(shape, field, field, siblings, {"n": 1}, id="RawDocument.outputs"))
                continue
            listed = NESTED_FIELDS[shape][0] if shape in NESTED_FIELDS else field
            cases.append(pytest.param(shape, listed, field, siblings, value, id=f"{shape.__name__}.{field}"))
    return cases


def document(shape: type, field: str, siblings: dict[str, Any], value: Any, params: dict[str, Any]) -> dict[str, Any]:
    if shape is RawDocument:
        return {"name": "w", "params": params, "tasks": {"a": {"run": "true"}}, field: value}
    task = {field: value} if shape is RawTask else {NESTED_FIELDS[shape][0]: {**siblings, field: value}}
    action = {} if field in ("command", "call", "roles", "sbatch") else {"run": "true"}
    return {"name": "w", "params": params, "tasks": {"a": {**action, **task}, "other": {"run": "true"}}}


def literal_strings(value: Any) -> list[str]:
    """Return the literal strings in a Spec, except for expressions, template parts and the paths in `files`."""
    if isinstance(value, str):
        return [value]
    if isinstance(value, dict):
        kept = {key: child for key, child in value.items() if key not in ("parts", "$cel", "file_names", "params")}
        files = kept.pop("files", {})
        return [text for key, child in kept.items() for text in (key, *literal_strings(child))] + literal_strings(
            [*files.values()]
        )
    return [text for child in value for text in literal_strings(child)] if isinstance(value, list | tuple) else []


def without_params(spec: Spec | None) -> Spec:
    assert spec is not None
    return replace(spec, params=())


@pytest.mark.parametrize(("shape", "listed", "field", "siblings", "value"), field_cases())
def test_each_field_evaluates_or_rejects_expressions(
    shape: type, listed: str, field: str, siblings: dict[str, Any], value: Any
) -> None:
    expressions = Expressions()
    written = (
        expressions.as_param(SINGLE_EXPRESSION[field]) if field in SINGLE_EXPRESSION else expressions.substitute(value)
    )
    result = compile_document(document(shape, field, siblings, written, expressions.params))
    at_submit, once_per_task, at_launch, when_read = ROWS
    if shape is RawDocument:
        is_evaluated_later = field in when_read
    elif shape is RawTask:
        is_evaluated_later = DOTTED.get(field, field) in (*once_per_task, *at_launch)
    else:
        is_evaluated_later = f"{listed}.{field}" in at_launch
    if listed in (DOCUMENT_FIELDS if shape is RawDocument else (*TASK_FIELDS, "matrix")):
        assert listed in at_submit and result.by_params
        plain = compile_document(document(shape, field, siblings, value, expressions.params))
        assert without_params(result.spec) == without_params(plain.spec)
        assert Draft7Validator(json_schema()).is_valid(document(shape, field, siblings, written, expressions.params))
    elif is_evaluated_later:
        assert result.spec is not None, result.faults
        assert not any("${{" in text for text in literal_strings(msgspec.to_builtins(result.spec)))
    else:
        assert result.faults and all(field in error.path for error in result.faults)


def test_reference_lists_exactly_the_fields_that_accept_expressions() -> None:
    at_submit, once_per_task, at_launch, when_read = ROWS
    assert when_read == ["outputs"]
    assert list(dict.fromkeys(at_submit)) == list(
        dict.fromkeys((*DOCUMENT_FIELDS, *TASK_FIELDS, "matrix", *ROLE_FIELDS))
    )
    assert set(once_per_task) == set(SINGLE_EXPRESSION)
    independent = {"run", "command", "sbatch", "env", "files", "workdir", "artifacts", "inputs"}
    assert set(at_launch) == {*independent, *DEPENDENT_FIELDS}


@pytest.mark.parametrize("field", DEPENDENT_FIELDS)
def test_dependent_fields_evaluate_expressions(field: str) -> None:
    expressions = Expressions()
    name = field.partition(".")[0]
    task = {**DEPENDENT_FIELDS[field], name: expressions.substitute(DEPENDENT_FIELDS[field][name])}
    result = compile_document({"params": expressions.params, "tasks": {"a": task}})
    assert result.spec is not None
    assert not any("${{" in text for text in literal_strings(msgspec.to_builtins(result.spec)))


GPUS = b"""
params: {model: {type: string, required: true}, count: 2}
tasks: {a: {run: "true", resources: {gpus: "${{ params.model }}:${{ params.count }}"}}}
"""


def test_submitted_parameters_determine_resources() -> None:
    for params in (Given({"model": "H100", "count": 4}), Given(texts={"model": "H100", "count": "4"})):
        spec = compile_source(GPUS, given=params).spec
        assert spec is not None and (spec.tasks[0].resources.gpu_types, spec.tasks[0].resources.gpu_count) == (
            ("H100",),
            4,
        )


def test_field_with_an_unset_parameter_is_omitted_but_still_validated() -> None:
    spec = compile_source(GPUS).spec
    assert spec is not None and not spec.tasks[0].resources.has_gpus
    (error,) = compile_source(GPUS.replace(b"params.count", b"params.other")).faults
    assert "unknown parameter `other`" in error.message and error.line == 3


def test_invalid_evaluated_value_is_reported_at_its_field() -> None:
    (error,) = compile_source(GPUS, given=Given({"model": "8", "count": 0})).faults
    assert (error.path, error.line) == ("tasks.a.resources.gpus", 3) and "8:0" in error.message


def test_parameter_value_is_never_evaluated_as_an_expression() -> None:
    source = b'params: {a: ""}\ntasks: {a: {run: "true"}}\nlabels: {exp: "${{ params.a }}"}\n'
    spec = compile_source(source, given=Given({"a": "${{ params.a }}"})).spec
    assert spec is not None and spec.labels == {"exp": "${{ params.a }}"}


def test_json_files_evaluate_submit_time_expressions() -> None:
    source = msgspec.json.encode(
        {"params": {"a": "x"}, "labels": {"l": "${{ params.a }}"}, "tasks": {"t": {"run": "true"}}}
    )
    spec = compile_source(source, "w.json").spec
    assert spec is not None and spec.labels == {"l": "x"}
