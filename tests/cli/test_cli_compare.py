"""Test the columns and the CSV form with which `ffd ls` compares runs."""

import csv
import io
from typing import Any

import pytest

from ffd.cli import output
from ffd.cli.viewing import compare
from ffd.core.pages import WorkflowPage
from ffd.display import terminal

AWKWARD = ["=1+1", " @x", "-2+3", "＝1", "a\nb", '"q",;\t', "\x1b[2J", "界" * 40, "x" * 500, "", [1, "=2"], {"k": None}]


def run(number: int, params: dict[str, Any], outputs: dict[str, Any] | None = None, **fields: Any) -> WorkflowPage:
    return WorkflowPage(
        id=number,
        handle=f"fit.{number}",
        name="fit",
        project="p",
        state="succeeded",
        params=params,
        outputs=outputs,
        **fields,
    )


def table(pages: list[WorkflowPage], is_wide: bool = False) -> list[str]:
    columns = compare.columns(pages, has_params=True, is_wide=is_wide)
    return output.table(pages, [column for column in columns if is_wide or not column.wide]).splitlines()


def test_the_table_shows_the_params_that_differ_and_rounds_only_outputs() -> None:
    pages = [run(2, {"lr": 0.10000001, "n": 3}, {"t.loss": 1 / 3}), run(1, {"lr": 0.1, "n": 3, "old": False}, {})]
    assert [line.split() for line in table(pages)] == [
        ["lr", "old", "t.loss"], ["0.10000001", "-", "0.333333"], ["0.1", "false", "-"],
    ]  # fmt: skip
    assert table(pages, is_wide=True)[1].split() == ["0.10000001", "3", "-", str(1 / 3)]
    assert table(pages[:1])[0].split() == ["lr", "n", "t.loss"]


def test_the_outputs_of_a_fan_out_are_rounded_too() -> None:
    assert table([run(1, {}, {"t.acc": [1 / 3, 2 / 3, 7]})])[1] == "[0.333333,0.666667,7]"


def test_a_long_value_keeps_both_ends() -> None:
    assert table([run(1, {"data": "s3://bucket/" + "x" * 50 + "/v2.parquet"})])[1] == "s3://bucket…x/v2.parquet"


@pytest.mark.parametrize("value", AWKWARD, ids=range(len(AWKWARD)))
def test_no_value_breaks_the_table_or_becomes_a_formula(value: Any) -> None:
    pages = [run(1, {"a": value}, {"t.b": value, "t.n": -1.5}, by="=who")]
    _, line = table(pages)
    assert terminal.is_safe(line) and terminal.width(line) <= 2 * (compare.CELL_COLUMNS + 2) + 4
    header, row = csv.reader(io.StringIO(compare.to_csv(pages, has_params=True)), quoting=csv.QUOTE_NONNUMERIC)
    assert header[-3:] == ["params.a", "outputs.t.b", "outputs.t.n"] and len(row) == len(header) and row[-1] == -1.5
    assert not [cell for cell in row if isinstance(cell, str) and cell.lstrip().startswith(compare.FORMULA_STARTS)]


def test_missing_outputs_are_reported(capsys: pytest.CaptureFixture[str]) -> None:
    compare.warn_about_missing_outputs([run(1, {}), run(2, {}, {}, omitted_outputs_count=1), run(3, {}, {})])
    unread, partial = capsys.readouterr().err.splitlines()
    assert "no outputs for fit.1:" in unread and "outputs of fit.2 are too large" in partial
