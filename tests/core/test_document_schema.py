"""The JSON Schema agrees with the validator about every example and every kind of field."""

from pathlib import Path
from typing import Any

import pytest
from jsonschema import Draft7Validator

from ffd.compiler import compile_document, json_schema
from ffd.compiler.field_docs import field_docs
from ffd.compiler.source import compile_source, parse_source

EXAMPLES = sorted((Path(__file__).parents[2] / "config" / "examples").glob("*.yaml"))
VALIDATOR = Draft7Validator(json_schema())


def test_schema_is_valid_draft_7() -> None:
    Draft7Validator.check_schema(json_schema())
    assert json_schema()["$schema"] == "http://json-schema.org/draft-07/schema#"


@pytest.mark.parametrize("path", EXAMPLES, ids=lambda path: path.name)
def test_examples_are_valid(path: Path) -> None:
    data = path.read_bytes()
    compiled = compile_source(data, str(path))
    assert compiled.spec is not None
    assert (compiled.faults, compiled.warnings) == ((), ())
    assert compiled.spec.name == path.stem
    assert list(VALIDATOR.iter_errors(parse_source(data, str(path)).mapping)) == []


def test_examples_exist() -> None:
    assert {path.stem for path in EXAMPLES} >= {"hello", "pipeline", "gang", "matrix", "retry", "llm-pretrain"}


def test_schema_rejects_unsupported_fields() -> None:
    document = {"tasks": {"a": {"run": "x", "artifacts": {"m": {"path": "m", "ttl": "1d"}}}}}
    assert not VALIDATOR.is_valid(document)
    assert [error.code for error in compile_document(document).faults] == ["unsupported"]


@pytest.mark.parametrize(
    "document",
    [
        {},
        {"tasks": {}},
        {"tasks": {}, "finally": {}},
        {"finally": {"a": {"run": "x"}}},
        {"tasks": {"A": {"run": "x"}}},
        {"tasks": {"a": {"runn": "x"}}},
        {"tasks": {"a": {"run": None}}},
        {"tasks": {"a": {"run": "x", "gang": 0}}},
        {"tasks": {"a": {"run": "x", "timeout": "5x"}}},
        {"tasks": {"a": {"run": "x", "needs": {"a": "maybe"}}}},
        {"tasks": {"a": {"run": "x", "gang": {"topology": "moon"}}}},
        {"tasks": {"a": {"run": "x", "resources": {"memory": "lots"}}}},
        {"tasks": {"a": {"run": "x"}}, "priority": 1001},
        {"tasks": {"a": {"run": "x"}}, "params": {"p": {"typ": "int"}}},
        {"tasks": {"a": {"run": "x"}}, "params": {"p": {"type": "secret"}}},
        {"tasks": {"a": {"run": "x"}}, "params": {"p": None}},
        {"tasks": {"a": {"run": "x"}}, "version": "v2"},
    ],
)
def test_schema_and_validator_reject_invalid_workflows(document: Any) -> None:
    assert not VALIDATOR.is_valid(document)
    assert compile_document(document).spec is None


@pytest.mark.parametrize(
    "fields",
    [
        {"needs": []},
        {"when": True},
        {"gang": 4},
        {"gang": {"replicas": 2, "topology": {"level": "zone", "with": []}}},
        {"retry": 2},
        {"retry": {"causes": ["oom", 75]}},
        {"timeout": "1h30m"},
        {"timeout": {"idle": "500ms"}},
        {"resources": {"gpus": "H100:8", "memory": "1.5Gi", "cpus": 0.5}},
        {"foreach": [1, "a"]},
        {"foreach": "${{ range(3) }}"},
        {"matrix": {"k": [1, {"a": None}]}},
        {"checkpoint": True},
        {"env": {"A": 1, "B": True}},
    ],
)
def test_schema_and_validator_accept_valid_workflows(fields: dict[str, Any]) -> None:
    document = {"tasks": {"a": {"run": "x", **fields}}, "params": {"p": [1], "q": {"type": "map", "default": {}}}}
    assert compile_document(document).spec is not None
    assert list(VALIDATOR.iter_errors(document)) == []


@pytest.mark.parametrize("final", ["finally", "on_exit"])
def test_schema_and_validator_accept_one_empty_group_of_tasks(final: str) -> None:
    task = {"a": {"run": "x"}}
    for document in ({"tasks": {}, final: task}, {"tasks": task, final: {}}):
        assert compile_document(document).spec is not None
        assert list(VALIDATOR.iter_errors(document)) == []


def test_every_field_has_one_description_without_links() -> None:
    schema = json_schema()
    sections = {"document": schema, **schema["definitions"]}
    docs = field_docs()
    assert set(sections) == set(docs)
    for name, section in sections.items():
        assert set(section["properties"]) == set(docs[name])
        for field in section["properties"].values():
            assert field["description"].endswith(".")
            assert "](" not in field["description"]
    assert sections["mig"]["properties"]["count"]["description"] == "The number of slices. Default: 1."


def test_a_field_without_a_description_is_refused() -> None:
    with pytest.raises(TypeError, match=r"RawTask\.note needs a docstring"):
        field_docs("class RawTask:\n    note: str")


def test_no_type_description_hides_that_of_a_field_in_an_editor() -> None:
    schema = json_schema()
    definitions = schema["definitions"]
    assert not any("description" in definition for definition in definitions.values())
    for section in (schema, *definitions.values()):
        for field in section["properties"].values():
            assert str(field).count("'description':") == 1, field
    assert definitions["retry"]["properties"]["window"]["description"].endswith("Accepts a duration: 90s, 15m, 1h30m.")
