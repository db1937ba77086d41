"""Tests for the CSV output and the time options of `ffd usage`."""

import csv

import click
import pytest

from ffd.cli.capacity.usage import to_csv
from ffd.cli.times import TimeType
from ffd.core.pages import UsagePage
from ffd.display import terminal


@pytest.mark.parametrize("user", ["=1+1", "+A1", "-1+A1", "@SUM(A1)", " =1", "\t=1", "\r=1", 'a",=1', "a\n=1"])
def test_names_stay_text_in_csv(user: str) -> None:
    _, row = csv.reader(to_csv([UsagePage(user=user, gpu_hours=1.5)], ["user"]).splitlines(keepends=True))
    assert row[1:] == ["1.5", *["0.0"] * 6, "", "1.5", *[""] * 8]
    assert row[0].lstrip()[0] not in "=+-@" and row[0][0] not in "\t\r"
    assert row[0].removeprefix("'") == user


def test_time_is_a_duration_or_a_date(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(terminal, "now_ms", lambda: 10_000_000)
    assert TimeType(sign=-1).convert("1h", None, None) == 6_400_000
    assert TimeType(sign=1).convert("1h", None, None) == 13_600_000
    assert TimeType(sign=1).convert("1970-01-02T01:00+01:00", None, None) == 86_400_000
    for text in ("", "2030", "soon", "-1h", "2030-13-01"):
        with pytest.raises(click.BadParameter, match="expected a duration"):
            TimeType(sign=1).convert(text, None, None)
