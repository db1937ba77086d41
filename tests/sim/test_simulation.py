"""Run the real daemon in a simulation that injects seeded faults, lets it recover, and checks the invariants."""

import pytest
from support import effort

from ffd.testing.histories import commit_digests, play, preempted


@effort.each_seed(range(24), fresh=150)
def test_invariants_hold_under_fault_injection(seed: int) -> None:
    assert play(seed) == []


@effort.each_seed(range(3), fresh=3)
def test_invariants_hold_without_fault_injection(seed: int) -> None:
    assert play(seed, faults=False) == []


@pytest.mark.slow
def test_a_task_after_a_skipped_failure_handler_starts_while_the_failed_task_stops() -> None:
    assert play(52427784, faults=False) == []


@pytest.mark.slow
def test_same_seed_produces_the_same_commits() -> None:
    first, second, other = commit_digests(7), commit_digests(7), commit_digests(8)
    assert first == second
    assert first != other


@pytest.mark.slow
def test_simulation_exercises_preemption() -> None:
    assert sum(map(preempted, (19, 42))) > 0
