"""Tests for the parts of the SDK that need no daemon: value encoding, the output file and log formatting."""

import json
import math
import os
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ffd.errors import Refusal
from ffd.portable.notices import clean
from ffd.sdk.task_api.files import MAX_OUTPUT_FILE_BYTES, OutputFile
from ffd.sdk.task_api.lines import MAX_LINE_CHARS, format_line
from ffd.sdk.values import MAX_METRICS_COUNT, MAX_VALUE_BYTES, check_progress, encode

json_values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**63 - 1)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(st.characters(exclude_categories=["Cs"])),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(st.characters(exclude_categories=["Cs"])), inner),
    max_leaves=20,
)


@given(json_values)
def test_encoded_values_round_trip(value: Any) -> None:
    assert json.loads(encode(value, "value")) == value


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({"a": [1, {"b": math.nan}]}, r"value\.a\[1\]\.b is nan"),
        ([1, {2: 3}], r"value\[1\] has the key 2"),
        ({"a": {1}}, r"value\.a has the type builtins\.set"),
        (1 << 63, "does not fit in a signed 64-bit integer"),
        ("\ud800", "not valid Unicode"),
        ("x" * MAX_VALUE_BYTES, "exceeds the limit MAX_VALUE_BYTES = 1048576"),
    ],
)
def test_encoding_error_gives_the_path_and_reason(value: Any, expected: str) -> None:
    with pytest.raises(Refusal, match=expected):
        encode(value, "value")


def test_numpy_scalars_are_encoded_as_plain_values() -> None:
    value = {"loss": np.float32(0.25), "steps": [np.int64(3)], "good": np.bool_(True), "mean": np.array(1.5)}
    assert json.loads(encode(value, "value")) == {"loss": 0.25, "steps": [3], "good": True, "mean": 1.5}
    with pytest.raises(Refusal, match=r"value\.loss is nan"):
        encode({"loss": np.float32(math.nan)}, "value")
    with pytest.raises(Refusal, match=r"value has the type numpy\.ndarray, which is not JSON"):
        encode(np.arange(3), "value")


def test_circular_value_is_rejected() -> None:
    loop: list[Any] = []
    loop.append(loop)
    with pytest.raises(Refusal, match="contains itself"):
        encode(loop, "value")


def test_progress_converts_numeric_objects_and_skips_non_finite_metrics(capsys: pytest.CaptureFixture[str]) -> None:
    class Scalar:
        def __float__(self) -> float:
            return 0.5

        def __int__(self) -> int:
            return 3

    assert check_progress(Scalar(), None, {"loss": Scalar()}) == (3, None, {"loss": 0.5})
    assert check_progress(1, Scalar(), {"a": math.nan, "b": math.inf, "c": 1}) == (
        1,
        3,
        {"a": "nan", "b": "inf", "c": 1.0},
    )
    assert check_progress(1, 2, {"a": -math.inf}) == (1, 2, {"a": "-inf"})


@pytest.mark.parametrize(
    ("step", "total", "metrics", "expected"),
    [
        (-1, None, {}, "step must be a non-negative integer, got -1"),
        ("x", None, {}, "step must be"),
        (math.nan, None, {}, "step must be"),
        (1, -1, {}, "total must be"),
        (1, 2, {"loss": "low"}, "metric loss must be a number, got str"),
        (1, 2, {"loss": 10**400}, "metric loss is too large for a 64-bit float"),
        (1, 2, {f"m{n}": 1 for n in range(MAX_METRICS_COUNT + 1)}, "MAX_METRICS_COUNT"),
    ],
)
def test_invalid_progress_is_rejected(step: Any, total: Any, metrics: dict[str, Any], expected: str) -> None:
    with pytest.raises(Refusal, match=expected):
        check_progress(step, total, metrics)


@given(st.text(), st.text())
def test_log_line_contains_only_printable_characters(message: str, value: str) -> None:
    line = format_line("info", message, {"key": value})
    assert line.isprintable()
    assert line.startswith("INFO ")


def test_a_line_is_bounded_and_masks_the_secret() -> None:
    line = format_line("INFO", "x" * 2 * MAX_LINE_CHARS, {})
    assert len(line) == MAX_LINE_CHARS
    assert line.endswith("...(cut)")
    assert format_line("INFO", "a s3cret b", {"k": "s3cret"}, secret="s3cret") == "INFO a *** b k=***"
    assert clean("ok\x1b[2J\u202e\x9b") == "ok\\x1b[2J\\u202e\\x9b"


def test_full_output_file_error_names_the_limit(tmp_path: Path) -> None:
    file = OutputFile(str(tmp_path / "output"))
    value = json.dumps("x" * (MAX_OUTPUT_FILE_BYTES // 2))
    file.append("a", value)
    with pytest.raises(Refusal, match="MAX_OUTPUT_FILE_BYTES") as caught:
        file.append("b", value)
    assert caught.value.code == "limit"
    assert os.path.getsize(tmp_path / "output") < MAX_OUTPUT_FILE_BYTES


def test_json_output_file_is_read_but_not_modified(tmp_path: Path) -> None:
    (tmp_path / "output").write_text('  {"loss": 1}')
    file = OutputFile(str(tmp_path / "output"))
    assert file.mentions("loss")
    assert not file.mentions("other")
    with pytest.raises(Refusal, match="already contains a JSON object"):
        file.append("other", "1")
    assert (tmp_path / "output").read_text() == '  {"loss": 1}'


def test_output_names_are_matched_exactly(tmp_path: Path) -> None:
    file = OutputFile(str(tmp_path / "output"))
    file.append("loss_total", "1")
    assert not file.mentions("loss")
    assert not file.mentions("total")
    assert file.mentions("loss_total")


def test_append_fails_without_an_output_file() -> None:
    file = OutputFile("")
    assert not file.mentions("loss")
    with pytest.raises(Refusal, match="\\$FFD_OUTPUT is not set"):
        file.append("loss", "1")
