"""Test the rules for GPU names, equal GPUs and RDMA on random clusters, against a brute-force model."""

import random
from collections import Counter
from collections.abc import Sequence
from itertools import permutations

import pytest
from msgspec.structs import replace

from ffd.core.cluster.capacity import ClusterCapacity, could_host
from ffd.core.commands import SetQuota
from ffd.core.events import ItemAdmitted
from ffd.core.model import Node, Place, Use
from ffd.core.reports import InventoryReported
from ffd.core.role_request import task_request
from ffd.core.scheduler.fit.placement import find_places
from ffd.core.spec import Gang, Resources, Task
from ffd.testing.builders import attempt, gpus, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.testing.role_builders import roles_task
from ffd.views.cluster import gpu_pages
from ffd.views.why import explain

# Each row is a name for the hardware ("" if it is not fully known), and the model, product and MiB that a node reports.
HARDWARE = (
    ("a40", "A100", "NVIDIA-A100-SXM4-40GB", 40_960),
    ("a80", "A100", "NVIDIA-A100-SXM4-80GB", 81_920),
    ("a80", "A100", "A100-SXM4-80GB", 81_251),  # from an older driver
    ("pcie", "A100", "NVIDIA-A100-80GB-PCIe", 81_920),
    ("h100", "H100", "NVIDIA-H100-80GB-HBM3", 81_559),
    ("", "A100", "A100", 0),
    ("", "", "", 0),
)
ACCEPTED = {  # the rows that each list of names accepts
    (): range(7),
    ("A100",): (0, 1, 2, 3, 5),
    ("a100-80gb",): (1, 2, 3),
    ("80GB",): (1, 2, 3, 4),
    ("A100-SXM4", "H100"): (0, 1, 2, 4),
}
LONG = {"old": Behaviour(run_ms=3_600_000)}


def node_with(name: str, row: int, **fields: object) -> Node:
    _, model, product, mib = HARDWARE[row]
    return replace(Node(name, model, 4, mib << 20, gpu_product=product, labels={"row": str(row)}), **fields)


def random_nodes(rng: random.Random) -> tuple[Node, ...]:
    rows, networks = rng.sample(range(7), rng.randint(1, 4)), rng.choice([[""], ["a", "b"], ["a", "b", ""]])
    return tuple(
        node_with(
            f"n{index}",
            rng.choice(rows),
            rdma=True,
            rdma_count=rng.choice([0, 1, 4]),
            rdma_per_gpu=rng.choice([0.0, 0.5, 1.0]),
            rdma_network=rng.choice(networks),
        )
        for index in range(rng.randint(2, 8))
    )


