"""Tests that each workflow field changes its own Spec fields and no others.

Each new field in `raw.py` needs an entry here: (sample value, Spec fields that it may change).
"""

from typing import Any

import msgspec
import pytest
from support.core.document_levels import (
    EXCLUDES,
    LEVELS,
    NESTED_FIELDS,
)

from ffd.compiler import compile_document
from ffd.compiler.artifacts import PATH_CHARS
from ffd.compiler.raw import RawDocument, RawTask
from ffd.core.spec import Spec, Task


def compiled(task: dict[str, Any], **header: Any) -> Spec:
    tasks = {
        "a": task if {"command", "call", "roles", "sbatch"} & set(task) else {"run": "true", **task},
        "other": {"run": "true"},
    }
    result = compile_document({"name": "w", "params": {"n": 1}, "tasks": tasks, **header})
    assert not result.faults, result.faults
    assert result.spec is not None
    return result.spec


def compile_part(shape: type, fields: dict[str, Any]) -> msgspec.Struct:
    """Compile `fields` at the level of `shape` and return the corresponding part of the Spec."""
    if shape is RawDocument:
        return compiled({}, **fields)
    if shape is RawTask:
        return compiled(fields).tasks[-2]
    key, attribute = NESTED_FIELDS[shape]
    task: Task = compiled({key: fields}).tasks[0]
    return getattr(task, attribute)


@pytest.mark.parametrize("shape", LEVELS)
def test_every_field_has_a_sample(shape: type) -> None:
    samples, elsewhere, _ = LEVELS[shape]
    assert {field.encode_name for field in msgspec.structs.fields(shape)} == set(samples) | elsewhere


@pytest.mark.parametrize(
    ("shape", "field"), [(shape, field) for shape, (samples, _, _) in LEVELS.items() for field in samples]
)
def test_field_changes_only_its_own_spec_fields(shape: type, field: str) -> None:
    samples, _, siblings = LEVELS[shape]
    value, expected = samples[field]
    siblings = {name: sibling for name, sibling in siblings.items() if name != EXCLUDES.get(field)}
    plain = compile_part(shape, siblings)
    changed = compile_part(shape, {**siblings, field: value})
    different = {name for name in plain.__struct_fields__ if getattr(plain, name) != getattr(changed, name)}
    assert different <= expected and bool(different) == bool(expected)


def test_hint_for_a_long_artifact_path_does_not_blame_its_expression() -> None:
    task = {"run": "true", "artifacts": {"model": {"path": "${{ params.n }}" + "x" * PATH_CHARS}}}
    (fault,) = compile_document({"name": "w", "params": {"n": 1}, "tasks": {"a": task}}).faults
    assert "shorten the value" in fault.hint


def test_hint_for_a_boolean_in_quotes() -> None:
    task = {"run": "true", "cache": {"rerun_on_change": "true"}}
    param = {"type": "bool", "default": "True"}
    for fields in ({"tasks": {"a": task}}, {"params": {"p": param}}, {"fail_fast": "true"}):
        (fault,) = compile_document({"name": "w", "tasks": {"a": {"run": "true"}}, **fields}).faults
        assert fault.hint == "write true without quotes"
