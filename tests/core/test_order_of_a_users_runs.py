"""Test that a probe keeps a user's runs in order where only one of them fits at a time."""

from random import Random

import pytest
from support import effort
from support.core.faulty_cluster import BUG, HOUR_MS, FaultyCluster

from ffd.core.commands import Cordon, SetQuota
from ffd.testing.builders import nodes
from ffd.testing.cluster import Behaviour

WORKS = Behaviour(run_ms=5_000)


def limit(tenant, resource, gpus_count=1):
    return SetQuota(tenant=tenant, changes={resource: {"nominal": 1_000 * gpus_count, "borrow_max": 0}})


def is_merge_last(cluster, merge_user="ann"):
    """Submit six shards, of which the first three fail, and then their merge. Return whether the merge starts last."""
    shards = [cluster.add("ann", BUG if index < 3 else WORKS, name="prep", project="lab/a") for index in range(6)]
    merge = cluster.add(merge_user, WORKS, name="merge", project="lab/a")
    cluster.run(HOUR_MS)
    return cluster.starts_ms(merge) > max(map(cluster.starts_ms, shards))


@pytest.mark.parametrize(
    "command",
    [limit("lab/a", "gpus"), limit("lab", "gpus"), limit("lab/a", "gpus/H100"), Cordon(nodes=("n2",))],
    ids=["project", "team", "model", "cordon"],
)
def test_a_merge_waits_for_its_shards_if_only_one_run_fits(command):
    cluster = FaultyCluster(nodes(2, gpu_count=1, gpu_type="H100"))
    cluster.send(command)
    assert is_merge_last(cluster)


def test_a_run_goes_first_if_only_other_work_keeps_it_from_running_beside_the_failing_ones():
    cluster = FaultyCluster(nodes(2, gpu_count=1, gpu_type="H100"))
    cluster.add("zed")
    assert not is_merge_last(cluster)


def test_the_run_of_another_user_goes_first_although_only_one_run_fits():
    cluster = FaultyCluster(nodes(2, gpu_count=1, gpu_type="H100"))
    cluster.send(limit("lab/a", "gpus"))
    assert not is_merge_last(cluster, merge_user="bob")


@effort.each_seed((38538800, 0, 1, 2), fresh=100)
def test_runs_that_fit_only_one_at_a_time_start_in_the_order_of_their_submission(seed):
    rng = Random(seed)
    cluster = FaultyCluster(nodes(rng.choice((2, 3)), gpu_count=4, assigns_gpus=rng.random() < 0.5), is_checked=False)
    if rng.random() < 0.5:
        cluster.send(limit("ann", "gpus", 5))
        requests = [{"size": 3}, {"size": 4}]
    else:
        requests = [{"size": rng.choice((3, 4)), "replicas": len(cluster.state.nodes)}]
    runs = [
        cluster.add("ann", rng.choice((BUG, BUG, BUG, WORKS)), name=rng.choice("abc"), **rng.choice(requests))
        for _ in range(15)
    ]
    cluster.run(3 * HOUR_MS)
    starts_ms = [cluster.starts_ms(run)[0] for run in runs]
    assert starts_ms == sorted(starts_ms)
