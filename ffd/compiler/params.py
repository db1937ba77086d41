"""Compile parameter declarations and validate submitted values against them.

The CLI and the daemon both call `resolve_params`, so they report the same errors. A `pattern` is matched by the CEL
library's RE2 engine, which runs in linear time.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import cache
from typing import Any, NamedTuple

import msgspec

from ffd.compiler.decoding import NUMBER, read_as
from ffd.compiler.diagnostics import ZERO_PADDED_NUMBER, Diagnostics, Path, quote
from ffd.compiler.limits import DocumentLimits
from ffd.compiler.raw import RawParam
from ffd.compiler.scalars import InvalidScalar, check_json, check_name
from ffd.core.expr import ExprError, Program, Scope, compile_expr, evaluate, nearest, render_string
from ffd.core.spec import Param, ParamType, Spec
from ffd.errors import Refusal

_INFERRED: dict[type, ParamType] = {bool: "bool", int: "int", float: "float", str: "string", list: "list", dict: "map"}
_UNKNOWN_SHOWN = 10
_JSON_SCALAR = re.compile(r'"(?:[^"\\]|\\.)*"|[-+.\w]+')
_TYPE_NAMES = {
    "string": "a string",
    "int": "an integer",
    "float": "a number",
    "bool": "true or false",
    "list": "a list",
    "map": "a map",
}


def compile_params(raw: dict[str, Any], faults: Diagnostics, limits: DocumentLimits) -> tuple[Param, ...]:
    """Validate the parameter declarations and return them in file order."""
    params: list[Param] = []
    if len(raw) > limits.params_count:
        message = f"the workflow declares more than {limits.params_count} parameters (limit params_count)"
        faults.add(("params",), message, code="limit")
        return ()
    for name, value in raw.items():
        path: Path = ("params", name)
        try:
            check_name(name, "parameter")
        except InvalidScalar as error:
            faults.add(path, error.message, hint=error.hint, key=True)
            continue
        params.append(_declaration(name, value, path, faults, limits))
    size = len(msgspec.json.encode({param.name: param.default for param in params}))
    if size > limits.param_bytes:  # only a warning, because a submission can replace the defaults
        message = f"the defaults total {size} bytes, but the maximum is {limits.param_bytes} (limit param_bytes)"
        faults.add(
            ("params",), message, hint="a submission that uses them is rejected; pass a file instead", warning=True
        )
    return tuple(params)


def _declaration(name: str, value: Any, path: Path, faults: Diagnostics, limits: DocumentLimits) -> Param:
    if not (isinstance(value, dict) and "type" in value):
        faults.warn_of_numbers(value, path)
    if isinstance(value, dict):
        param = _long_form(name, value, path, faults, limits)
    else:
        param = _short_form(name, value, path, faults, limits)
    return param or Param(name=name, type="json")  # A placeholder avoids follow-on errors.


def _short_form(name: str, value: Any, path: Path, faults: Diagnostics, limits: DocumentLimits) -> Param | None:
    if value is None:
        hint = "write a default value, {type: string, required: true}, or {type: string, default: null}"
        faults.add(path, "the parameter needs a default value or a declaration", hint=hint)
        return None
    kind = _INFERRED[type(value)]
    return Param(name=name, type=kind, default=_default(value, kind, path, faults, limits))


def _long_form(
    name: str, value: dict[str, Any], path: Path, faults: Diagnostics, limits: DocumentLimits
) -> Param | None:
    if value.get("type") == "secret":
        faults.add((*path, "type"), "secret parameters are not supported in this version", code="unsupported")
        return None
    raw = read_as(RawParam, value, path, faults)
    if raw is None:
        return None
    default = None if raw.default is msgspec.UNSET else raw.default
    sample: object = default
    if default is None:
        sample = raw.enum[0] if raw.enum else ""
    kind = _INFERRED.get(type(sample), "string") if raw.type is msgspec.UNSET else raw.type
    has_default = raw.default is not msgspec.UNSET
    if raw.required is True and has_default:
        faults.add(
            (*path, "required"), "a required parameter cannot have a default", hint="remove `required` or `default`"
        )
    param = Param(
        name=name,
        type=kind,
        required=not has_default and raw.required is not False,
        default=None if default is None else _default(default, kind, (*path, "default"), faults, limits),
        enum=_enum(raw.enum, kind, path, faults, limits),
        min=_bound(raw.min, "min", kind, path, faults),
        max=_bound(raw.max, "max", kind, path, faults),
        pattern=_pattern(raw.pattern, kind, path, faults),
        description="" if raw.description is msgspec.UNSET else raw.description,
        fields=_fields(raw.fields, kind, (*path, "fields"), faults, limits),
    )
    if param.min is not None and param.max is not None and param.min > param.max:
        faults.add((*path, "min"), f"`min` ({param.min}) cannot exceed `max` ({param.max})")
    elif has_default and param.default is not None:
        try:
            _check_constraints(param, param.default)
            param = msgspec.structs.replace(param, default=_with_fields(param, param.default, limits))
        except InvalidScalar as error:
            faults.add((*path, "default"), f"invalid default: {error.message}")
    return param


def _default(value: Any, kind: ParamType, path: Path, faults: Diagnostics, limits: DocumentLimits) -> Any:
    try:
        if isinstance(value, str):
            faults.warn_of_quotes(value, path)
        if isinstance(value, str) and "${{" in value:
            raise InvalidScalar("a parameter declaration cannot contain ${{ }} expressions")
        return _check_type(value, kind, limits)
    except InvalidScalar as error:
        faults.add(path, error.message, hint=error.hint)
        return None


def _fields(raw: Any, kind: ParamType, path: Path, faults: Diagnostics, limits: DocumentLimits) -> tuple[Param, ...]:
    if raw is msgspec.UNSET:
        return ()
    if kind != "map":
        faults.add(path, f"`fields` applies only to map parameters, not {kind}", key=True)
        return ()
    return tuple(_declaration(name, value, (*path, name), faults, limits) for name, value in raw.items())


def _enum(values: Any, kind: ParamType, path: Path, faults: Diagnostics, limits: DocumentLimits) -> tuple[Any, ...]:
    if values is msgspec.UNSET:
        return ()
    if not values:
        faults.add((*path, "enum"), "expected at least one value, got an empty list")
    return tuple(_default(value, kind, (*path, "enum", index), faults, limits) for index, value in enumerate(values))


def _bound(
    value: float | msgspec.UnsetType, field: str, kind: ParamType, path: Path, faults: Diagnostics
) -> float | None:
    if value is msgspec.UNSET:
        return None
    if kind not in ("int", "float"):
        faults.add((*path, field), f"`{field}` applies only to int and float parameters, not {kind}", key=True)
        return None
    return value


def _pattern(value: Any, kind: ParamType, path: Path, faults: Diagnostics) -> str:
    if value is msgspec.UNSET:
        return ""
    if kind != "string":
        faults.add((*path, "pattern"), f"`pattern` applies only to string parameters, not {kind}", key=True)
        return ""
    try:
        _matches("", str(value))
    except ExprError as error:
        reason = error.message.rpartition("regular expression: ")[2]
        faults.add((*path, "pattern"), f"invalid regular expression (RE2 syntax): {reason}")
        return ""
    return str(value)


# --- values -----------------------------------------------------------------------------------------------------------


def resolve_params(
    spec: Spec, given: Mapping[str, Any], *, from_text: bool = False, limits: DocumentLimits | None = None
) -> dict[str, Any]:
    """Validate the submitted parameter values in `given`, fill in defaults, and return them in declaration order.

    With `from_text`, the values are strings that are parsed according to their declared types. The types json, list and
    map are parsed as JSON.

    Raises:
        Refusal: Lists every invalid, missing or unknown parameter. For a single error, `field` is `params.<name>`.
    """
    limits = limits or DocumentLimits()
    errors: list[tuple[str, str]] = []
    declared = {param.name: param for param in spec.params}
    unknown = [name for name in given if name not in declared]
    for name in unknown[:_UNKNOWN_SHOWN]:
        errors.append(
            (name, f"unknown parameter {quote(name)}: {nearest(str(name), declared) or _declared_hint(declared)}")
        )
    if len(unknown) > _UNKNOWN_SHOWN:
        errors.append(("", f"and {len(unknown) - _UNKNOWN_SHOWN} more unknown parameters"))
    values: dict[str, Any] = {}
    for name, param in declared.items():
        try:
            values[name] = value_of(param, given, from_text, limits)
        except InvalidScalar as error:
            errors.append((name, f"parameter `{name}`: {error.message}" + (f" ({error.hint})" if error.hint else "")))
    if errors:
        field = f"params.{errors[0][0]}" if len(errors) == 1 else "params"
        has_missing = any(param.required and name not in given for name, param in declared.items())
        hint = "set parameters with -p name=value" if has_missing else ""
        raise Refusal("; ".join(message for _, message in errors), field=field, hint=hint)
    size = len(msgspec.json.encode(values))
    if size > limits.param_bytes:
        message = f"the parameter values total {size} bytes as JSON, but the maximum is {limits.param_bytes}"
        raise Refusal(f"{message} (limit param_bytes)", code="limit", field="param_bytes")
    return values


def number_warnings(spec: Spec, texts: Mapping[str, str]) -> tuple[str, ...]:
    """Warn about valid command line values that lose digits as numbers, such as `-p version=1.20` for a float."""
    warnings = []
    for param in spec.params if texts else ():
        scalars = _JSON_SCALAR.findall(texts.get(param.name, "")) if param.type != "string" else ()
        written = next(filter(ZERO_PADDED_NUMBER.fullmatch, scalars), None)
        if written is not None:
            number = render_string(int(written) if param.type == "int" else float(written))
            fix = "declare the parameter as a string" if param.type in ("int", "float") else "put it in double quotes"
            warnings.append(
                f"parameter `{param.name}`: {quote(written)} is parsed as the number {number}; "
                f"{fix} if you meant text, such as a version"
            )
    return tuple(warnings)


class Given(NamedTuple):
    """The parameter values supplied with a submission.

    Attributes:
        params: Values that already have their final type.
        texts: Strings, e.g. from the command line, to parse according to the declared type.
        later: Names of sub-workflow parameters whose values come from the parent workflow at run time.
        is_python: For an updated file, the `Spec.is_python` of its run, which overrides the file's own label.
    """

    params: Mapping[str, Any] = {}
    texts: Mapping[str, str] = {}
    later: tuple[str, ...] = ()
    is_python: bool | None = None


def known_values(declared: Iterable[Param], given: Given, limits: DocumentLimits) -> dict[str, Any]:
    """Return the parameter values that are known at submit time, including defaults.

    An invalid value is treated as missing here. `resolve_params` reports it later.
    """
    resolved = {}
    for param in declared:
        if param.name in given.later:
            continue
        is_text = param.name in given.texts
        for values in (given.texts if is_text else given.params, {}):
            try:
                resolved[param.name] = value_of(param, values, is_text, limits)
                break
            except InvalidScalar:
                continue
    return resolved


def _declared_hint(declared: Mapping[str, Param]) -> str:
    return (
        "the workflow declares " + ", ".join(list(declared)[:_UNKNOWN_SHOWN])
        if declared
        else "the workflow declares no parameters"
    )


def value_of(param: Param, given: Mapping[str, Any], from_text: bool, limits: DocumentLimits) -> Any:
    """Look up a parameter in the submitted values `given`, and return its validated value or its default.

    With `from_text`, the value is a string that is parsed according to the declared type. Raise `InvalidScalar` if the
    value is invalid, or if it is required and missing.
    """
    if param.name not in given:
        if param.required:
            raise InvalidScalar(f"a value is required (expected {_TYPE_NAMES.get(param.type, 'a JSON value')})")
        return param.default
    value = given[param.name]
    if value is None and not param.required and param.default is None:
        return None
    if from_text:
        value = _from_text(str(value), param.type)
    value = _check_type(value, param.type, limits)
    _check_constraints(param, value)
    return _with_fields(param, value, limits)


def _with_fields(param: Param, value: Any, limits: DocumentLimits) -> Any:
    """Check a map against the parameter's `fields`, if it has any, and add their defaults."""
    if not param.fields:
        return value
    names = [field.name for field in param.fields]
    for key in value:
        if key not in names:
            hint = nearest(key, names) or f"its fields are {', '.join(names[:_UNKNOWN_SHOWN])}"
            raise InvalidScalar(f"unknown field {quote(key)}", hint)
    complete = {}
    for field in param.fields:
        try:
            complete[field.name] = value_of(field, value, False, limits)
        except InvalidScalar as error:
            raise InvalidScalar(f"field `{field.name}`: {error.message}", error.hint) from None
    return complete


