"""Test that, without backfill, the number of scheduling cycles does not decide whether a gang is overtaken."""

import pytest
from support.core.faulty_cluster import HOUR_MS, MINUTE_MS, FaultyCluster

from ffd.testing.builders import gpus, nodes
from ffd.testing.cluster import Behaviour


@pytest.mark.parametrize("order", ["fifo", "fair"])
def test_a_retry_that_avoids_the_free_node_is_not_overtaken(order):
    cluster = FaultyCluster(nodes(2, gpu_count=1, cpu_millis=1_000), order=order, backfill=False)
    cluster.add("ann", Behaviour(run_ms=2 * MINUTE_MS))
    cluster.is_broken_at = lambda place: place.node == "n2"
    retried = cluster.add_many(4, ["ann"], Behaviour(run_ms=10_000), retries=9)[0]
    cluster.run(MINUTE_MS)
    later = cluster.add("ann", resources=gpus(0, cpu_millis=100))
    cluster.run(HOUR_MS)
    assert HOUR_MS + 2 * MINUTE_MS <= cluster.starts_ms(retried)[-1] <= cluster.starts_ms(later)[0]
