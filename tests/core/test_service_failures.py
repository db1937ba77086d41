"""Restarts of a service become warnings, and a service that stops answering becomes its gang's cause."""

import re
from itertools import permutations
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from ffd.cli.running.closing_warnings import task_warnings
from ffd.core import events as ev
from ffd.core.commands import Cancel
from ffd.core.model import AttemptId, Cause
from ffd.core.pages import TaskPage
from ffd.core.reports import LaunchFailed, ReplicaExited, ReplicaStarted, ServiceLost, ServiceRestarted
from ffd.core.state.reload import load_ended
from ffd.daemon.backend.diff.attempt_log import AttemptLog
from ffd.display.formatting import exit_description, why_task
from ffd.display.workflow_tracker import RESTARTS_SHOWN, WARNED, WorkflowTracker
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.public_events import public_event
from ffd.views.service_warnings import run_restarts, running_restart
from ffd.views.why import explain
from ffd.views.workflows import task_pages

MINUTE_MS = 60_000
FIRST, SECOND = AttemptId(1, "t", 0, 1), AttemptId(1, "t", 0, 2)
WORKFLOW = """
tasks:
  t:
    retry: %s
    roles:
      trainer: {run: train}
      rollout:
        {replicas: 2, service: true, ports: [http], ready: {port: http, path: /, lost_after: 5m}, restart: 1000, run: a}
"""
ERROR = "exit code 1: MemoryError: full"
REPLICA = "replica 1 of gang role rollout"
ONCE = f"{REPLICA} restarted once, at 1970-01-01T00:01:00+00:00: {ERROR}"


def running(retry: str = "0", start_ms: int | None = 0) -> Cluster:
    """Return a cluster at 00:01:00, whose replicas end only when the test says so."""
    world = Cluster(nodes(3), lambda *_: Behaviour(start_ms=start_ms, run_ms=10**10, stop_ms=10**10), now_ms=1)
    world.send(submit(from_yaml(WORKFLOW % retry)))
    advance(world, MINUTE_MS - 1)
    return world


def advance(world: Cluster, by_ms: int) -> None:
    until_ms = world.now_ms + by_ms
    world.run(by_ms)
    world.now_ms = until_ms


def restarted(number: int = 1, rank: int = 2, attempt: AttemptId = FIRST, **fields: object) -> ServiceRestarted:
    return replace(ServiceRestarted(attempt, rank, number, 0, ERROR), **fields)


def stopped(rank: int, attempt: AttemptId = FIRST) -> ReplicaExited:
    return ReplicaExited(attempt, rank, exit_code=-1, signal=15, tail=f"log of {rank}")


def end(world: Cluster, code: int, attempt: AttemptId = FIRST) -> None:
    for report in (ReplicaExited(attempt, 0, code, at_ms=world.now_ms), stopped(1, attempt), stopped(2, attempt)):
        world.send(report)


def page_of(world: Cluster) -> tuple[TaskPage, list[str]]:
    """Return the task's page, and the warnings of `ffd why`."""
    state = world.state if 1 in world.state.workflows else load_ended(world.ledger.rows_of(1), world.limits)
    return task_pages(state, 1)[0], run_restarts(state.workflows[1])


def summary_of(world: Cluster) -> str:
    return explain(load_ended(world.ledger.rows_of(1), world.limits), 1, "", -1, world.now_ms).answer.summary


def cause_of(world: Cluster) -> Cause:
    return world.of(ev.AttemptEnded)[0].cause


@pytest.mark.parametrize("state", ["running", "succeeded", "failed", "cancelled"])
def test_a_restart_is_shown_however_the_task_ends(state: str) -> None:
    world = running()
    world.send(restarted())
    world.restart()
    if state == "cancelled":
        world.send(Cancel(workflow=1))
    if state != "running":
        end(world, 0 if state == "succeeded" else 1)
    page, why = page_of(world)
    text = ONCE if state in ("running", "succeeded") else f"in attempt 1, {ONCE}"
    assert (page.state, page.warning, why) == (state, text, [f"demo.1/t: {text}"])
    assert text in why_task(page)  # the line of the terminal dashboard
    assert task_warnings([page]) == ([] if state == "running" else [f"t: {text}"])
    assert not world.of(ev.DoubtRaised)


def progress_warnings(world: Cluster) -> list[str]:
    """Return the warnings that `ffd run` has printed so far, before its closing lines."""
    tracker = WorkflowTracker("demo.1", [])
    events = [public_event(1, 0, 0, event) for event in world.of((ev.OutputsSet, ev.AttemptEnded))]
    return [change.detail for event in events for change in tracker.apply(event) if change.word == WARNED]


