"""Learnt durations: a mean that forgets slowly, in a bounded number of rows."""

from __future__ import annotations

import pytest

from ffd.core.spec import Timeouts
from ffd.core.workflow.duration_estimates import MIN_SAMPLE_MS, SMOOTHING_SAMPLES, DurationEstimates
from ffd.testing.builders import task

HOUR_MS = 3_600_000


def test_the_mean_moves_less_with_each_attempt_and_never_stops_moving() -> None:
    forecast = DurationEstimates(4)
    for duration_ms in (1_000, 3_000):
        slot, learnt = forecast.learn("p/flow", "a", duration_ms)
    assert (slot, learnt) == (0, (0, "p/flow/a", 2, 2_000))
    for _ in range(100 * SMOOTHING_SAMPLES):
        forecast.learn("p/flow", "a", 12_000)
    assert 11_980 <= forecast.duration_ms("p/flow", task("a")) <= 12_000
    assert forecast.duration_ms("p/flow", task("b")) == forecast.duration_ms("p/other", task("a")) == 0


def test_the_name_that_was_learnt_first_makes_room() -> None:
    forecast = DurationEstimates(2)
    slots = [forecast.learn("p/flow", name, 5_000)[0] for name in "abc"]
    assert slots == [0, 1, 0]
    assert [learnt[1] for learnt in forecast] == ["p/flow/b", "p/flow/c"]
    assert forecast.of("p/flow")
    for name in "de":
        forecast.learn("p/other", name, 5_000)
    assert not forecast.of("p/flow")


def test_rows_of_a_time_when_more_were_kept_do_no_harm() -> None:
    """The same name may stand in two rows then: the later one counts, whichever slot is taken first."""
    forecast = DurationEstimates(2)
    for row in ((4, "p/flow/a", 1, 1_000), (7, "p/flow/a", 1, 9_000)):
        forecast.load(row)
    assert forecast.duration_ms("p/flow", task("a")) == 9_000
    forecast.learn("p/flow", "b", 5_000)  # sequence 8: where the first of them was
    assert forecast.duration_ms("p/flow", task("a")) == 9_000
    forecast.learn("p/flow", "c", 5_000)
    assert forecast.duration_ms("p/flow", task("a")) == 0


def test_of_a_time_out_the_part_is_learnt_that_was_needed() -> None:
    """So jobs of one name may differ, and whoever declares what a job takes is believed."""
    forecast = DurationEstimates(8)
    day = task("a", timeouts=Timeouts(run_ms=24 * HOUR_MS))
    assert (forecast.duration_ms("p/flow", day), forecast.basis("p/flow", day)) == (24 * HOUR_MS, "declared")
    forecast.observe("p/flow", day, HOUR_MS)
    assert forecast.basis("p/flow", day) == "learnt"
    assert forecast.duration_ms("p/flow", day) == pytest.approx(HOUR_MS, rel=0.001)
    twelve = task("a", timeouts=Timeouts(run_ms=12 * HOUR_MS))
    assert forecast.duration_ms("p/flow", twelve) == pytest.approx(HOUR_MS / 2, rel=0.001)
    for hours in (1, 10, 3):
        known = task("known", timeouts=Timeouts(run_ms=hours * HOUR_MS))
        forecast.observe("p/flow", known, hours * HOUR_MS)
        assert forecast.duration_ms("p/flow", known) == hours * HOUR_MS


def test_short_attempts_teach_only_who_expects_long_ones() -> None:
    forecast = DurationEstimates(8)
    assert forecast.observe("p/flow", task("a"), MIN_SAMPLE_MS - 1) is None
    hour = task("a", timeouts=Timeouts(run_ms=HOUR_MS))
    assert forecast.observe("p/flow", hour, 10) is not None
    assert forecast.duration_ms("p/flow", hour) < MIN_SAMPLE_MS
    assert forecast.observe("p/flow", hour, 10) is None


def test_it_is_news_when_a_mean_moved_by_a_quarter() -> None:
    forecast = DurationEstimates(1)
    news = []
    for duration_ms in (8_000, 8_100, 7_900, 20_000, 11_000):
        forecast.learn("p/flow", "a", duration_ms)
        news.append(forecast.refresh_queue_mean("p/flow", "a"))
    assert news == [True, False, False, True, False]
    assert forecast.queue_means("p/flow") == {"a": 11_000}
    forecast.learn("p/flow", "b", 1_000)
    assert forecast.queue_means("p/flow") == {}, "what is forgotten plans nothing"
