"""Test that node pools grow only within the runtime's own quotas."""

import random

import pytest

from ffd.core.model import Node, NodePool, RuntimeQuota
from ffd.core.reports import NodePoolsReported
from ffd.core.scheduler.demand import demand
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Cluster
from ffd.views.why import explain

POOL = NodePool("h100", Node("", "H100", 8, cpu_millis=8_000, labels={"pool": "h100"}), 8, {"pool": "h100"})


def cluster(*quotas: RuntimeQuota) -> Cluster:
    world = Cluster(nodes(1))
    world.send(NodePoolsReported((POOL,), quotas))
    return world


def add_gang(world: Cluster, replicas: int, project: str = "lab") -> None:
    world.send(submit(spec(task("a", replicas=replicas, resources=gpus(8, cpu_millis=1_000))), project=project))


def requested(world: Cluster) -> list[tuple[str, int]]:
    return [(waiting.project, waiting.gang_count) for waiting in demand(world.state)]


def test_a_gang_over_the_quota_leaves_the_pool_to_later_gangs() -> None:
    world = cluster(RuntimeQuota("the quota q", {"gpu_count": 32}, frozenset({"lab"})))
    add_gang(world, 8)
    add_gang(world, 6, "other")
    add_gang(world, 2)
    assert sorted(requested(world)) == [("lab", 2), ("other", 6)]
    assert explain(world.state, 1, "a", -1, 0).headline.endswith("the quota q has no room for it")
    world.send(NodePoolsReported((POOL,)))
    assert requested(world) == [("lab", 8)]


@pytest.mark.parametrize(("resource", "per_replica"), [("replicas", 1), ("gpu_count", 8), ("cpu_millis", 1_000)])
@pytest.mark.parametrize("seed", range(5))
def test_only_whole_gangs_that_fit_together_are_requested(resource: str, per_replica: int, seed: int) -> None:
    rng = random.Random(seed)
    free_count, size = rng.randrange(9), rng.randrange(2, 5)
    world = cluster(RuntimeQuota("q", {resource: free_count * per_replica, "memory_bytes": 0}))
    for project in "abcd":
        add_gang(world, size, project)
    assert [count for _, count in requested(world)] == [size] * (free_count // size)