@pytest.mark.parametrize("code", [0, 1])
def test_a_restart_is_announced_at_once_and_only_once(code: int) -> None:
    world = running()
    assert running_restart(world.state.workflows[1]) == ""
    world.send(restarted())
    assert progress_warnings(world) == [ONCE]
    assert running_restart(world.state.workflows[1]) == f"t: {ONCE}"
    assert public_event(1, 0, 0, world.of(ev.OutputsSet)[0]).text == f"t[0]#1 has a warning: {ONCE}"
    end(world, code)
    assert progress_warnings(world) == [ONCE]


def test_a_crash_loop_prints_few_lines_and_is_counted_for_a_diff() -> None:
    world = running()
    for number in range(1, 21):
        world.send(restarted(number))
    world.send(restarted(4, rank=1))
    assert len(progress_warnings(world)) == RESTARTS_SHOWN
    log = AttemptLog()
    log.note([SimpleNamespace(events=world.of(ev.OutputsSet))])
    assert log.tasks["t"].service_restarts_count == 24


def test_the_restart_of_an_earlier_attempt_is_still_shown() -> None:
    world = running("2")
    world.send(restarted())
    for attempt, code in ((FIRST, 1), (SECOND, 1), (AttemptId(1, "t", 0, 3), 0)):
        end(world, code, attempt)
        advance(world, MINUTE_MS)
        assert page_of(world)[0].warning == f"in attempt 1, {ONCE}"
    assert page_of(world)[0].state == "succeeded"
    assert ["shortly before" in each.cause.message for each in world.of(ev.AttemptEnded)[:2]] == [True, False]


@pytest.mark.parametrize("order", [*permutations(range(3))], ids=str)
@pytest.mark.parametrize("retry", ["0", "{max: 1, causes: [7]}", "{max: 1, causes: [1]}"])
def test_a_restart_changes_only_the_message_of_the_cause(order: tuple[int, ...], retry: str) -> None:
    inputs = [restarted(error="exit code 1"), restarted(), ReplicaExited(FIRST, 0, 7, at_ms=MINUTE_MS)]
    plain, world = running(retry), running(retry)
    end(plain, 7)
    for index in order:
        world.send(inputs[index])
        world.restart()
    world.send(stopped(1))
    world.send(stopped(2))
    message = f"gang role trainer: exit code 7; shortly before, {REPLICA} had failed: {ERROR}"
    assert cause_of(world) == replace(cause_of(plain), message=message)
    assert exit_description(cause_of(world)) == message
    assert page_of(world)[0].state == page_of(plain)[0].state


@pytest.mark.parametrize("has_crashed", [False, True])
def test_why_names_a_server_that_has_just_crashed(has_crashed: bool) -> None:
    world = running()
    if has_crashed:
        world.send(restarted())
    tail = "ConnectionResetError: [Errno 104] Connection reset by peer\n"
    world.send(ReplicaExited(FIRST, 0, 1, at_ms=world.now_ms, tail=tail))
    world.send(stopped(1))
    world.send(stopped(2))
    cause = cause_of(world)
    assert (cause.kind, cause.rank, cause.exit_code) == ("error", 0, 1)
    assert ("no evidence" in exit_description(cause)) != has_crashed
    assert ("gang role rollout failed, then trainer: exit" in summary_of(world)) == has_crashed, summary_of(world)


@pytest.mark.parametrize(
    "message",
    [
        "the task used more storage than it requested: Usage of EmptyDir volume scratch-0 exceeds the limit 1Gi",
        "the project's namespace ffd-vision does not exist, or ffd lacks permissions in it; ask the operator",
    ],
)
def test_the_headline_has_ffds_own_finding_about_an_error(message: str) -> None:
    world = Cluster(nodes(1), lambda *_: Behaviour(start_ms=None))
    world.send(submit(from_yaml("tasks: {t: {run: a}}")))
    world.send(LaunchFailed(FIRST, 0, "error", message))
    assert message[:44] in summary_of(world)


@pytest.mark.parametrize(("minutes", "is_mentioned"), [(9, True), (11, False)])
def test_only_a_recent_restart_is_mentioned(minutes: int, is_mentioned: bool) -> None:
    world = running()
    advance(world, 20 * MINUTE_MS)
    world.send(restarted(age_ms=minutes * MINUTE_MS))  # The daemon was down when it happened.
    end(world, 7)
    assert ("shortly before" in cause_of(world).message) == is_mentioned


