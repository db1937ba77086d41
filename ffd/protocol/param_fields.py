"""Describe parameters for the dashboards' forms, which show and send each value as the text that `-p` takes."""

import json
from collections.abc import Mapping
from typing import Any

import msgspec


class ParamField(msgspec.Struct, frozen=True):
    """A parameter in a form. Send an edited `text` in `params_text`.

    Attributes:
        text: The present value, or "" for null.
        choices: The allowed values as text, or none if any value of the type is allowed.
        about: The limits and the description.
    """

    name: str
    type: str
    text: str
    choices: tuple[str, ...]
    about: str


def param_field(name: str, declared: Mapping[str, Any], value: Any) -> ParamField:
    """Describe the parameter `name`. `declared` has the fields of its `core.spec.Param`."""
    kind = declared.get("type", "")
    allowed = (False, True) if kind == "bool" else ()
    choices = tuple(_as_text(choice, kind) for choice in declared.get("enum") or allowed)
    limits = [f"{limit} {declared[limit]}" for limit in ("min", "max", "pattern") if limit in declared]
    about = "; ".join(filter(None, (*limits, declared.get("description"))))
    return ParamField(name, kind, "" if value is None else _as_text(value, kind), choices, about)


def _as_text(value: Any, kind: str) -> str:
    if isinstance(value, str) and kind != "json":
        return value
    return json.dumps(value, ensure_ascii=False)