def _from_text(text: str, kind: ParamType) -> Any:
    if kind == "string":
        return text
    try:
        if kind == "bool":
            return {"true": True, "false": False}[text.strip().lower()]
        if kind == "int":
            return int(text)
        if kind == "float":
            return float(text)
        return msgspec.json.decode(text)
    except (ValueError, KeyError, RecursionError, msgspec.DecodeError):
        expected = _TYPE_NAMES.get(kind, "a JSON value")
        as_json = " as JSON" if kind in ("list", "map") else ""
        raise InvalidScalar(f"expected {expected}{as_json}, got {quote(text)}") from None


def _check_type(value: Any, kind: ParamType, limits: DocumentLimits) -> Any:
    """Return the value if it has the declared type, or raise `InvalidScalar`. Convert an int to float if needed."""
    check_json(value, limits.depth_count)
    if kind == "float" and type(value) is int:
        return float(value)
    expected_type = {"string": str, "int": int, "float": float, "bool": bool, "list": list, "map": dict}.get(kind)
    if expected_type is not None and type(value) is not expected_type:
        hint = "quote the value to make it a string" if kind == "string" and isinstance(value, int | float) else ""
        if kind in ("int", "float") and isinstance(value, str) and NUMBER.fullmatch(value):
            hint = f"write {value} without quotes"
        elif kind == "bool" and isinstance(value, str) and value.lower() in ("true", "false"):
            hint = f"write {value.lower()} without quotes"
        raise InvalidScalar(f"expected {_TYPE_NAMES[kind]}, got {quote(value)}", hint)
    return value