def test_the_summary_of_why_names_the_role() -> None:
    crashed, lost = running(), running()
    crashed.send(restarted())
    lost.send(ServiceLost(FIRST, 2, "no response"))
    for world in (crashed, lost):
        end(world, 7)
    assert summary_of(crashed) == "demo.1 failed: t: gang role rollout failed, then trainer: exit code 7."
    assert summary_of(lost) == f"demo.1 failed: t: {REPLICA} passed no probe for 5m."


def test_a_restart_long_after_the_failure_is_not_mentioned() -> None:
    world = running()
    world.send(ReplicaExited(FIRST, 0, 7, at_ms=world.now_ms))
    advance(world, 15_000)
    world.send(restarted(), stopped(1), stopped(2))
    assert cause_of(world).message == "gang role trainer: exit code 7"


def test_the_cause_of_the_service_itself_does_not_change() -> None:
    world = running()
    world.send(restarted(), ReplicaExited(FIRST, 2, 3), stopped(0), stopped(1))
    assert cause_of(world).message == "gang role rollout: exit code 3"


def test_a_thousand_restarts_make_one_warning_and_a_row_of_constant_size() -> None:
    world, sizes = running(), set()
    for number in (*range(1, 1001, 37), 1000):
        for rank in (1, 2):
            advance(world, 1_000)
            world.send(restarted(number, rank, error="x" * 10_000, is_complete=False))
        sizes.add(len(msgspec.msgpack.encode(world.state.current(FIRST)[3])))
    assert max(sizes) < 1_500
    assert "restarted at least 1000 times; restart 1000 was at " in page_of(world)[0].warning
    world.send(restarted(1000))
    warning = page_of(world)[0].warning
    assert "restarted 1000 times, most recently at " in warning and warning.endswith("(1 other replica restarted too)")


@pytest.mark.parametrize("report", [restarted(2), restarted(1), restarted(1001), restarted(rank=0), restarted(rank=9)])
def test_a_repeated_or_impossible_report_is_not_stored(report: ServiceRestarted) -> None:
    world = running()
    world.send(restarted(2))
    advance(world, 1_000)
    world.send(report)
    assert len(world.of(ev.OutputsSet)) == 1


@pytest.mark.parametrize("order", [*permutations(range(3))], ids=str)
def test_a_lost_service_stays_the_cause_and_is_retried(order: tuple[int, ...]) -> None:
    world = running("1")
    world.send(ServiceLost(FIRST, 2, "no response"))
    exits = [ReplicaExited(FIRST, 0, 7, at_ms=1), stopped(1), replace(stopped(2), signal=9)]
    for rank in order:
        world.restart()
        world.send(exits[rank])
    cause = cause_of(world)
    assert (cause.kind, cause.reason, cause.rank, cause.tail) == ("timeout", "service-lost", 2, "log of 2")
    assert cause.message == f"{REPLICA} passed no probe for 5m (`ready.lost_after`): no response"
    advance(world, MINUTE_MS)
    assert world.state.is_live(SECOND)


def test_a_service_can_be_lost_while_another_replica_starts() -> None:
    world = running(start_ms=None)
    world.send(ReplicaStarted(FIRST, 2), ServiceLost(FIRST, 2, "no response"))
    world.send(ReplicaExited(FIRST, 1, exit_code=-1), stopped(0), stopped(2))
    assert cause_of(world).reason == "service-lost"


def test_a_service_is_not_lost_during_a_stop() -> None:
    world = running()
    world.send(Cancel(workflow=1))
    world.send(ServiceLost(FIRST, 2, "no response"))
    assert [each.cause.kind for each in world.of(ev.AttemptStopping)] == ["cancelled"]


@pytest.mark.parametrize(
    ("old", "new", "hint"),
    [
        (", lost_after: 5m}", "}, lost_after: 5m", "under a service's `ready`"),
        ("retry: 0", "timeout: {lost_after: 5m}", "under a service's `ready`"),
        ("port: http", "port: 8000", "listen on $FFD_PORT_http"),
        ("restart: 1000", "restart: always", "e.g. restart: 3"),
        ("restart: 1000", "restart: true", "e.g. restart: 3"),
    ],
)
def test_a_mistake_in_a_service_gets_a_hint(old: str, new: str, hint: str) -> None:
    with pytest.raises(ValueError, match=re.escape(hint)):
        from_yaml((WORKFLOW % 0).replace(old, new))
