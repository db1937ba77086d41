"""Test which hosts the jobs of a batch system exclude because they rest."""

from support.core.faulty_cluster import HOUR_MS, MINUTE_MS, USERS, FaultyCluster

from ffd.core.commands import Cordon
from ffd.core.model import BatchPool, Node
from ffd.core.reports import BatchPoolsReported, InventoryReported
from ffd.core.scheduler.demand import demand
from ffd.core.scheduler.resting import nodes_of_resting_hosts
from ffd.core.spec import Gang, Timeouts


def with_resting_host():
    cluster = FaultyCluster((Node("a.1", gpu_count=1, ends_at_ms=25 * HOUR_MS),))
    cluster.send(BatchPoolsReported((BatchPool("gpu", Node("gpu", gpu_count=1), 2, 24 * HOUR_MS),), ""))
    cluster.is_broken_at = lambda place: place.node == "a.1"
    cluster.add_many(len(USERS))
    cluster.run(18_000)
    assert nodes_of_resting_hosts(cluster.state) == ["a.1"]
    return cluster


def test_a_larger_gang_counts_on_a_node_in_a_short_rest_unless_it_is_cordoned():
    cluster = with_resting_host()
    cluster.add("dee", gang=Gang(2))
    assert [each.closed_nodes for each in demand(cluster.state)] == [()]
    cluster.send(Cordon(nodes=("a.1",)))
    assert [each.closed_nodes for each in demand(cluster.state)] == [("a.1",)]
    assert not nodes_of_resting_hosts(cluster.state)


def test_the_rest_of_a_released_host_ends_early_for_a_run_with_a_time_limit():
    cluster = with_resting_host()
    cluster.send(InventoryReported(()))
    cluster.add("dee", timeouts=Timeouts(queue_ms=MINUTE_MS // 2))
    cluster.run(14_000)
    assert nodes_of_resting_hosts(cluster.state) == ["a.1"]
    cluster.run(2_000)
    assert not nodes_of_resting_hosts(cluster.state)
    cluster.run(25_000)
    assert cluster.failed_count() == len(USERS)
