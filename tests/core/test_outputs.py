"""Outputs of tasks: typed by their declaration, bounded; a slip costs no more than its own word."""

from __future__ import annotations

import math
from typing import Any

import msgspec
import pytest

from ffd.core.limits import Limits
from ffd.core.workflow.outputs import OutputError, missing_output_warnings, read_outputs
from ffd.testing.builders import task

DECLARED = task("t", outputs={"s": "string", "i": "int", "f": "float", "b": "bool", "j": "json", "u": "uri"})


def typed(name: str, value: Any, *, is_text: bool = False) -> Any:
    given, faults = read_outputs(DECLARED, [(name, value)], {}, Limits(), is_text=is_text)
    assert not faults
    return given[name]


def fault(name: str, value: Any, *, is_text: bool = False) -> OutputError:
    """Of a value that is not kept."""
    given, faults = read_outputs(DECLARED, [(name, value)], {}, Limits(), is_text=is_text)
    assert not given and set(faults) == {name}
    return faults[name]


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
def test_text_is_read_by_the_declared_type(name: str, text: str, value: Any) -> None:
    found = typed(name, text, is_text=True)
    assert found == value and type(found) is type(value)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("i", "7.0"), ("i", "seven"), ("i", ""), ("i", "1_000"), ("i", "\uff17"), ("f", "nan"), ("f", "inf"),
        ("b", "TRUE"), ("b", "1"), ("j", "{"),
    ],
)  # fmt: skip
def test_text_that_does_not_read_is_a_slip(name: str, text: str) -> None:
    found = fault(name, text, is_text=True)
    assert found.is_warning and str(found).endswith(f"got {text!r}"), "the warning is all that is kept of the value"


@pytest.mark.parametrize("text", ["1" * 30, '{"a": [-9223372036854775809]}', "[" * 940 + "]" * 940, "[" * 9999])
def test_json_that_no_row_can_hold_is_refused(text: str) -> None:
    """Else the step that stores it fails, and the exit of its task is never heard."""
    assert str(fault("j", text, is_text=True)).startswith("output j ")


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("s", 7), ("i", True), ("i", 7.0), ("i", 2**63), ("f", True), ("f", math.nan), ("f", math.inf), ("f", "7"),
        ("b", 1), ("u", None),
    ],
)  # fmt: skip
def test_json_of_another_type_is_a_slip(name: str, value: Any) -> None:
    found = fault(name, value)
    assert (found.field, found.code, found.is_warning) == (name, "output", True)


def test_a_diverged_training_is_told_why_its_loss_is_not_kept() -> None:
    for text in ("nan", "-inf", "NaN"):
        assert str(fault("f", text, is_text=True)).startswith("output f is not kept: JSON has no NaN")


def test_a_json_string_is_not_read_as_text() -> None:
    assert typed("j", '{"a": 1}') == '{"a": 1}'


def test_a_whole_number_is_a_float_where_one_is_declared() -> None:
    assert type(typed("f", 7)) is float


def test_an_output_that_is_not_declared_is_kept_as_it_came() -> None:
    given, faults = read_outputs(DECLARED, [("other", "1"), ("i", "1")], {}, Limits(), is_text=True)
    assert given == {"other": "1", "i": 1}
    assert str(faults["other"]).startswith("output other is not declared") and faults["other"].is_warning


def test_a_wrong_output_costs_the_others_nothing() -> None:
    given, faults = read_outputs(DECLARED, [("i", 1), ("f", "x"), ("s", "y")], {}, Limits())
    assert given == {"i": 1, "s": "y"} and set(faults) == {"f"}
    assert set(missing_output_warnings(DECLARED, given)) == {"f", "b", "j", "u"}


def test_the_later_of_two_values_counts() -> None:
    assert read_outputs(DECLARED, [("i", "one"), ("i", "2")], {}, Limits(), is_text=True) == ({"i": 2}, {})


def test_sizes_are_bounded_by_named_limits() -> None:
    limits = Limits(output_value_bytes=10, output_bytes=40)
    assert read_outputs(DECLARED, [("s", "12345678")], {}, limits) == ({"s": "12345678"}, {})
    given, faults = read_outputs(DECLARED, [("s", "123456789"), ("i", 1)], {}, limits)
    assert given == {"i": 1}, "what is too large takes no room from what is not"
    assert (faults["s"].field, faults["s"].code, faults["s"].is_warning) == (
        "limits.output_value_bytes",
        "limit",
        False,
    )
    given, faults = read_outputs(DECLARED, [("i", 1)], {"s": "1" * 8, "u": "2" * 8, "j": "3" * 8}, limits)
    assert not given and (faults["i"].field, faults["i"].code) == ("limits.output_bytes", "limit")


def test_any_number_of_outputs_that_nobody_declared_stays_within_the_limit() -> None:
    pairs = [(f"n{number}", number) for number in range(100_000)]
    given, faults = read_outputs(DECLARED, pairs, {}, Limits(output_bytes=1_000))
    assert len(msgspec.json.encode(given)) <= 1_000 and len(faults) == 100_000


def test_a_huge_wrong_value_is_shown_short() -> None:
    assert len(str(fault("i", "x" * 100_000))) < 250