def _check_constraints(param: Param, value: Any) -> None:
    if param.enum and value not in param.enum:
        raise InvalidScalar(f"expected one of {', '.join(map(quote, param.enum))}, got {quote(value)}")
    if param.min is not None and value < param.min:
        raise InvalidScalar(f"expected at least {param.min}, got {quote(value)}")
    if param.max is not None and value > param.max:
        raise InvalidScalar(f"expected at most {param.max}, got {quote(value)}")
    if param.pattern:
        try:
            matches = _matches(value, param.pattern)
        except ExprError as error:
            raise InvalidScalar(error.message) from None
        if not matches:
            raise InvalidScalar(f"expected a string that matches {quote(param.pattern)}, got {quote(value)}")


def _matches(value: str, pattern: str) -> bool:
    """Return whether the entire value matches the regular expression.

    The match uses `^(?:pattern)$`. The pattern is first validated on its own, because this wrapper would make an
    invalid pattern such as `a)|(b` valid.
    """
    evaluate(_match_program(), {"params.value": "", "params.pattern": pattern})
    return bool(evaluate(_match_program(), {"params.value": value, "params.pattern": f"^(?:{pattern})$"}))


@cache
def _match_program() -> Program:
    scope = Scope(params={"value": "string", "pattern": "string"})
    return compile_expr("params.value.matches(params.pattern)", scope, expect="bool")
