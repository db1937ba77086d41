"""Tests for the charts of `ffd metrics` and the dashboard."""

import math
import random
from collections.abc import Sequence
from typing import Any

import pytest

from ffd.display import plot, terminal
from ffd.protocol.series_shapes import Series


def series(values: Sequence[float], steps: Sequence[int] = (), item: int = -1, **fields: Any) -> Series:
    steps = tuple(steps or range(len(values)))
    return Series(
        workflow="w.1", task="t", item=item, name="loss", steps=steps, values=tuple(values), times_ms=steps,
        point_count=len(values), **fields,
    )  # fmt: skip


def text(curves: Sequence[Series], options: plot.Options) -> list[str]:
    lines = plot.chart("loss", plot.labelled([({}, curves)]), options)
    return ["".join(piece for piece, _ in line).rstrip() for line in lines]


def test_a_chart_shows_a_spike_a_nan_and_a_gap() -> None:
    curve = series([1, 1, 5, 1, 1, math.nan, 1, 1, 1, 1], [0, 8, 9, 10, 14, 16, 18, 20, 30, 36], gaps=(8,))
    assert text([curve], plot.Options(40, 10, has_color=False, is_ascii=True))[:-1] == [
        "loss",
        "                   !",
        "5 +         *",
        "  |         *",
        "  |        **",
        "  |        * *",
        "1 +********* *****   ***         *******",
        "  ++-------------------+----------------",
        "   step 0             20",
    ]


def test_curves_are_labelled_by_the_values_that_differ() -> None:
    trials = [series([1], item=item, variables={"lr": lr, "seed": 1}) for item, lr in enumerate((0.1, 0.2))]
    runs = [({"model": "s", "epochs": 3}, trials), ({"model": "m", "epochs": 3}, trials[:1])]
    assert [curve.label for curve in plot.labelled(runs)] == ["model=s lr=0.1", "model=s lr=0.2", "model=m lr=0.1"]


def test_a_diverged_trial_is_never_among_the_best() -> None:
    curves = plot.labelled([({}, [series([0, last], item=item) for item, last in enumerate((math.nan, 2, 1, 3))])])
    assert [[each.series.item for each in plot.best(curves, 2, order)] for order in (False, True)] == [[2, 1], [3, 1]]


@pytest.mark.parametrize("seed", range(60))
def test_any_values_fit_any_terminal(seed: int) -> None:
    rng = random.Random(seed)
    pool = rng.sample([0, -1, 1, 1 + 1e-15, 5e-324, 1.7e308, -1.7e308, math.nan, math.inf, 0.25], rng.randint(1, 3))
    last_step = rng.choice([0, 1, 1_000, (1 << 63) - 1])
    curves = [
        series(rng.choices(pool, k=count), [rng.randint(0, last_step) for _ in range(count)], item, variables=variables)
        for item, count in enumerate(rng.choices([1, 2, 9], k=rng.randint(1, len(plot.COLORS))))
        for variables in [{"a": f"\x1b[2J漢{item}"}]
    ]
    flags = [rng.random() < 0.5 for _ in range(3)]
    options = plot.Options(rng.choice([0, 12, 80]), rng.choice([0, 22]), *flags)
    lines = text(curves, options)
    assert all(terminal.is_safe(line) and terminal.width(line) <= options.width for line in lines)
    assert len(lines) == 22 or not options.height
    assert "".join(lines).isascii() or not options.is_ascii
