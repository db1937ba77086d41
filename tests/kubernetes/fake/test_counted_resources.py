"""Test that ffd gives a node no more pods than Kubernetes can bind to it."""

import random
from collections import Counter

import numpy as np
import pytest
from msgspec.structs import replace
from support.kubernetes.fake_nodes import MERGE
from support.kubernetes.kubernetes_world import KubernetesWorld, in_cluster, with_settings
from support.kubernetes.pod_settings import settings_of

from ffd.core.cluster.capacity import ClusterCapacity
from ffd.core.events import ItemAdmitted
from ffd.core.model import NOTHING_USED, Node, Use
from ffd.core.reports import InventoryReported
from ffd.core.scheduler.fit.capacity_arrays import CapacityArrays
from ffd.core.scheduler.fit.placement import find_places
from ffd.core.spec import Gang, Resources, Task
from ffd.plugins.runtime.kubernetes.client.objects import Condition, KubeNode, Meta, NodeSpec, NodeStatus
from ffd.plugins.runtime.kubernetes.inventory.nodes import node_of
from ffd.plugins.runtime.kubernetes.manifest.task_resources import with_defaults
from ffd.testing.builders import gpus, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.testing.conformance.runtime import opened
from ffd.views.why import explain

pytestmark = pytest.mark.process

CARD, PAGES = "example.com/card", "hugepages-2Mi"
SETTINGS = settings_of(
    f'templates.one.resources = {{"{CARD}" = 1}}\ntemplates.two.resources = {{"{CARD}" = 2, {PAGES} = "1Gi"}}'
)
TAKEN = {"": {}, "one": {CARD: 1}, "two": {CARD: 2, PAGES: 1 << 30}}
LONG = {"old": Behaviour(run_ms=3_600_000)}


def node_with(name: str, cards: int, pages_gib: int, others: Use = NOTHING_USED) -> Node:
    allocatable = {"cpu": "96", "memory": "1Ti", "pods": "110", "nvidia.com/gpu": "8"}
    allocatable |= {CARD: str(cards), PAGES: f"{pages_gib}Gi"}
    status = NodeStatus(allocatable, (Condition("Ready", "True"),))
    return node_of(KubeNode(Meta(name), NodeSpec(), status), others, SETTINGS)


def request(template: str, gpu_count: int = 0) -> Resources:
    return with_defaults(SETTINGS, Task("t", "command", resources=gpus(gpu_count), template=template), "p")


def test_gang_is_placed_exactly_if_its_templates_resources_are_free() -> None:
    for seed in range(60):
        rng, capacity = random.Random(seed), ClusterCapacity()
        sizes = {f"n{k}": (rng.randint(0, 6), rng.randint(0, 3), rng.randint(0, 1)) for k in range(3)}
        capacity.replace(
            tuple(node_with(name, a, b, Use(extended={CARD: used})) for name, (a, b, used) in sizes.items())
        )
        free = {name: {CARD: a - used, PAGES: b << 30} for name, (a, b, used) in sizes.items()}
        arrays = CapacityArrays(capacity)
        for _ in range(6):
            template, size = rng.choice(("one", "two")), rng.randint(1, 3)
            resources, taken = request(template), TAKEN[template].items()
            room = {name: max(0, min(left[key] // amount for key, amount in taken)) for name, left in free.items()}
            arrays.sync()
            assert np.array_equal(
                arrays.fit_counts(resources, slice(None)), [each.fit_count(resources) for each in capacity.order]
            )
            places = find_places(capacity, resources, Gang(replicas=size), size)
            assert (places is not None) == (sum(room.values()) >= size), seed
            for name, count in Counter(place.node for place in places or ()).items():
                assert count <= room[name], seed
                free[name] |= {key: free[name][key] - count * amount for key, amount in taken}
            capacity.allocate(places or (), resources)


def test_task_waits_or_preempts_for_a_templates_resources() -> None:
    cluster = Cluster((node_with("n0", 3, 1, Use(extended={CARD: 1})),), LONG)

    def admitted() -> list[int]:
        cluster.run(120_000)
        return [event.attempt.workflow for event in cluster.of(ItemAdmitted)]

    for template in ("two", "one", ""):
        cluster.send(submit(spec(task("old", resources=request(template, 1)))))
    assert admitted() == [1, 3]
    assert any(
        f"has 0 {CARD} free, 1 needed" in check.detail for check in explain(cluster.state, 2, "old", -1, 0).checks
    )
    cluster.send(InventoryReported((node_with("n0", 3, 1),)))
    assert admitted() == [1, 3, 2]
    cluster.send(submit(spec(task("old", resources=request("two", 1))), priority=900))
    assert admitted() == [1, 3, 2, 4]


def test_node_that_loses_a_gpu_has_one_fewer_free() -> None:
    """The running task has the nominal indices 4 to 7, of which the node no longer has the last."""
    node = node_with("n0", 0, 0)
    cluster = Cluster((node,), LONG)
    for name in ("short", "old"):
        cluster.send(submit(spec(task(name, resources=gpus(4)))))
    cluster.run(60_000)
    assert cluster.of(ItemAdmitted)[1].places[0].gpus == (4, 5, 6, 7)
    cluster.send(InventoryReported((replace(node, gpu_count=7),)))
    for count in (4, 3):
        cluster.send(submit(spec(task("short", resources=gpus(count)))))
    assert 3 not in [event.attempt.workflow for event in cluster.of(ItemAdmitted)]
    cluster.run(4_000_000)
    assert not cluster.state.workflows and cluster.state.capacity.nodes["n0"].whole_count == 7


def test_node_that_loses_mig_slices_has_as_many_fewer_free() -> None:
    def with_slices(count: int) -> Node:
        allocatable = {"cpu": "96", "pods": "110", "nvidia.com/mig-1g.10gb": str(count)}
        status = NodeStatus(allocatable, (Condition("Ready", "True"),))
        return node_of(KubeNode(Meta("n0"), NodeSpec(), status), NOTHING_USED, SETTINGS)

    for seed in range(10):
        rng, total = random.Random(seed), 14
        cluster = Cluster((with_slices(total),), LONG)
        for _ in range(12):
            request = Resources(mig_profile="1g.10gb", mig_count=rng.randint(1, 3))
            cluster.send(submit(spec(task(rng.choice(("short", "old")), resources=request))))
        for total in (*rng.choices(range(3, 15), k=4), 7):
            cluster.run(30_000)
            cluster.send(InventoryReported((with_slices(total),)))
            used = sum(len(running.places[0].mig) for _, running, _ in cluster.state.active_attempts())
            assert cluster.state.capacity.nodes["n0"].free_slices_count("1g.10gb") == total - used, seed
        cluster.run(50_000_000)
        assert not cluster.state.workflows and cluster.state.capacity.nodes["n0"].free_slices_count("1g.10gb") == 7


@in_cluster
async def test_other_workloads_use_a_templates_resources(world: KubernetesWorld) -> None:
    with_settings(world, templates=SETTINGS.templates)
    await world.nodes.call("PATCH", "/api/v1/nodes/node-0000/status", {"status": {"allocatable": {CARD: "4"}}}, MERGE)
    pod_spec = {"nodeName": "node-0000", "containers": [{"resources": {"requests": {CARD: "1"}}}]}
    for name in "ab":
        world.api.objects[f"/api/v1/namespaces/x/pods/{name}"] = {"metadata": {"name": name}, "spec": pod_spec}
    async with opened(world) as watched:
        node = (await watched.runtime.inventory())[0]
    assert (node.extended, node.others.extended) == ({CARD: 4}, {CARD: 2})
