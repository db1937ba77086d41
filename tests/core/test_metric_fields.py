"""Test how `metrics` is compiled, and which replica's last value an output takes."""

from itertools import permutations
from typing import Any

import msgspec
import pytest

from ffd.compiler import compile_document
from ffd.core.limits import Limits
from ffd.core.spec import Task
from ffd.core.workflow.metric_outputs import MetricValues, outputs_from_metrics, split_metric_values
from ffd.display.document import readable


def compiled(metrics: Any, code: str = "", **fields: Any):
    document = {"name": "w", "tasks": {"t": {"run": "true", "metrics": metrics, **fields}}} | (
        {"code": code} if code else {}
    )
    return compile_document(document)


@pytest.mark.parametrize(
    ("metrics", "message"),
    [
        ({}, "expected `tensorboard` or `regex`"),
        ({"tensorboard": " "}, "expected the path of a directory"),
        ({"tensorboard": "s3://bucket/runs"}, "expected the path of a directory"),
        ({"regex": "(?P<loss>"}, "invalid regular expression: missing )"),
        ({"regex": "(?P<a>.{99999999999})"}, "invalid regular expression"),
        ({"regex": "(" * 999 + ")" * 999}, "invalid regular expression"),
        ({"regex": r"(?P<step>\d+) (\S+)"}, "needs a named group"),
        ({"regex": "(?P<loss>.+)\n"}, "has a line break"),
        ({"regex": "${{ item }} (?P<loss>.+)"}, "without ${{ }} expressions"),
    ],
)
def test_invalid_metrics_are_rejected(metrics: Any, message: str) -> None:
    result = compiled(metrics)
    assert result.spec is None and message in result.faults[0].message


@pytest.mark.parametrize(
    ("directory", "fields", "is_shared"),
    [
        ("runs", {}, True),
        ("$FFD_RUN_DIR/runs", {"code": "."}, True),
        ("runs", {"code": ".", "workdir": "/data"}, True),
        ("runs", {"code": "."}, False),
        ("runs", {"workdir": "${{ item }}"}, False),
        ("runs/$FFD_ITEM", {}, False),
    ],
)
def test_items_that_share_a_directory_cause_a_warning(directory: str, fields: dict, is_shared: bool) -> None:
    result = compiled({"tensorboard": directory}, foreach=["a", "b"], **fields)
    assert result.spec is not None
    assert ["may get mixed up" in each.message for each in result.warnings] == [True] * is_shared


def test_metrics_are_shown_as_they_were_written() -> None:
    metrics = {"tensorboard": "runs/${{ item }}", "regex": "(?P<loss>[[0-9]+)$"}
    task = readable(msgspec.to_builtins(compiled(metrics, foreach=[1]).spec))["tasks"][0]
    assert task["metrics"] == metrics and "env" not in task


def test_the_order_in_which_replicas_exit_does_not_matter() -> None:
    task = Task("t", "run", outputs={"a": "float", "b": "int", "c": "float", "d": "float", "e": "float", "f": "int"})
    read = [{"a": "?", "d": "1", "e": "1"}, {"a": "1", "b": "1", "f": "0.5"}, {"b": "2", "c": "2", "undeclared": "2"}]
    for ranks in permutations(range(3)):
        known: MetricValues = {}
        for rank in ranks:
            pairs = [("own", "1"), *((f"FFD_METRICS:{name}", text) for name, text in read[rank].items())]
            own, values = split_metric_values(task, pairs, rank, known)
            assert own == [("own", "1")]
            known |= values
        outputs, warnings = outputs_from_metrics(task, known, {"d": 5.0}, {"e"}, Limits())
        assert outputs == {"b": 1, "c": 2.0} and warnings.keys() == {"a", "f"}
