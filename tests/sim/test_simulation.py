"""Run the real daemon in a simulation that injects seeded faults, lets it recover, and checks the invariants."""

from __future__ import annotations

import pytest

from ffd.testing._histories import commit_digests, play, preempted

SEEDS = range(24)
MANY_SEEDS = range(1_000, 1_400)


@pytest.mark.parametrize("seed", SEEDS)
def test_invariants_hold_under_fault_injection(seed: int) -> None:
    assert play(seed) == []


@pytest.mark.parametrize("seed", range(3))
def test_invariants_hold_without_fault_injection(seed: int) -> None:
    assert play(seed, faults=False) == []


def test_same_seed_produces_the_same_commits() -> None:
    first, second, other = commit_digests(7), commit_digests(7), commit_digests(8)
    assert first == second
    assert first != other


def test_simulation_exercises_preemption() -> None:
    assert sum(map(preempted, (19, 42))) > 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", MANY_SEEDS)
def test_many_seeds(seed: int) -> None:
    assert play(seed) == []
