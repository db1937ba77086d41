"""Test that the timestamp index of a long log stays small, and precise throughout."""

import random
from itertools import pairwise

import pytest

from ffd.plugins.runtime.log_truncation import TIMES_BYTES, record_timestamp

START_MS = 1_800_000_000_000


@pytest.mark.parametrize("steps_ms", [(1_000,), (1_000, 5_000, 600_000), (1_000,) * 200 + (3_600_000,)])
def test_thinning_leaves_no_large_gap_where_the_log_has_grown(tmp_path, steps_ms):
    rng, times = random.Random(1), [START_MS]
    for number in range(10_000):
        assert record_timestamp(str(tmp_path / "a.log"), times[-1], number)
        times.append(times[-1] + rng.choice(steps_ms))
    text, end_ms = (tmp_path / "a.times").read_text(), times[-2]
    entries = [tuple(map(int, line.split())) for line in text.splitlines()]
    assert len(text) <= TIMES_BYTES and (entries[0][0], entries[-1][0]) == (START_MS, end_ms)
    for (before_ms, first), (after_ms, second) in pairwise(entries):
        assert second == first + 1 or after_ms - before_ms <= min((end_ms - after_ms) / 20, (end_ms - START_MS) / 200)


def test_the_index_stays_small_if_the_clock_runs_backwards(tmp_path):
    for number in range(4_000):
        record_timestamp(str(tmp_path / "a.log"), START_MS - 1_000 * (number % 3_000), number)
    assert (tmp_path / "a.times").stat().st_size <= TIMES_BYTES
