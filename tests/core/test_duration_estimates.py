"""Tests for task duration estimates, which are moving averages stored in a bounded number of rows."""

import pytest

from ffd.core.spec import Timeouts
from ffd.core.workflow.duration_estimates import MIN_SAMPLE_MS, SMOOTHING_SAMPLES, DurationEstimates
from ffd.testing.builders import task

HOUR_MS = 3_600_000


def test_estimate_is_a_moving_average() -> None:
    estimates = DurationEstimates(4)
    for duration_ms in (1_000, 3_000):
        slot, row = estimates.learn("p/flow", "a", duration_ms)
    assert (slot, row) == (0, (0, "p/flow/a", 2, 2_000))
    for _ in range(100 * SMOOTHING_SAMPLES):
        estimates.learn("p/flow", "a", 12_000)
    assert 11_980 <= estimates.duration_ms("p/flow", task("a")) <= 12_000
    assert estimates.duration_ms("p/flow", task("b")) == estimates.duration_ms("p/other", task("a")) == 0


def test_oldest_entry_is_evicted_first() -> None:
    estimates = DurationEstimates(2)
    slots = [estimates.learn("p/flow", name, 5_000)[0] for name in "abc"]
    assert slots == [0, 1, 0]
    assert [row[1] for row in estimates] == ["p/flow/b", "p/flow/c"]
    assert "p/flow" in estimates._estimates
    for name in "de":
        estimates.learn("p/other", name, 5_000)
    assert "p/flow" not in estimates._estimates


def test_rows_stored_under_a_larger_limit_load_correctly() -> None:
    """A task name can then appear in two rows. The newer row wins, whichever slot is reused first."""
    estimates = DurationEstimates(2)
    for row in ((4, "p/flow/a", 1, 1_000), (7, "p/flow/a", 1, 9_000)):
        estimates.load(row)
    assert estimates.duration_ms("p/flow", task("a")) == 9_000
    estimates.learn("p/flow", "b", 5_000)  # Sequence number 8 reuses the slot of the older row.
    assert estimates.duration_ms("p/flow", task("a")) == 9_000
    estimates.learn("p/flow", "c", 5_000)
    assert estimates.duration_ms("p/flow", task("a")) == 0


def test_estimate_scales_with_the_timeout_once_that_has_predicted_better() -> None:
    """Tasks with the same name can thus have different estimates, and accurate timeouts are used unchanged."""
    estimates = DurationEstimates(8)
    day = task("a", timeouts=Timeouts(run_ms=24 * HOUR_MS))
    assert (estimates.duration_ms("p/flow", day), estimates.basis("p/flow", day)) == (24 * HOUR_MS, "declared")
    estimates.observe("p/flow", day, HOUR_MS)
    assert estimates.basis("p/flow", day) == "learnt"
    assert estimates.duration_ms("p/flow", day) == pytest.approx(HOUR_MS, rel=0.001)
    twelve = task("a", timeouts=Timeouts(run_ms=12 * HOUR_MS))
    assert estimates.duration_ms("p/flow", twelve) == HOUR_MS
    estimates.observe("p/flow", twelve, HOUR_MS // 2)
    assert estimates.duration_ms("p/flow", day) == pytest.approx(HOUR_MS, rel=0.001)
    assert estimates.duration_ms("p/flow", twelve) == pytest.approx(HOUR_MS / 2, rel=0.001)
    for hours in (1, 10, 3):
        known = task("known", timeouts=Timeouts(run_ms=hours * HOUR_MS))
        estimates.observe("p/flow", known, hours * HOUR_MS)
        assert estimates.duration_ms("p/flow", known) == hours * HOUR_MS


def test_short_attempts_are_sampled_only_while_the_estimate_is_long() -> None:
    estimates = DurationEstimates(8)
    assert estimates.observe("p/flow", task("a"), MIN_SAMPLE_MS - 1) is None
    hour = task("a", timeouts=Timeouts(run_ms=HOUR_MS))
    assert estimates.observe("p/flow", hour, 10) is not None
    assert estimates.duration_ms("p/flow", hour) < MIN_SAMPLE_MS
    assert estimates.observe("p/flow", hour, 10) is None


def test_queue_mean_is_refreshed_when_the_mean_changes_by_a_quarter() -> None:
    estimates = DurationEstimates(1)
    refreshed = []
    for duration_ms in (8_000, 8_100, 7_900, 20_000, 11_000):
        estimates.learn("p/flow", "a", duration_ms)
        refreshed.append(estimates.refresh_queue_mean("p/flow", "a"))
    assert refreshed == [True, False, False, True, False]
    assert estimates.queue_means("p/flow") == {"a": 11_000}
    estimates.learn("p/flow", "b", 1_000)
    assert estimates.queue_means("p/flow") == {}, "an evicted estimate must not be used for scheduling"
