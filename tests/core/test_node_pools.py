"""Test which pending gangs make a node pool grow."""

import random
from typing import Any

import pytest
from msgspec.structs import replace

from ffd.core.commands import Cancel, Cordon, Resume, SetQuota, Suspend
from ffd.core.model import Node, NodePool
from ffd.core.reports import InventoryReported, NodePoolsReported
from ffd.core.scheduler.demand import demand
from ffd.core.spec import Gang, Resources
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Cluster
from ffd.views.why import explain


def pool(name: str = "h100", most: int = 8, model: str = "H100", **labels: str) -> NodePool:
    node = Node("", model, 8 if model else 0, cpu_millis=8_000, labels={"pool": name, **labels})
    return NodePool(name, node, most, {"pool": name})


def cluster(*pools: NodePool, existing_count: int = 0) -> Cluster:
    world = Cluster(nodes(1))
    added = tuple(replace(pools[0].node, name=f"p{number}") for number in range(existing_count))
    world.send(InventoryReported((*nodes(1), *added)), NodePoolsReported(pools))
    return world


def requested(world: Cluster) -> list[tuple[str, int, int]]:
    """Return the pool, the number of placeholder pods, and the replicas per placeholder."""
    return [(waiting.pool, waiting.gang_count, waiting.gang.replicas) for waiting in demand(world.state)]


def why(world: Cluster, item: int = -1) -> str:
    return explain(world.state, 1, "a", item, 0).headline


@pytest.mark.parametrize(
    ("resources", "gang", "expected"),
    [
        (gpus(8), Gang(4), [("h100", 4, 1)]),
        (gpus(8), Gang(9), []),
        (gpus(8, "A100"), Gang(1), []),
        (gpus(2), Gang(4, topology="same-node"), [("h100", 1, 4)]),
        (gpus(2), Gang(5, topology="same-node"), []),
        (gpus(2), Gang(6, topology="compact"), [("h100", 2, 4)]),
        (gpus(8), Gang(4, topology="zone"), [("h100", 4, 1)]),
        (gpus(8), Gang(4, topology="same-rack"), []),
        (gpus(8), Gang(4, topology="same-rack", topology_required=False), [("h100", 4, 1)]),
        (gpus(4), Gang(2, topology="same-rack"), [("h100", 1, 2)]),
        (Resources(cpu_millis=1_000), Gang(1), []),
    ],
)
def test_a_pool_grows_from_zero_for_gangs_that_fit(resources: Resources, gang: Gang, expected: list[Any]) -> None:
    world = cluster(pool(zone="a"))
    (answer,) = world.send(submit(spec(task("a", resources=resources, gang=gang))))
    assert requested(world) == expected
    assert ("will never run here" in why(world)) == bool(answer.warnings) == (not expected)


def test_whole_gangs_spill_into_the_next_pool() -> None:
    world = cluster(pool("spot", 5), pool("demand", 3))
    world.send(submit(spec(task("a", foreach=(1, 2, 3, 4), replicas=2, resources=gpus(8)))))
    assert requested(world) == [("spot", 4, 1), ("demand", 2, 1)]
    assert why(world, 2) == "needs nodes that the autoscaler must add; requested 2 nodes from the node pool demand"
    assert "no nodes are requested yet" in why(world, 3)


def test_busy_and_closed_nodes_count_against_the_size_limit() -> None:
    world = cluster(pool(most=5), existing_count=3)
    world.send(Cordon(nodes=("p2",)), submit(spec(task("a", foreach=(1, 2, 3), replicas=2, resources=gpus(8)))))
    assert requested(world) == [("h100", 2, 1)] and demand(world.state)[0].closed_nodes == ("p2",)
    assert why(world, 1).endswith("; requested 2 nodes from the node pool h100")


@pytest.mark.parametrize("resource", ["gpus", "gpus/H100"])
def test_nodes_are_requested_only_within_the_quota(resource: str) -> None:
    world = cluster(pool())
    world.send(SetQuota(tenant="lab", changes={resource: {"nominal": 40_000, "borrow_max": 0}}))
    world.send(submit(spec(task("a", foreach=(1, 2, 3), replicas=2, resources=gpus(8))), project="lab"))
    assert requested(world) == [("h100", 4, 1)]


def test_max_parallel_limits_the_demand_of_an_empty_pool() -> None:
    world = cluster(pool())
    world.send(submit(spec(task("a", foreach=tuple(range(8)), max_parallel=2, resources=gpus(8)))))
    assert requested(world) == [("h100", 2, 1)]


def test_a_pool_that_cannot_mount_the_volume_does_not_grow() -> None:
    far = replace(pool("far"), node=replace(pool("far").node, unreachable_claims=("data",)))
    world = cluster(far, pool("near"))
    world.send(submit(spec(task("a", resources=gpus(8, claims=("data",))))))
    assert requested(world) == [("near", 1, 1)]


@pytest.mark.parametrize("has_pool", [False, True])
@pytest.mark.parametrize("seed", range(10))
def test_demand_counts_each_pending_gang_once(seed: int, has_pool: bool) -> None:
    """Cancelling, suspending and resuming leave stale and duplicate entries in the ready queue."""
    rng, world = random.Random(seed), cluster(pool(most=1_000)) if has_pool else Cluster(nodes(1))
    sizes, states = {}, {}
    for workflow in range(1, 7):
        sizes[workflow], states[workflow] = rng.randint(1, 5), Resume
        world.send(submit(spec(task("a", foreach=tuple(range(sizes[workflow])), resources=gpus(8)))))
    for _ in range(12):
        workflow, command = rng.randint(1, 6), rng.choice((Suspend, Suspend, Resume, Resume, Cancel))
        if states[workflow] is not Cancel:
            states[workflow] = command
            world.send(command(workflow=workflow))
        pending_count = sum(size for number, size in sizes.items() if states[number] is Resume)
        assert sum(waiting.gang_count for waiting in demand(world.state)) == pending_count
