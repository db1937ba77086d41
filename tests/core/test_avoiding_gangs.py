"""Test that a gang that avoids the free nodes keeps no other gang off them."""

from random import Random

import pytest
from support import effort
from support.core.faulty_cluster import BUG, GOOD, HOUR_MS, MINUTE_MS, FaultyCluster, with_one_free_node

from ffd.core.commands import Cancel, Drain, Restart, SetPriority
from ffd.core.spec import Timeouts
from ffd.testing.builders import nodes
from ffd.testing.cluster import Behaviour
from ffd.views.why import explain


def nodes_of(cluster, workflow):
    """Return the nodes on which a run's task is running."""
    return {
        place.node
        for key, attempt, _ in cluster.state.active_attempts()
        if key.workflow == workflow
        for place in attempt.places
    }


def restart_without(cluster, workflow, node):
    cluster.send(Restart(workflow=workflow, task="t", without=(node,)))
    cluster.run(MINUTE_MS)


def with_avoiding_gang(other=GOOD, **policy):
    """Return two nodes. Run 1 waits and avoids n1, which is free, and run 2 is on n2."""
    cluster = FaultyCluster(nodes(2, gpu_count=1), **{"recovery_ms": 0, "preempt": "off", **policy})
    cluster.add("ann")
    cluster.add("ann", other, name="other")
    cluster.run(MINUTE_MS)
    restart_without(cluster, 1, "n1")
    assert nodes_of(cluster, 1) == set() and nodes_of(cluster, 2) == {"n2"}
    return cluster


@pytest.mark.parametrize("retries", [1, 3])
def test_a_good_run_starts_at_once_behind_retries_that_avoid_the_free_node(retries):
    cluster = with_one_free_node(is_broken=False, quarantine_ms=0)
    buggy = cluster.add_many(4, ["ann"], BUG, retries=retries)
    cluster.run(5 * MINUTE_MS)
    assert cluster.state.allocation_count == 3
    page = explain(cluster.state, buggy[-1], "t", 0, cluster.now_ms)
    assert "this retry avoids n4" in str(page.answer)

    good = cluster.add("ann")
    assert cluster.starts_ms(good) == [cluster.now_ms]


@pytest.mark.parametrize("policy", [{}, {"recovery_ms": MINUTE_MS // 2}, {"order": "fifo"}], ids=str)
@pytest.mark.parametrize("disturbance", ["none", "restart", "priority", "other project"])
def test_a_similar_gang_passes_one_that_was_restarted_without_the_free_node(policy, disturbance):
    cluster = with_avoiding_gang(**policy)
    if disturbance == "restart":
        cluster.restart()
    elif disturbance == "priority":
        cluster.send(SetPriority(workflow=1, priority=600))
    elif disturbance == "other project":
        cluster.add("bob", replicas=2)
    assert explain(cluster.state, 1, "t", 0, cluster.now_ms).reason == "space"

    assert nodes_of(cluster, cluster.add("ann")) == {"n1"}


def test_a_gang_that_avoids_a_node_keeps_its_place_in_the_queue_for_the_others():
    cluster = with_avoiding_gang(Behaviour(run_ms=HOUR_MS))
    passing, waiting = cluster.add_many(2, ["ann"])
    cluster.run(HOUR_MS)
    assert [nodes_of(cluster, run) for run in (1, passing, waiting)] == [{"n2"}, {"n1"}, set()]


def test_a_gang_returns_to_the_free_node_when_it_stops_avoiding_it():
    cluster = with_avoiding_gang()
    cluster.run(24 * HOUR_MS)
    assert nodes_of(cluster, 1) == {"n1"}


def test_a_gang_that_avoids_the_free_node_preempts_once():
    cluster = with_avoiding_gang(Behaviour(run_ms=100 * HOUR_MS, stop_ms=20_000), preempt="all")
    cluster.send(SetPriority(workflow=1, priority=900))
    cluster.run(HOUR_MS)
    assert (nodes_of(cluster, 1), nodes_of(cluster, 2), len(cluster.starts_ms(2))) == ({"n2"}, {"n1"}, 2)


def test_a_late_reservation_does_not_grow_onto_the_avoided_node():
    cluster = FaultyCluster(nodes(2, gpu_count=1), recovery_ms=0, preempt="off")
    cluster.add("ann", Behaviour(run_ms=10 * MINUTE_MS), name="other")  # teaches a duration that is far too short
    cluster.run(HOUR_MS)
    avoiding = cluster.add("ann")
    cluster.add("ann", name="other")
    cluster.run(MINUTE_MS)
    restart_without(cluster, avoiding, "n1")
    for _ in range(30):
        short = cluster.add("ann", Behaviour(run_ms=MINUTE_MS), name=f"short{cluster.now_ms}")
        assert nodes_of(cluster, short) == {"n1"}
        cluster.add("ann", replicas=3)  # Another request is pending, so the avoiding gang keeps a reservation.
        cluster.run(30 * MINUTE_MS)


def test_a_gang_passes_within_a_minute_after_one_that_would_outlast_the_free_node_is_cancelled():
    cluster = FaultyCluster(nodes(1, gpu_count=1))
    limit = Timeouts(run_ms=10 * HOUR_MS)
    cluster.add("ann", Behaviour(run_ms=MINUTE_MS), name="short", timeouts=limit)
    cluster.run(HOUR_MS)
    cluster.send(Drain(nodes=("n1",), at_ms=cluster.now_ms + HOUR_MS))
    long, short = (cluster.add("ann", name=name, timeouts=limit) for name in ("long", "short"))
    cluster.send(Cancel(workflow=long))
    cluster.run(MINUTE_MS)
    assert nodes_of(cluster, short) == {"n1"}


@effort.each_seed((93244576, 93244565, 93244592, 93244629), fresh=200)
def test_no_gpu_is_idle_while_a_gang_waits_that_has_never_failed(seed):
    rng = Random(seed)
    gpu_count = rng.choice((1, 4))
    inventory = nodes(rng.randint(2, 4), gpu_count=gpu_count, assigns_gpus=rng.random() < 0.5)
    cluster = FaultyCluster(inventory, quarantine_ms=0, recovery_ms=0, order=rng.choice(("fair", "fair", "fifo")))
    cluster.add_many(gpu_count * (len(inventory) - 1), ["zed"])
    good = []
    for _ in range(30):
        user = rng.choice(("ann", "ann", "bob"))
        action = rng.choice(("bug", "bug", "bug", "good", "good", "without", "priority", "why", "restart"))
        run = rng.choice(list(cluster.state.workflows))
        if action == "bug":
            cluster.add(user, BUG, retries=rng.randint(1, 3))
        elif action == "good":
            good.append(cluster.add(user, Behaviour(run_ms=rng.randint(1, 5) * MINUTE_MS)))
        elif action == "without" and run not in good:
            cluster.send(Restart(workflow=run, task="t", without=(rng.choice(inventory).name,)))
        elif action == "priority":
            cluster.send(SetPriority(workflow=run, priority=rng.choice((400, 600))))
        elif action == "why":
            explain(cluster.state, run, "t", 0, cluster.now_ms)
        elif action == "restart":
            cluster.restart()
        cluster.run(rng.choice((1_000, 20_000, 2 * MINUTE_MS)))

        state = cluster.state
        waiting = [run for run in good if run in state.workflows and not cluster.starts_ms(run)]
        is_preempting = any(reservation.victims for reservation in state.reservations.values())
        assert not waiting or is_preempting or state.allocation_count == gpu_count * len(inventory)
