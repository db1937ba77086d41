"""Every field of a document evaluates `${{ }}` or refuses it: none keeps it as plain text. The reference says which do.

The samples are those of `test_document_fields`, with an expression for each value in them.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import msgspec
import pytest
from jsonschema import Draft7Validator
from msgspec.structs import replace
from test_document_fields import INSTEAD, LEVELS, PLACES

from ffd.core.document import Given, compile_document, json_schema
from ffd.core.document.raw import RawDocument, RawTask
from ffd.core.document.submit_time_fields import DOCUMENT_FIELDS, TASK_FIELDS
from ffd.core.spec import Spec
from ffd.source import compile_source

PAGE = (Path(__file__).parents[2] / "docs/reference/parts/document.md").read_text()
ROWS = [re.findall(r"`([a-z_.]+)`", row.split("|")[2]) for row in PAGE.splitlines() if "| `params`" in row]
WHOLE: dict[str, Any] = {"when": True, "foreach": [1]}  # the field is one expression, and these are its values
MORE: dict[str, dict[str, Any]] = {  # fields of tasks that stand beside others
    "args": {"command": ["ls"], "args": ["x"]}, "with": {"call": "m:f", "with": {"deep": ["x"]}},
    "checkpoint.path": {"run": "true", "checkpoint": {"path": "x"}},
    "cache.key": {"run": "true", "cache": {"key": ["x"]}},
}  # fmt: skip
CONTAINERS = ("tasks", "defaults", "finally", "on_exit")  # what stands in them is tried as fields of tasks


class Expressions:
    """Puts `${{ params.v0 }}` and so on for values, and remembers what they stand for."""

    def __init__(self) -> None:
        self.params: dict[str, Any] = {}

    def of(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {key: self.of(child) for key, child in value.items()}
        if isinstance(value, list):
            return [self.of(child) for child in value]
        return self.whole(value)

    def whole(self, value: Any) -> str:
        name = f"v{len(self.params)}"
        self.params[name] = {"type": "json", "default": value}
        return f"${{{{ params.{name} }}}}"


def documents() -> list[Any]:
    """(listed as, how it is written with values, and with expressions) of each field."""
    found = []
    for shape, (samples, _, beside) in LEVELS.items():
        for field, (value, _) in samples.items():
            beside = {name: given for name, given in beside.items() if name != INSTEAD.get(field)}
            if field in CONTAINERS:
                continue
            listed = PLACES[shape][0] if shape in PLACES else field
            found.append(pytest.param(shape, listed, field, beside, value, id=f"{shape.__name__}.{field}"))
    return found


def document(shape: type, field: str, beside: dict[str, Any], value: Any, params: dict[str, Any]) -> dict[str, Any]:
    if shape is RawDocument:
        return {"name": "w", "params": params, "tasks": {"a": {"run": "true"}}, field: value}
    task = {field: value} if shape is RawTask else {PLACES[shape][0]: {**beside, field: value}}
    action = {} if field in ("command", "call") else {"run": "true"}
    return {"name": "w", "params": params, "tasks": {"a": {**action, **task}, "other": {"run": "true"}}}


def plain_texts(value: Any) -> list[str]:
    """All strings of a Spec but expressions and the parts of templates; paths of files are kept as written."""
    if isinstance(value, str):
        return [value]
    if isinstance(value, dict):
        kept = {key: child for key, child in value.items() if key not in ("parts", "$cel", "file_names", "params")}
        files = kept.pop("files", {})
        return [text for key, child in kept.items() for text in (key, *plain_texts(child))] + plain_texts(
            [*files.values()]
        )
    return [text for child in value for text in plain_texts(child)] if isinstance(value, list | tuple) else []


def without_params(spec: Spec | None) -> Spec:
    assert spec is not None
    return replace(spec, params=())


@pytest.mark.parametrize(("shape", "listed", "field", "beside", "value"), documents())
def test_each_field_evaluates_or_refuses(
    shape: type, listed: str, field: str, beside: dict[str, Any], value: Any
) -> None:
    made = Expressions()
    written = made.whole(WHOLE[field]) if field in WHOLE else made.of(value)
    found = compile_document(document(shape, field, beside, written, made.params))
    settled, *later = ROWS
    assert len(later) == 2
    if listed in (DOCUMENT_FIELDS if shape is RawDocument else TASK_FIELDS):
        assert listed in settled and found.by_params
        plain = compile_document(document(shape, field, beside, value, made.params))
        assert without_params(found.spec) == without_params(plain.spec)
        assert Draft7Validator(json_schema()).is_valid(document(shape, field, beside, written, made.params))
    elif (field if shape is RawTask else f"{listed}.{field}") in (*later[0], *later[1]):
        assert found.spec is not None, found.faults
        assert not any("${{" in text for text in plain_texts(msgspec.to_builtins(found.spec)))
    else:
        assert found.faults and all(field in fault.path for fault in found.faults)


def test_the_reference_lists_no_more() -> None:
    settled, once, started = ROWS
    assert list(dict.fromkeys(settled)) == list(dict.fromkeys((*DOCUMENT_FIELDS, *TASK_FIELDS)))
    assert set(once) == set(WHOLE)
    assert set(started) == {"run", "command", "env", "files", "workdir", "artifacts", *MORE}


@pytest.mark.parametrize("field", MORE)
def test_fields_beside_others_evaluate(field: str) -> None:
    made = Expressions()
    name = field.partition(".")[0]
    task = {**MORE[field], name: made.of(MORE[field][name])}
    found = compile_document({"params": made.params, "tasks": {"a": task}})
    assert found.spec is not None
    assert not any("${{" in text for text in plain_texts(msgspec.to_builtins(found.spec)))


GPUS = b"""
params: {model: {type: string, required: true}, count: 2}
tasks: {a: {run: "true", resources: {gpus: "${{ params.model }}:${{ params.count }}"}}}
"""


def test_what_was_given_decides() -> None:
    for given in (Given({"model": "H100", "count": 4}), Given(texts={"model": "H100", "count": "4"})):
        spec = compile_source(GPUS, given=given).spec
        assert spec is not None and (spec.tasks[0].resources.gpu_types, spec.tasks[0].resources.gpu_count) == (
            ("H100",),
            4,
        )


def test_without_a_value_the_field_is_left_out_and_its_expressions_are_checked() -> None:
    spec = compile_source(GPUS).spec
    assert spec is not None and not spec.tasks[0].resources.has_gpus
    (fault,) = compile_source(GPUS.replace(b"params.count", b"tasks.b.state")).faults
    assert "settled when the workflow is submitted" in fault.message and fault.line == 3


def test_a_value_that_does_not_fit_is_shown_at_its_place() -> None:
    (fault,) = compile_source(GPUS, given=Given({"model": "8", "count": 0})).faults
    assert (fault.path, fault.line) == ("tasks.a.resources.gpus", 3) and "8:0" in fault.message


def test_a_value_is_never_read_as_an_expression() -> None:
    source = b'params: {a: ""}\ntasks: {a: {run: "true"}}\nlabels: {exp: "${{ params.a }}"}\n'
    spec = compile_source(source, given=Given({"a": "${{ params.a }}"})).spec
    assert spec is not None and spec.labels == {"exp": "${{ params.a }}"}


def test_json_is_settled_as_yaml_is() -> None:
    source = msgspec.json.encode(
        {"params": {"a": "x"}, "labels": {"l": "${{ params.a }}"}, "tasks": {"t": {"run": "true"}}}
    )
    spec = compile_source(source, "w.json").spec
    assert spec is not None and spec.labels == {"l": "x"}
