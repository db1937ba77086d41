"""Test the accounting of the benchmark `busy_cluster`."""

import pytest

from bench.busy_cluster import simulate
from bench.busy_cluster.ledger import KEPT, pack
from bench.busy_cluster.workload import Scenario
from ffd.core.policy import Policy


def test_waiting_gangs_fill_only_the_free_gpus_on_which_they_fit():
    assert pack([16, 4, 4, 1], free=[8, 3, 0]) == (8 + 1, True)
    assert pack([16, 2], free=[8, 8, 2, 8]) == (18, False)


@pytest.mark.slow
def test_every_gpu_hour_is_counted_once():
    result = simulate(Scenario(load=0.5, days=2.5, nodes=8), Policy(), seed=1)
    assert sum(result.percent.values()) == pytest.approx(100, abs=0.5) and result.percent[KEPT] > 10
