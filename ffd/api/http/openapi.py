"""Generate the OpenAPI 3.1 description from the route table.

A route's `newer` type is its response with `version=1`, and `document` means that its body is a workflow file.
"""

import re
from collections.abc import Sequence
from http import HTTPStatus
from typing import Any

import msgspec

from ffd import __version__
from ffd.api.auth.authz import REQUIRED_PERMISSIONS
from ffd.api.http.route import Route
from ffd.api.http.schemas import Envelope
from ffd.compiler.diagnostics import Fault
from ffd.protocol.problem import Problem

REF = "#/components/schemas/{name}"
DESCRIPTION = """\
Workflow files are YAML or JSON. States are strings, and clients must tolerate new values. Timestamps are milliseconds
since the Unix epoch. Errors are RFC 9457 problem details with a stable `code`, the affected `field` or limit, and a
`hint`. For an invalid workflow file, `faults` lists all errors. Requests that change state accept an `Idempotency-Key`
header. Repeating a request with the same key has no further effect. With `if_round`, a request to cancel, suspend,
resume, retry or approve fails with `conflict` unless the workflow is in that `round`, which each retry increases."""
BINARY = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
PROBLEM = {
    "description": "The request failed",
    "content": {"application/problem+json": {"schema": {"$ref": "#/components/schemas/Problem"}}},
}


def describe(routes: Sequence[Route]) -> dict[str, Any]:
    """Return the OpenAPI description of `routes` as JSON-compatible data."""
    kinds = _schema_types(routes)
    schemas, components = msgspec.json.schema_components(kinds, ref_template=REF)
    by_kind = {str(kind): schema for kind, schema in zip(kinds, schemas, strict=True)}
    components["Problem"]["properties"]["faults"] = {"type": "array", "items": by_kind[str(Fault)]}
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        path = re.sub(r":[^{}]+}", "}", route.path)
        paths.setdefault(path, {})[route.method.lower()] = _operation(route, by_kind)
    return {
        "openapi": "3.1.0",
        "info": {"title": "ffd", "version": __version__, "description": DESCRIPTION},
        "paths": paths,
        "components": {"schemas": components, "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}}},
    }


def _schema_types(routes: Sequence[Route]) -> list[Any]:
    """Return the distinct types used in request bodies, responses and events."""
    types: dict[str, Any] = {str(kind): kind for kind in (Problem, Fault, Envelope)}
    for route in routes:
        for kind in (route.reply, route.body, route.event, route.newer):
            if kind not in (None, str, bytes):
                types[str(kind)] = kind
    return list(types.values())


def _operation(route: Route, schemas: dict[str, Any]) -> dict[str, Any]:
    operation: dict[str, Any] = {
        "operationId": re.sub(r"\W+", "_", f"{route.method} {route.path}".lower()).strip("_"),
        "summary": route.summary,
        "parameters": [*_path_parameters(route), *_query_parameters(route), *_headers(route)],
        "responses": {str(route.status): _reply(route, schemas), "default": PROBLEM},
    }
    if route.status == HTTPStatus.CREATED:  # a dry run or duplicate request creates nothing and returns 200
        operation["responses"]["200"] = operation["responses"]["201"]
    if REQUIRED_PERMISSIONS[route.verb] != "public":
        operation["security"] = [{"token": []}, {}]
    if route.document:
        operation["requestBody"] = {"required": True, "content": _document_content(schemas)}
    elif route.transfer is not None and route.method == "PUT":
        operation["requestBody"] = {"required": True, "content": BINARY}
    elif route.body is not None:
        content = {"application/json": {"schema": schemas[str(route.body)]}}
        operation["requestBody"] = {"required": _is_required(route.body), "content": content}
    return operation


def _document_content(schemas: dict[str, Any]) -> dict[str, Any]:
    document = {"type": "object", "description": "a workflow file; see /schema/v1.json"}
    return {
        "application/yaml": {"schema": {"type": "string", "description": "a workflow file; see /schema/v1.json"}},
        "application/json": {"schema": {"anyOf": [schemas[str(Envelope)], document]}},
    }


def _is_required(body: type[msgspec.Struct]) -> bool:
    return any(field.required for field in msgspec.structs.fields(body))


def _reply(route: Route, schemas: dict[str, Any]) -> dict[str, Any]:
    content: dict[str, Any] = {}
    if route.reply is str:
        content["text/plain"] = {"schema": {"type": "string"}}
    elif route.reply is bytes:
        content |= BINARY
    elif route.reply is not None:
        schema = schemas[str(route.reply)]
        newer = {"anyOf": [schema, schemas[str(route.newer)]]} if route.newer else schema
        content["application/json"] = {"schema": newer}
    if route.event is not None:
        description = f"Server-Sent Events; each event's data has the schema {_name(route.event)}"
        description += f", or {_name(route.newer)} if version=1" if route.newer else ""
        content["text/event-stream"] = {"schema": {"type": "string", "description": description}}
    return {"description": "Success", "content": content} if content else {"description": "Success"}


def _name(kind: Any) -> str:
    return str(getattr(kind, "__name__", kind))


def _path_parameters(route: Route) -> list[dict[str, Any]]:
    names = re.findall(r"{(\w+)", route.path)
    return [{"name": name, "in": "path", "required": True, "schema": {"type": "string"}} for name in names]


def _query_parameters(route: Route) -> list[dict[str, Any]]:
    _, components = msgspec.json.schema_components([route.query], ref_template=REF)
    properties = components[route.query.__name__].get("properties", {})
    return [{"name": name, "in": "query", "schema": schema} for name, schema in properties.items()]


def _headers(route: Route) -> list[dict[str, Any]]:
    names = []
    if route.method != "GET" and REQUIRED_PERMISSIONS[route.verb] in ("write", "operate", "admin"):
        names.append("Idempotency-Key")
    if route.stream is not None:
        names.append("Last-Event-ID")
    if route.preference or (route.waits and REQUIRED_PERMISSIONS[route.verb] == "task"):
        names.append("Prefer")
    return [{"name": name, "in": "header", "schema": {"type": "string"}} for name in names]
