"""Test which gangs keep their nodes between failed image pulls."""

import pytest
from support.core.busy_cluster import FOREVER, HOUR, MINUTE, SECOND, Busy

from ffd.core import events as ev
from ffd.core.spec import Retry, Timeouts
from ffd.testing.cluster import Behaviour

NO_IMAGE = Behaviour(start_ms=2 * MINUTE, refuse="image-pull")


def test_a_gang_that_has_never_run_frees_its_nodes_after_the_first_pull():
    cluster = Busy(2)
    cluster.train(2, behavior=NO_IMAGE)
    other = cluster.start(2)
    cluster.run(2 * MINUTE + SECOND)
    assert cluster.running([other]) and not cluster.of(ev.RecoveryStarted)


@pytest.mark.safety
def test_a_gang_with_a_time_limit_keeps_its_nodes_after_a_failed_pull():
    cluster = Busy(2)
    gang = cluster.train(2, behavior=NO_IMAGE, timeouts=Timeouts(queue_ms=HOUR))
    cluster.start(2)
    cluster.by_workflow[gang] = Behaviour(run_ms=HOUR)
    cluster.run(2 * HOUR)
    assert cluster.final_states[gang][""] == "succeeded"


@pytest.mark.safety
@pytest.mark.parametrize(
    ("nodes_count", "has_quota", "is_held"), [(2, False, True), (4, True, True), (4, False, False)]
)
def test_a_failed_pull_keeps_the_order_of_a_users_runs_if_only_one_fits_at_a_time(nodes_count, has_quota, is_held):
    cluster = Busy(nodes_count)
    if has_quota:
        cluster.quota("llm", 2, borrow_max=0)
    else:
        cluster.fill(nodes_count - 2)
    gang = cluster.train(2, behavior=NO_IMAGE)
    report = cluster.start(2, "llm")
    cluster.by_workflow[gang] = Behaviour(run_ms=HOUR)
    cluster.run(10 * MINUTE)
    assert cluster.running([gang, report]) == [gang if is_held else report]


@pytest.mark.parametrize(("project", "is_held"), [("llm", True), ("vision", False)])
def test_a_waiting_run_of_the_same_user_earns_a_hold_only_in_the_same_project(project, is_held):
    cluster = Busy(2)
    cluster.train(2, "llm", behavior=NO_IMAGE, by="ann")
    other = cluster.start(2, project, by="ann")
    cluster.run(2 * MINUTE + SECOND)
    assert bool(cluster.of(ev.RecoveryStarted)) == is_held
    assert bool(cluster.running([other])) != is_held


@pytest.mark.safety
def test_a_run_that_is_submitted_after_the_failed_pull_does_not_overtake_on_an_idle_cluster():
    cluster = Busy(2)
    gang = cluster.train(2, behavior=NO_IMAGE)
    cluster.by_workflow[gang] = Behaviour(run_ms=HOUR)
    cluster.run(2 * MINUTE + 10 * SECOND)
    assert cluster.item(gang).state == "backoff"
    report = cluster.start(2, "llm")
    cluster.run(10 * MINUTE)
    assert cluster.running([gang, report]) == [gang]


def test_a_gang_that_was_held_on_an_idle_cluster_frees_its_nodes_once_another_run_waits():
    cluster = Busy(2)
    cluster.train(2, behavior=NO_IMAGE)
    cluster.run(2 * MINUTE + 10 * SECOND)
    other = cluster.start(2)
    cluster.run(4 * MINUTE)
    assert cluster.running([other]) and len(cluster.of(ev.RecoveryStarted)) == 1


def test_a_gang_with_a_time_limit_frees_its_nodes_after_three_holds():
    cluster = Busy(2)
    cluster.train(2, behavior=NO_IMAGE, timeouts=Timeouts(queue_ms=10 * HOUR))
    other = cluster.start(2)
    cluster.run(HOUR)
    assert cluster.running([other]) and len(cluster.of(ev.RecoveryStarted)) == 3


@pytest.mark.parametrize("fields", [{}, {"checkpoint": None}], ids=["checkpoint", "none"])
def test_a_gang_that_has_run_keeps_its_nodes(fields):
    cluster = Busy(2)
    gang = cluster.train(2, **fields)
    other = cluster.start(2)
    cluster.run(HOUR)
    cluster.by_workflow[gang] = NO_IMAGE
    cluster.crash(gang)
    cluster.run(5 * MINUTE)
    cluster.by_workflow[gang] = Behaviour(run_ms=FOREVER)
    cluster.run(10 * MINUTE)
    assert cluster.running([gang, other]) == [gang] and cluster.item(other).number == 0


@pytest.mark.parametrize("restarts", [False, True])
def test_a_gang_that_has_preempted_keeps_its_nodes_for_all_its_pulls(restarts):
    cluster = Busy(4)
    cluster.quota("llm", 4)
    borrowers = cluster.fill(4)
    gang = cluster.train(4, behavior=NO_IMAGE)
    cluster.run(5 * MINUTE)
    if restarts:
        cluster.restart()
    cluster.run(3 * HOUR)
    assert cluster.final_states[gang][""] == "failed"
    assert sorted(cluster.preempted()) == cluster.running(borrowers) == borrowers


def test_a_gang_that_has_preempted_keeps_nothing_if_holds_are_off():
    cluster = Busy(2, recovery_ms=0)
    cluster.quota("llm", 2)
    cluster.fill(2)
    cluster.train(2, behavior=NO_IMAGE)
    cluster.run(10 * MINUTE)
    assert cluster.preempted() and not cluster.of(ev.RecoveryStarted)


def test_a_failed_pull_earns_a_broken_program_no_further_retries():
    cluster = Busy(3)
    cluster.fill(1)
    gang = cluster.train(2, behavior=NO_IMAGE, retry=Retry(max_count=2))
    cluster.by_workflow[gang] = Behaviour(run_ms=5 * SECOND, exit_code=1)
    cluster.run(HOUR)
    assert cluster.final_states[gang][""] == "failed"
    assert sum(event.attempt.workflow == gang for event in cluster.of(ev.ItemAdmitted)) == 1 + 3
