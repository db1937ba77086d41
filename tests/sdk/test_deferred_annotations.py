"""A task's annotations may name a type that only a type checker imports, also without `from __future__`."""

from typing import TYPE_CHECKING, TypedDict

import pytest

import ffd
from ffd.errors import Refusal
from ffd.sdk.call import check_arguments

if TYPE_CHECKING:
    from pandas import DataFrame


class Parts(TypedDict):
    rows: ffd.Pickled[DataFrame]
    count: int


@ffd.task
def split(count: int) -> Parts:
    return {"rows": None, "count": count}


@ffd.task
def fit(rows: ffd.Pickled[DataFrame], count: int) -> int:
    return count


@ffd.workflow
def flow(count: int = 1):
    parts = split.step(count)
    fit.step(parts.rows, parts.count)


def test_the_arguments_of_a_call_are_checked() -> None:
    def describe(rows: DataFrame | None = None) -> None: ...

    check_arguments(describe, "m:describe", {})
    with pytest.raises(Refusal, match="unexpected keyword argument 'other'"):
        check_arguments(describe, "m:describe", {"other": 1})


def test_a_workflow_passes_such_a_value() -> None:
    tasks = flow.document()["tasks"]
    assert "rows" in tasks["split"]["artifacts"] and "split" in str(tasks["fit"])
