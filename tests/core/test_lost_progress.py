"""The warning that a restart loses a program's progress: when it is shown, and how long it is kept."""

from __future__ import annotations

import pytest

from ffd.core._step import step
from ffd.core._views.workflows import item_pages, task_pages
from ffd.core.commands import Cancel
from ffd.core.model import AttemptId
from ffd.core.reports import CheckpointReported, ReplicaExited, ReplicaStarted, _ProgressUnsaved
from ffd.testing._builders import from_yaml, nodes, submit
from ffd.testing._cluster import Cluster

FIRST = AttemptId(1, "t", 0, 1)
UNSAVED, WARNING = _ProgressUnsaved(FIRST, "text"), "a restart loses progress: text"


def running() -> Cluster:
    cluster = Cluster(nodes())
    cluster.send(submit(from_yaml("tasks: {t: {run: a, retry: {max: 1, backoff: 1h}}, other: {run: a}}")))
    cluster.send(ReplicaStarted(FIRST, 0))
    return cluster


def shown(cluster: Cluster) -> str:
    warning = task_pages(cluster.state, 1)[0].warning
    assert warning == item_pages(cluster.state, 1, "t")[0].warning
    return warning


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
    assert step(cluster.state, [_ProgressUnsaved(attempt, "text")], cluster.now_ms).answers == [(0, None)]
