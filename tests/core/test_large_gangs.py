"""Tests that small jobs neither take a multi-node gang's reservation nor get it preempted just after its start."""

import pytest

from ffd.core import events as ev
from ffd.core.commands import Resume, SetQuota, Suspend
from ffd.core.policy import Policy
from ffd.core.queue.groups import ENTRY_WORKFLOW, Shape
from ffd.core.scheduler.reservation_slots import is_multi_node
from ffd.core.spec import Gang, Timeouts
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

HOUR = 3_600_000
SCRIPT = {f"h{hours}": Behaviour(run_ms=hours * HOUR - 1_000) for hours in (1, 2, 3, 9)}


def job(project, hours, gpu_count, replicas=1):
    work = task(f"h{hours}", resources=gpus(gpu_count), replicas=replicas, timeouts=Timeouts(run_ms=hours * HOUR))
    return submit(spec(work, name=f"job{hours}-{gpu_count}-{replicas}"), project=project)


def reserved(cluster):
    return sorted(reservation.entry[ENTRY_WORKFLOW] for reservation in cluster.state.reservations.values())


def half_busy_cluster():
    """Fill half of each of two nodes, for project `a`."""
    cluster = Cluster(nodes(2, gpu_count=8), SCRIPT, policy=Policy(project_reservations_count=1, preempt="off"))
    cluster.send(job("a", 2, 5), job("a", 3, 5))
    return cluster


def test_small_job_of_another_project_does_not_take_the_reservation_of_a_multi_node_gang():
    cluster = half_busy_cluster()
    cluster.send(job("a", 1, 8, replicas=2), job("a", 9, 3))
    assert reserved(cluster) == [3]
    cluster.send(job("b", 1, 7))
    assert reserved(cluster) == [3, 5]
    cluster.run()
    assert [event.attempt.workflow for event in cluster.of(ev.ItemAdmitted)] == [1, 2, 5, 3, 4]


@pytest.mark.parametrize("replicas", [1, 2])
def test_gangs_of_the_same_class_compete_for_one_slot(replicas):
    cluster = half_busy_cluster()
    cluster.send(job("a", 1, 8, replicas), job("a", 9, 3, replicas=4))
    cluster.send(job("b", 1, 7, replicas))
    assert 5 in reserved(cluster)
    assert 3 not in reserved(cluster)


def test_gangs_of_one_project_share_their_slots():
    cluster = half_busy_cluster()
    cluster.send(job("a", 1, 8, replicas=2))
    cluster.send(job("a", 1, 7))
    assert reserved(cluster) == [3]


@pytest.mark.parametrize(
    ("gpu_count", "gang", "is_small", "expected"),
    [
        (8, Gang(), False, False),
        (1, Gang(replicas=8), False, False),
        (1, Gang(replicas=9), False, True),
        (5, Gang(replicas=2), False, True),
        (8, Gang(replicas=2, min_replicas=1), False, True),
        (8, Gang(replicas=2, min_replicas=1), True, False),
    ],
)
def test_gang_is_multi_node_if_no_node_can_host_it(gpu_count, gang, is_small, expected):
    state = Cluster(nodes(2, gpu_count=8)).state
    assert is_multi_node(state, Shape(gpus(gpu_count), gang, 0, is_small)) == expected


@pytest.mark.parametrize("restarts", [False, True])
def test_multi_node_gang_that_waited_long_is_not_the_cheapest_victim(restarts):
    cluster = Cluster(nodes(3, gpu_count=8), SCRIPT, policy=Policy(patience_ms=0))
    cluster.send(SetQuota(tenant="owner", changes={"gpus": {"nominal": 8_000}}))
    cluster.send(job("a", 9, 8), job("a", 3, 8))
    cluster.send(job("a", 9, 8, replicas=2))
    cluster.run(3 * HOUR + 60_000)
    assert [event.waited_ms > 2 * HOUR for event in cluster.of(ev.ItemAdmitted)] == [False, False, True]
    if restarts:
        cluster.restart()
    cluster.send(job("owner", 1, 8))
    assert [event.attempt.workflow for event in cluster.of(ev.AttemptStopping)] == [1]


def test_suspension_is_not_a_wait_for_nodes():
    cluster = Cluster(nodes(2, gpu_count=8), SCRIPT)
    cluster.send(job("a", 1, 8))
    cluster.send(job("a", 1, 8, replicas=2))
    cluster.run(60_000)
    cluster.send(Suspend(workflow=2))
    cluster.run(5 * HOUR)
    cluster.send(Resume(workflow=2))
    assert cluster.of(ev.ItemAdmitted)[-1].waited_ms == 60_000
