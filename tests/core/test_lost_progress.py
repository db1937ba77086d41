"""The warning that a restart loses a program's progress: when it is shown, and how long it is kept."""

import pytest
from support.core.running_gang import FIRST, running, shown

from ffd.core.commands import Cancel
from ffd.core.model import AttemptId
from ffd.core.reports import CheckpointReported, ProgressUnsaved, ReplicaExited
from ffd.core.step import step

UNSAVED, WARNING = ProgressUnsaved(FIRST, "text"), "a restart loses progress: text"


@pytest.mark.parametrize(("exit_code", "expected"), [(0, ""), (1, WARNING)])
def test_warning_is_shown_at_once_and_outlives_only_a_failed_attempt(exit_code: int, expected: str) -> None:
    cluster = running()
    cluster.send(UNSAVED, UNSAVED)
    assert shown(cluster) == WARNING
    cluster.send(ReplicaExited(FIRST, 0, exit_code))
    assert shown(cluster) == expected


def test_no_warning_for_a_cancelled_attempt() -> None:
    cluster = running()
    cluster.send(Cancel(workflow=1))
    cluster.send(UNSAVED)
    assert shown(cluster) == ""


def test_no_warning_for_a_program_that_saves_through_the_sdk() -> None:
    cluster = running()
    cluster.send(CheckpointReported(FIRST, {"step": 1}), UNSAVED)
    assert shown(cluster) == ""


@pytest.mark.parametrize("attempt", [FIRST, AttemptId(1, "t", 0, 7)])
def test_wrapper_always_gets_an_answer(attempt: AttemptId) -> None:
    cluster = running()
    assert step(cluster.state, [ProgressUnsaved(attempt, "text")], cluster.now_ms).answers == [(0, None)]


@pytest.mark.parametrize(("exit_code", "expected"), [(0, ""), (1, WARNING)])
def test_an_sdk_checkpoint_does_not_hide_the_loss_of_the_checkpoint_directory(exit_code: int, expected: str) -> None:
    cluster = running()
    cluster.send(CheckpointReported(FIRST, {"step": 1}), ProgressUnsaved(FIRST, "text", is_directory_lost=True))
    assert shown(cluster) == WARNING
    cluster.send(ReplicaExited(FIRST, 0, exit_code))
    assert shown(cluster) == expected