def room(node: Node, request: Resources, used: Use = Use()) -> int:  # noqa: B008
    if request.gpu_count and int(node.labels["row"]) not in ACCEPTED[request.gpu_types]:
        return 0
    limits = [(node.gpu_count - used.gpu_count) // request.gpu_count if request.gpu_count else node.slot_count]
    if request.rdma and node.rdma_count:
        limits.append((node.rdma_count - used.rdma_count) // max(1, int(node.rdma_per_gpu * request.gpu_count)))
    return max(0, min(limits))


def equal_groups(nodes: Sequence[Node], request: Resources, size: int) -> list[list[Node]]:
    """Return the sets of nodes with equal, known GPUs that could hold the gang."""
    groups = [
        [
            node
            for node in nodes
            if HARDWARE[int(node.labels["row"])][0] == name and (not request.rdma or node.rdma_network in ("", network))
        ]
        for name in ("a40", "a80", "pcie", "h100")
        for network in "ab"
    ]
    return [group for group in groups if request.gpu_count and sum(room(node, request) for node in group) >= size]


def check_placement(nodes: Sequence[Node], request: Resources, places: Sequence[Place], min_size: int = 0) -> None:
    counts = Counter(place.node for place in places)
    used = [node for node in nodes if node.name in counts]
    assert all(counts[node.name] <= room(node, request, node.others) for node in used)
    assert not request.rdma or len({node.rdma_network for node in used} - {""}) < 2
    groups = equal_groups(nodes, request, min_size or len(places))
    assert len(used) == 1 or not groups or any(all(node in group for node in used) for group in groups)


def random_request(rng: random.Random) -> tuple[Resources, int]:
    count = rng.choice([0, 1, 2, 4, 4])
    return gpus(count, *rng.choice(list(ACCEPTED)) * bool(count), rdma=rng.random() < 0.5), rng.randint(1, 5)


def test_a_gang_gets_equal_gpus_on_one_network_whenever_they_are_free() -> None:
    for seed in range(150):
        rng, capacity = random.Random(seed), ClusterCapacity()
        nodes = tuple(
            replace(node, others=Use(gpu_count=rng.choice([0, 0, 2, 4]), rdma_count=rng.choice([0, 0, 1])))
            for node in random_nodes(rng)
        )
        capacity.replace(nodes)
        for request, size in (random_request(rng) for _ in range(6)):
            min_size = rng.choice([0, rng.randint(1, size)])
            places = find_places(capacity, request, Gang(replicas=size, min_replicas=min_size), size)
            if places is not None:
                check_placement(nodes, request, places, min_size)
                assert not capacity.placement_error(places, request), seed
            groups = equal_groups(nodes, request, size)
            assert places or not any(
                sum(room(node, request, node.others) for node in each) >= size for each in groups
            ), seed


@pytest.mark.full
def test_the_rules_hold_through_quotas_preemption_and_recovery() -> None:
    for seed in range(12):
        rng = random.Random(seed)
        nodes = random_nodes(rng)
        cluster, asks = Cluster(nodes, {"t#1:1": Behaviour(exit_code=1, run_ms=500)} if seed % 2 else {}), {}
        cluster.send(SetQuota(tenant="p", changes={"gpus/A100": {"nominal": 999_000}}, by="operator"))
        for workflow in range(1, 9):
            asks[workflow], size = random_request(rng)
            gang = task("t", resources=asks[workflow], replicas=size, retries=1)
            cluster.send(submit(spec(gang), project="p", priority=rng.randint(0, 3)))
            cluster.run(rng.choice([0, 300]))
        cluster.run(600_000)
        for event in cluster.of(ItemAdmitted):
            check_placement(nodes, asks[event.attempt.workflow], event.places)
        for workflow in cluster.state.workflows:  # Whatever is left can never run.
            size = cluster.state.workflows[workflow].dag.tasks["t"].gang.replicas
            assert not equal_groups(nodes, asks[workflow], size), seed
            assert size > max(room(node, asks[workflow]) for node in nodes), seed


def test_a_gang_mixes_gpus_only_as_far_as_it_must() -> None:
    capacity = ClusterCapacity()
    capacity.replace(tuple(node_with(f"n{row}", row) for row in (0, 1, 4, 6)))

    def names(size: int) -> list[str]:
        return sorted(place.node for place in find_places(capacity, gpus(4), Gang(replicas=size), size) or ())

    assert (names(2), names(4)) == (["n0", "n1"], ["n0", "n1", "n4", "n6"])


def test_an_elastic_gang_shrinks_instead_of_mixing_gpus() -> None:
    cluster = Cluster(tuple(node_with(f"n{index}", row) for index, row in enumerate((0, 0, 1, 1, 1))), LONG)
    gang = Gang(replicas=5, min_replicas=2, wait_ms=10_000)
    cluster.send(submit(spec(task("old", resources=gpus(4, "A100"), gang=gang))))
    cluster.run(60_000)
    assert [place.node for event in cluster.of(ItemAdmitted) for place in event.places] == ["n2", "n3", "n4"]


def random_roles(rng: random.Random) -> Task:
    """Return a gang whose replicas each need a whole node. Its roles often have equal requests."""
    names = [(), (), ("A100",), ("A100",), ("a100-80gb",)]
    asks = [gpus(rng.choice([3, 4]), *rng.choice(names)) for _ in range(2)]
    return roles_task(*((rng.randint(1, 2), rng.choice(asks)) for _ in range(rng.choice([2, 2, 3]))), retries=1)


def mixing(gang: Gang, nodes: Sequence[Node]) -> int:
    """Return how many roles have unequal GPUs, or -1 if roles with the same model or request are equal too."""
    roles = [role for role in gang.roles for _ in range(role.replicas)]
    pairs = list(zip(roles, (HARDWARE[int(node.labels["row"])] for node in nodes), strict=True))
    unequal = [(a, x, b, y) for a, x in pairs for b, y in pairs if x[0] != y[0]]
    if not any(x[1] == y[1] or a.resources == b.resources for a, x, b, y in unequal):
        return -1
    return len({a.name for a, _, b, _ in unequal if a is b})


def least_mixing(gang: Gang, nodes: Sequence[Node]) -> int | None:
    asks = [role.resources for role in gang.roles for _ in range(role.replicas)]
    usable = (each for each in permutations(nodes, len(asks)) if all(map(room, each, asks, strict=False)))
    return min((mixing(gang, each) for each in usable), default=None)


def known_nodes(rng: random.Random) -> dict[str, Node]:
    rows = rng.choice([(0, 1), (0, 1, 2), (0, 1, 4), (0, 1, 3, 4)])
    return {f"n{index}": node_with(f"n{index}", rng.choice(rows)) for index in range(rng.randint(3, 5))}


@pytest.mark.full
def test_gang_roles_mix_gpus_only_as_far_as_they_must() -> None:
    seen = Counter[int | None]()
    for seed in range(200):
        rng, capacity = random.Random(seed), ClusterCapacity()
        nodes, rl = known_nodes(rng), random_roles(rng)
        free = [node for node in nodes.values() if rng.random() < 0.85]
        capacity.replace(
            tuple(each if each in free else replace(each, others=Use(gpu_count=4)) for each in nodes.values())
        )
        places = find_places(capacity, task_request(rl), rl.gang, rl.gang.replicas)
        least = least_mixing(rl.gang, list(nodes.values()))
        if places is not None:
            assert mixing(rl.gang, [nodes[place.node] for place in places]) == least, seed
        elif least is not None and (least <= 0 or len(free) == len(nodes)):
            assert least_mixing(rl.gang, free) != least, seed
        seen[places and least] += 1
    assert all(seen[each] for each in (None, -1, 0, 1))


@pytest.mark.full
def test_gang_roles_keep_equal_gpus_through_preemption_and_recovery() -> None:
    for seed in range(30):
        rng = random.Random(seed)
        nodes, rl = known_nodes(rng), random_roles(rng)
        least = least_mixing(rl.gang, list(nodes.values()))
        if least is None:
            continue
        cluster = Cluster(tuple(nodes.values()), {**LONG, "rl#1:1": Behaviour(exit_code=1, run_ms=500)})
        quota = {name: {"nominal": 999_000} for name in ("gpus", "gpus/A100", "gpus/H100")[: 1 + seed % 2 * 2]}
        cluster.send(SetQuota(tenant="p", changes=quota, by="operator"))
        for _ in nodes:
            cluster.send(submit(spec(task("old", resources=gpus(4))), project="q"))
        cluster.send(submit(spec(rl), project="p"))
        cluster.run(1_800_000)
        runs = [event.places for event in cluster.of(ItemAdmitted) if event.attempt.task == "rl"]
        assert {mixing(rl.gang, [nodes[place.node] for place in places]) for places in runs} == {least}, seed
        assert len(nodes) + 1 not in cluster.state.workflows, seed


@pytest.mark.parametrize(
    ("free_rows", "roles"),
    [((0, 1), [(1, gpus(4)), (1, gpus(3))]), ((0, 0, 1, 3), [(2, gpus(4)), (2, gpus(4))])],
    ids=["unequal requests", "equal requests"],
)
def test_why_says_that_gang_roles_wait_for_equal_gpus(
    free_rows: tuple[int, ...], roles: list[tuple[int, Resources]]
) -> None:
    free = [node_with(f"n{index}", row) for index, row in enumerate(free_rows)]
    cluster = Cluster((*free, node_with("taken", 1, others=Use(gpu_count=4))))
    cluster.send(submit(spec(roles_task(*roles))))
    assert not cluster.of(ItemAdmitted) and "waits for equal GPUs" in str(explain(cluster.state, 1, "rl", -1, 0))


def test_a_failed_gang_holds_a_replacement_with_the_gpus_of_its_other_roles() -> None:
    cluster = Cluster((node_with("n0", 0), *(node_with(f"n{index}", 1) for index in (1, 2, 3))), {"rl": LONG["old"]})
    cluster.send(submit(spec(roles_task((1, gpus(4)), (1, gpus(3)), retries=1))))
    cluster.run(1_000)
    cluster.lose("n1")
    cluster.run(500)
    assert sorted(name for hold in cluster.state.ready_queue.recovery_holds.values() for name in hold.by_node) == [
        "n2",
        "n3",
    ]


def test_a_product_is_charged_to_the_quota_of_its_model() -> None:
    cluster = Cluster((node_with("n0", 4),), LONG)
    cluster.send(InventoryReported((node_with("n0", 4), node_with("n1", 1), node_with("n2", 1))))
    cluster.send(SetQuota(tenant="p", changes={"gpus/A100": {"nominal": 4_000, "borrow_max": 0}}, by="operator"))
    for name in ("A100-80GB", "sxm4", "A100", "80GB"):
        cluster.send(submit(spec(task("old", resources=gpus(4, name))), project="p"))
    assert [(event.attempt.workflow, event.places[0].node) for event in cluster.of(ItemAdmitted)] == [
        (1, "n1"),
        (4, "n0"),
    ]
    assert cluster.state.tenancy.nodes["p"].usage["gpus/A100"] == 4_000


def test_a_failed_gang_holds_a_replacement_with_its_own_gpus() -> None:
    nodes = (node_with("n0", 0), *(node_with(f"n{index}", 1) for index in (1, 2, 3)))
    cluster = Cluster(nodes, LONG)
    cluster.send(submit(spec(task("old", resources=gpus(4, "A100"), replicas=2, retries=1))))
    cluster.run(1_000)
    cluster.lose("n1")
    cluster.run(500)
    held = [name for hold in cluster.state.ready_queue.recovery_holds.values() for name in hold.by_node]
    cluster.run(60_000)
    assert sorted(held) == [place.node for place in cluster.launch_requests[attempt("old", 2)].places] == ["n2", "n3"]


def test_the_largest_gang_that_is_shown_has_equal_gpus() -> None:
    cluster = Cluster(tuple(node_with(f"n{row}", row) for row in (0, 1, 2)))
    assert [(page.model, page.free_count, page.gang_replicas) for page in gpu_pages(cluster.state)] == [("A100", 12, 2)]


@pytest.mark.parametrize("name", ["A100", "a100-80gb", "-"])
def test_a_node_without_a_product_matches_only_its_model(name: str) -> None:
    assert not could_host(Node("n", "A100-80GB", 8), gpus(1, name))
