"""Test the benchmark `features`: its table, and that each case runs."""

import subprocess
import sys
from pathlib import Path

import pytest

from bench import features
from bench.features import Row, format_table
from bench.features.harness import Result

ROOT = Path(__file__).parents[2]
IN_CI = "tags"


def row(case: str, small_s: float, large_s: float, *, is_lookup: bool = False) -> Row:
    small = Result("small", small_s, "bare", 1, is_lookup)
    large = Result("large", large_s, "bare", 10, is_lookup)
    return Row(case, small, large, size_ratio=10)


def test_table_puts_the_worst_ratio_first_and_marks_growing_costs() -> None:
    rows = [row("linear", 5, 50), row("constant", 2, 2, is_lookup=True), row("quadratic", 1, 100)]
    rows.append(row("scan", 3, 30, is_lookup=True))
    lines = [line.split() for line in format_table(rows).splitlines()[1:]]
    assert [(line[0], line[5], line[7], "MISSED" in line) for line in lines] == [
        ("quadratic", "10.0", "10.00", True),
        ("linear", "5.0", "1.00", False),
        ("scan", "3.0", "10.00", True),
        ("constant", "0.2", "1.00", False),
    ]


@pytest.mark.parametrize(
    ("argument", "message"), [("only=tags,tgas", "unknown case tgas; choose from: start"), ("0", "unknown argument 0")]
)
def test_a_wrong_argument_is_refused_before_any_case_runs(argument: str, message: str) -> None:
    with pytest.raises(SystemExit, match=message):
        features.main(argument)


@pytest.mark.process
@pytest.mark.skipif(sys.platform != "linux", reason="uses /proc")
@pytest.mark.parametrize(
    "case",
    [pytest.param(name, marks=pytest.mark.slow if name == IN_CI else pytest.mark.full) for name in features.CASES],
)
def test_case_runs_on_a_tiny_input(case: str) -> None:
    command = [sys.executable, "-m", "bench", "features", f"only={case}", "1000000"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    rows = done.stdout.strip().splitlines()[2:]
    assert {line.split()[0] for line in rows} == {case}
