"""Tests that no gang is preempted forever (L7, L8) when tenants with elastic and fixed gangs lend each other GPUs."""

import pytest
from support import effort

from ffd.testing.mixes import play


def check_mixes(seeds: list[int]) -> None:
    """Check each random mix, then check that preemption gained more time than it lost overall."""
    lost_ms = gained_ms = 0
    for seed in seeds:
        result = play(seed)
        assert not result.faults, (seed, result.faults)
        lost_ms += result.lost_ms
        gained_ms += result.gained_ms
    assert 0 < lost_ms < gained_ms


@pytest.mark.scaled
def test_no_gang_is_preempted_forever() -> None:
    check_mixes(effort.seeds([*range(60), 85743386, 86808002], fresh=1_000, quick=15))
