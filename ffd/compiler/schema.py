"""Generate the JSON Schema (draft-07) of workflow files from `raw.py`, for `ffd schema` and editors.

The schema omits unsupported fields. It may accept a file that the validator rejects, but never the reverse.
"""

import re
from typing import Any

import msgspec

from ffd.compiler import raw
from ffd.compiler.field_docs import FieldDoc, field_docs, section_name
from ffd.compiler.submit_time_fields import DOCUMENT_FIELDS, ROLE_FIELDS, TASK_FIELDS

# Fields that accept a submit-time expression in place of their usual type. An empty tuple means all fields.
SUBMIT_TIME_FIELDS = {
    "RawDocument": DOCUMENT_FIELDS,
    "RawTask": TASK_FIELDS,
    **dict.fromkeys(("RawResources", "RawMig", "RawGang", "RawTopology", "RawRetry", "RawTimeout", "RawTtl"), ()),
    "RawVolume": (),
    "RawRole": ROLE_FIELDS,
}
EXPRESSION = {"type": "string", "pattern": r"\$\{\{"}

_LINK = re.compile(r"\[([^]]+)\]\((?:[\w./-]*?([\w-]+)\.md)?(#[\w-]+)?\)")  # text, page and anchor


def json_schema() -> dict[str, Any]:
    """Build the JSON Schema for workflow files. Each call returns a new object that the caller may modify."""
    schema = type_schema()
    docs = field_docs()
    definitions = schema["definitions"]
    for definition in definitions.values():
        _remove_descriptions(definition)  # They would hide those of the fields that have this type.
    for name, section in {"document": schema, **definitions}.items():
        properties = section["properties"]
        for field in properties:
            properties[field] = _with_description(properties[field], _editor_text(docs[name][field]))
    return schema


def type_schema() -> dict[str, Any]:
    """Build the schema with descriptions of its types, but not of its fields. The reference uses this form."""
    kinds = (raw.RawDocument, raw.RawParam)
    (_, param), components = msgspec.json.schema_components(kinds, ref_template="#/definitions/{name}")
    scalar = {"type": ["string", "integer", "number", "boolean", "array"]}
    components["RawDocument"]["properties"]["params"]["additionalProperties"] = {"anyOf": [scalar, param]}
    matrix = components["RawTask"]["properties"]["matrix"]
    matrix["additionalProperties"] = {"anyOf": [matrix["additionalProperties"], EXPRESSION]}
    components["RawVolume"]["required"] = ["mount"]
    del components["RawVolume"]["properties"]["mount"]["default"]
    for struct, expression_fields in SUBMIT_TIME_FIELDS.items():
        properties = components[struct]["properties"]
        for field in expression_fields or properties:
            properties[field] = {"anyOf": [properties[field], EXPRESSION]}
    document = components.pop("RawDocument")
    schema = {
        "$schema": "http://json-schema.org/draft-07/schema#",
        **document,
        "title": "ffd workflow",
        "anyOf": [  # There must be a task in one of these groups.
            {"required": [group], "properties": {group: {"minProperties": 1}}}
            for group in ("tasks", "finally", "on_exit")
        ],
        "definitions": {name: components[name] for name in sorted(components)},
    }
    return _public_names(schema)


def _editor_text(doc: FieldDoc) -> str:
    """Return a field's description and default with `ffd docs` commands, because links lead nowhere in an editor."""
    text = doc.description
    if doc.default:
        text += f" Default: {doc.default}."
    commands = [f"`ffd docs {page or 'document'}{anchor}`" for _, page, anchor in _LINK.findall(text)]
    text = re.sub(rf" See {_LINK.pattern}\.", "", text)
    text = _LINK.sub(r"\1", text)
    return f"{text} See {' and '.join(commands)}." if commands else text


def _public_names(schema: dict[str, Any]) -> dict[str, Any]:
    """Replace internal class names in the schema with user-facing names, e.g. `RawTask` with `task`."""
    text = msgspec.json.encode(schema).decode()
    for name in schema["definitions"]:
        public = section_name(name)
        text = text.replace(f'"#/definitions/{name}"', f'"#/definitions/{public}"').replace(f'"{name}"', f'"{public}"')
    decoded: dict[str, Any] = msgspec.json.decode(text)
    return decoded


def _with_description(schema: dict[str, Any], description: str) -> dict[str, Any]:
    """Return a field's schema with one description, which also says how to write a duration or size.

    Editors show the innermost description of a field, so that of its type would hide the field's own.
    """
    for type_description in _remove_descriptions(schema):
        description += f" Accepts {type_description}."
    if "$ref" in schema:  # Draft-07 ignores keywords next to `$ref`.
        return {"description": description, "allOf": [schema]}
    return {"description": description, **schema}


def _remove_descriptions(schema: dict[str, Any]) -> list[str]:
    """Remove the descriptions of a type and of its alternatives, and return them."""
    removed = []
    if "description" in schema:
        removed.append(schema.pop("description"))
    for alternative in schema.get("anyOf", ()):
        removed += _remove_descriptions(alternative)
    return removed
