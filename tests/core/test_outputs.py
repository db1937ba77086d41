"""Tests for the types and size limits of task outputs. An invalid output never affects the others."""

import math
from typing import Any

import msgspec
import pytest

from ffd.core.limits import Limits
from ffd.core.workflow.outputs import OutputError, missing_output_warnings, read_outputs
from ffd.testing.builders import task

DECLARED = task("t", outputs={"s": "string", "i": "int", "f": "float", "b": "bool", "j": "json", "u": "uri"})


def parsed_output(name: str, value: Any, *, is_text: bool = False) -> Any:
    outputs, errors = read_outputs(DECLARED, [(name, value)], {}, Limits(), is_text=is_text)
    assert not errors
    return outputs[name]


def output_error(name: str, value: Any, *, is_text: bool = False) -> OutputError:
    """Assert that the value is discarded, and return its error."""
    outputs, errors = read_outputs(DECLARED, [(name, value)], {}, Limits(), is_text=is_text)
    assert not outputs and set(errors) == {name}
    return errors[name]


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("s", "7", "7"),
        ("i", "-7", -7),
        ("f", "7", 7.0),
        ("f", "1e3", 1000.0),
        ("b", "true", True),
        ("b", "False", False),
        ("b", "false", False),
        ("j", '{"a": [1, null]}', {"a": [1, None]}),
        ("u", "s3://bucket/key", "s3://bucket/key"),
        ("s", "", ""),
    ],
)
def test_strings_are_parsed_as_the_declared_type(name: str, text: str, value: Any) -> None:
    actual = parsed_output(name, text, is_text=True)
    assert actual == value and type(actual) is type(value)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("i", "7.0"), ("i", "seven"), ("i", ""), ("i", "1_000"), ("i", "\uff17"), ("f", "nan"), ("f", "inf"),
        ("b", "TRUE"), ("b", "1"), ("j", "{"),
    ],
)  # fmt: skip
def test_unparsable_string_produces_a_warning(name: str, text: str) -> None:
    error = output_error(name, text, is_text=True)
    assert error.is_warning and str(error).endswith(f"got {text!r}"), "the warning must quote the discarded value"


@pytest.mark.parametrize("text", ["1" * 30, '{"a": [-9223372036854775809]}', "[" * 940 + "]" * 940, "[" * 9999])
def test_json_that_cannot_be_stored_is_rejected(text: str) -> None:
    """Otherwise the step that stores the output would fail, and the task's exit would never be recorded."""
    assert str(output_error("j", text, is_text=True)).startswith("output j ")


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("s", 7), ("i", True), ("i", 7.0), ("i", 2**63), ("f", True), ("f", math.nan), ("f", math.inf), ("f", "7"),
        ("b", 1), ("u", None), pytest.param("f", 10**400, id="f-huge"),
    ],
)  # fmt: skip
def test_json_of_the_wrong_type_produces_a_warning(name: str, value: Any) -> None:
    error = output_error(name, value)
    assert (error.field, error.code, error.is_warning) == (name, "output", True)


def test_nan_and_infinity_are_discarded_with_an_explanation() -> None:
    for text in ("nan", "-inf", "NaN"):
        assert str(output_error("f", text, is_text=True)).startswith(
            "output f was discarded: JSON does not support NaN"
        )


def test_json_string_is_not_parsed_again() -> None:
    assert parsed_output("j", '{"a": 1}') == '{"a": 1}'


def test_integer_is_converted_for_a_float_output() -> None:
    assert type(parsed_output("f", 7)) is float


def test_undeclared_output_is_kept_unchanged() -> None:
    outputs, errors = read_outputs(DECLARED, [("other", "1"), ("i", "1")], {}, Limits(), is_text=True)
    assert outputs == {"other": "1", "i": 1}
    assert str(errors["other"]).startswith("output other is not declared") and errors["other"].is_warning


def test_invalid_output_does_not_affect_other_outputs() -> None:
    outputs, errors = read_outputs(DECLARED, [("i", 1), ("f", "x"), ("s", "y")], {}, Limits())
    assert outputs == {"i": 1, "s": "y"} and set(errors) == {"f"}
    assert set(missing_output_warnings(DECLARED, outputs)) == {"f", "b", "j", "u"}


def test_last_value_of_an_output_wins() -> None:
    assert read_outputs(DECLARED, [("i", "one"), ("i", "2")], {}, Limits(), is_text=True) == ({"i": 2}, {})


def test_sizes_are_bounded_by_named_limits() -> None:
    limits = Limits(output_value_bytes=10, output_bytes=40)
    assert read_outputs(DECLARED, [("s", "12345678")], {}, limits) == ({"s": "12345678"}, {})
    outputs, errors = read_outputs(DECLARED, [("s", "123456789"), ("i", 1)], {}, limits)
    assert outputs == {"i": 1}, "an oversized value does not count toward the total"
    assert (errors["s"].field, errors["s"].code, errors["s"].is_warning) == (
        "limits.output_value_bytes",
        "limit",
        False,
    )
    outputs, errors = read_outputs(DECLARED, [("i", 1)], {"s": "1" * 8, "u": "2" * 8, "j": "3" * 8}, limits)
    assert not outputs and (errors["i"].field, errors["i"].code) == ("limits.output_bytes", "limit")


@pytest.mark.full
def test_undeclared_outputs_stay_within_the_size_limit() -> None:
    pairs = [(f"n{number}", number) for number in range(100_000)]
    outputs, errors = read_outputs(DECLARED, pairs, {}, Limits(output_bytes=1_000))
    assert len(msgspec.json.encode(outputs)) <= 1_000 and len(errors) == 100_000


def test_long_invalid_value_is_truncated_in_the_error() -> None:
    assert len(str(output_error("i", "x" * 100_000))) < 250
