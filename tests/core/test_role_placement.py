"""Compare the placement of gangs with unequal roles with a brute-force search, which shares no code with it."""

from collections import Counter
from collections.abc import Sequence
from itertools import combinations_with_replacement, product
from random import Random

import pytest
from support import effort

from ffd.core.cluster.capacity import ClusterCapacity
from ffd.core.model import Node, Place
from ffd.core.role_request import ModelLimits, RoleRequest, task_request
from ffd.core.scheduler.fit.placement import find_places
from ffd.core.scheduler.fit.role_feasibility import impossible_reason
from ffd.core.scheduler.fit.role_placement import RolePlacement
from ffd.core.spec import Gang, Resources, Task
from ffd.testing.builders import gpus, nodes
from ffd.testing.role_builders import roles_task

MIG = "1g.10gb"
Held = list[tuple[Place, Resources]]  # replicas that are already running


def cpus(count: int, **fields) -> Resources:
    return Resources(cpu_millis=count * 1_000, **fields)


def cluster_of(inventory) -> ClusterCapacity:
    capacity = ClusterCapacity()
    capacity.replace(tuple(inventory))
    return capacity


def place(capacity: ClusterCapacity, task: Task, models=None) -> tuple[Place, ...] | None:
    return find_places(capacity, task_request(task), task.gang, task.gang.replicas, models=models)


def shares_fit(free: list[int], shares: list[int]) -> bool:
    return not shares or any(
        shares_fit([*free[:k], room - shares[0], *free[k + 1 :]], shares[1:])
        for k, room in enumerate(free)
        if room >= shares[0]
    )


def node_holds(node: Node, held: Held, added: list[Resources]) -> bool:
    here = [(where, request) for where, request in held if where.node == node.name]
    everything = [*(request for _, request in here), *added]
    free = [1_000 - sum(where.gpu_millis for where, _ in here if k in where.gpus) for k in range(node.gpu_count)]
    return (
        all(node.gpu_type in request.gpu_types for request in added if request.gpu_types)
        and len(everything) <= node.slot_count
        and sum(request.cpu_millis for request in everything) <= node.cpu_millis
        and sum(request.mig_count for request in everything) <= node.mig.get(MIG, 0)
        and shares_fit(
            free, sorted((request.gpu_millis for request in added for _ in range(request.gpu_count)), reverse=True)
        )
    )


def groups_for(gang: Gang, inventory: list[Node], mixing: int) -> list[tuple[Resources, list[int]]]:
    """Group the ranks by request. Where GPUs differ, a mixing of 0 or more also separates the roles with GPUs."""
    is_by_role = mixing >= 0 and len({node.gpu_type for node in inventory} - {""}) > 1
    groups: dict[tuple[Resources, str], list[int]] = {}
    for rank, role in enumerate(each for each in gang.roles for _ in range(each.replicas)):
        groups.setdefault((role.resources, role.name * (is_by_role and role.resources.has_gpus)), []).append(rank)
    return [(request, ranks) for (request, _), ranks in groups.items()]


def is_valid(
    gang: Gang, groups: list[tuple[Resources, Sequence[Node]]], held: Held, limits: dict[str, int] | None, mixing: int
) -> bool:
    """Check one assignment of replicas to nodes against the rules in docs/concepts/scheduling.md."""
    if sum(request.has_gpus and len({node.gpu_type for node in own}) > 1 for request, own in groups) > max(mixing, 0):
        return False
    pairs = [(request, node) for request, own in groups for node in own]
    used = {node.name: node for _, node in pairs}
    domains = {"same-node": set(used), "same-rack": {node.labels["rack"] for node in used.values()}}
    if len(domains.get(gang.topology, ())) > 1:
        return False
    if not all(node_holds(node, held, [request for request, on in pairs if on is node]) for node in used.values()):
        return False
    charged = Counter[str]()
    for request, own in groups:
        counts = Counter(node.name for node in own)
        models = {used[name].gpu_type for name in counts}
        partial = [name for name, count in counts.items() if node_holds(used[name], [], [request] * (count + 1))]
        if (request.gpu_types and len(models) > 1) or (gang.topology == "compact" and len(partial) > 1):
            return False
        charged.update(dict.fromkeys(models, len(own) * request.held_gpu_millis))
    return limits is None or all(millis <= limits.get(model, 0) for model, millis in charged.items())


def brute_force(gang: Gang, inventory: list[Node], held: Held, limits: dict[str, int] | None, mixing: int) -> bool:
    choices = []
    for request, ranks in groups_for(gang, inventory, mixing):
        hosts = [node for node in inventory if node_holds(node, held, [request])]
        choices.append([(request, each) for each in combinations_with_replacement(hosts, len(ranks))])
    return any(is_valid(gang, list(each), held, limits, mixing) for each in product(*choices))


def random_request(rng: Random, models: list[str]) -> Resources:
    kind, cpu_millis = rng.random(), rng.choice((0, 1, 2, 3, 5)) * 1_000
    if kind < 0.2:
        return cpus(rng.randint(1, 6))
    if kind < 0.27:
        return Resources(mig_profile=MIG, mig_count=rng.randint(1, 2), cpu_millis=cpu_millis)
    types = rng.sample(models, rng.choice((0, 0, 1, len(models))))
    if kind < 0.42:
        return gpus(1, *types, gpu_millis=rng.choice((300, 400, 600)), cpu_millis=cpu_millis)
    return gpus(rng.choice((1, 1, 2, 3)), *types, cpu_millis=cpu_millis)


def check_placement(seed: int) -> str:
    """Place a random gang on a random cluster, which may be partly in use. Return what happened."""
    rng = Random(seed)
    models = rng.sample(("H100", "MI300X", "A100"), rng.choice((1, 2, 2)))
    inventory = []
    for k in range(rng.randint(2, 4)):
        hardware = {"gpu_type": rng.choice(models), "gpu_count": rng.choice((2, 4, 4, 5))}
        hardware = rng.choice((hardware,) * 5 + ({}, {**hardware, "gpu_count": 1, "mig": {MIG: 3}}))
        size = {"cpu_millis": rng.choice((6_000, 8_000, 12_000)), "slot_count": rng.choice((3, 110, 110))}
        inventory.append(Node(f"n{k}", labels={"rack": rng.choice("xxy")}, **hardware, **size))
    capacity, held = cluster_of(inventory), Held()
    for request in (random_request(rng, models) for _ in range(rng.choice((0, 0, 1, 3)))):
        for where in find_places(capacity, request, Gang(), 1) or ():
            capacity.allocate((where,), request)
            held.append((where, request))
    roles = [(rng.randint(1, 3), random_request(rng, models)) for _ in range(rng.choice((2, 2, 3)))]
    task = roles_task(*roles, topology=rng.choice(("any", "any", "any", "same-rack", "same-node", "compact")))
    gang, request = task.gang, task_request(task)
    if type(request) is not RoleRequest:
        return "equal"
    limits = {model: rng.choice((2, 4, 6, 20)) * 1_000 for model in models} if rng.random() < 0.25 else None
    before = [node.snapshot() for node in capacity.order]
    places = place(capacity, task, limits and ModelLimits(limits))
    assert [node.snapshot() for node in capacity.order] == before
    mixing = next((each for each in range(-1, 3) if brute_force(gang, inventory, [], limits, each)), 3)
    exists = brute_force(gang, inventory, held, limits, mixing)
    assert (places is not None) == exists, f"seed {seed}: {roles} on {inventory}"
    if not held and limits is None:
        assert bool(impossible_reason(capacity, gang)) != exists, f"seed {seed}"
    if places is None:
        return "no room"
    chosen = [capacity.nodes[where.node].node for where in places]
    groups = [(each, [chosen[rank] for rank in ranks]) for each, ranks in groups_for(gang, inventory, mixing)]
    assert is_valid(gang, groups, held, limits, mixing) and not capacity.placement_error(places, request), (
        f"seed {seed}"
    )
    return "placed"


@pytest.mark.parametrize("is_greedy", [True, False], ids=["normal", "search alone"])
@pytest.mark.scaled
@pytest.mark.parametrize("seeds", [effort.seeds(range(150), fresh=4000, quick=50)], ids=["seeds"])
def test_gang_is_placed_if_and_only_if_a_placement_exists(seeds: list[int], is_greedy: bool, monkeypatch) -> None:
    if not is_greedy:
        monkeypatch.setattr(RolePlacement, "_pack_greedily", lambda *_: None)
    results = Counter(map(check_placement, seeds))
    assert min(results["placed"], results["no room"]) > len(seeds) // 5


@pytest.mark.parametrize("count", [2, 100, 1_000])
@pytest.mark.parametrize(
    "per_two_nodes",
    [
        [(2, gpus(4, cpu_millis=4_000)), (2, gpus(3, cpu_millis=60_000))],
        [(2, gpus(3, cpu_millis=16_000)), (2, cpus(40))],
        [(2, gpus(3)), (5, gpus(2))],
        [
            (2, gpus(4, cpu_millis=8_000)),
            (2, gpus(3, cpu_millis=28_000)),
            (2, gpus(1, cpu_millis=1_000)),
            (2, cpus(27)),
        ],
    ],
    ids=["GPUs and CPUs", "CPU role", "no GPU to spare", "four roles"],
)
def test_gang_that_needs_the_whole_cluster_is_placed(count: int, per_two_nodes: list[tuple[int, Resources]]) -> None:
    capacity = cluster_of(nodes(count, gpu_type="H100", gpu_count=8, cpu_millis=64_000))
    task = roles_task(*((replicas * count // 2, request) for replicas, request in per_two_nodes))
    places = place(capacity, task)
    assert places is not None and not capacity.placement_error(places, task_request(task))


def test_search_that_gives_up_proves_nothing(monkeypatch) -> None:
    """No node holds a replica of 7 GPUs and one of 2, which only the search finds out."""
    capacity = cluster_of(nodes(5, gpu_type="H100", gpu_count=8))
    gang = roles_task((4, gpus(7)), (5, gpus(2))).gang
    assert impossible_reason(capacity, gang) == "gang roles a and b do not fit together, although each fits alone"
    monkeypatch.setattr("ffd.core.scheduler.fit.role_search.MAX_WORK", 3)
    assert impossible_reason(capacity, gang) == ""


def test_roles_without_a_model_share_one_if_they_can() -> None:
    capacity = cluster_of([Node("a1", "A100", 8), Node("m1", "MI300X", 8), Node("m2", "MI300X", 8)])
    assert {where.node for where in place(capacity, roles_task((1, gpus(8)), (1, gpus(1))))} == {"m1", "m2"}


def test_role_that_must_mix_gpus_keeps_to_one_model_if_it_can() -> None:
    """Only the two 80 GB nodes are equal and hold the first role, but the second role needs one of them."""
    sizes = {"a": ("MI300X", 192), "b": ("A100", 40), "c": ("A100", 80), "d": ("A100", 80)}
    capacity = cluster_of(
        Node(name, model, 8, gib << 30, gpu_product=f"{model}-{gib}GB") for name, (model, gib) in sizes.items()
    )
    task = roles_task((2, gpus(8)), (1, gpus(7, "A100-80GB")))
    assert [where.node for where in place(capacity, task)] == ["b", "c", "d"]


def test_roles_with_rdma_share_a_network() -> None:
    networks = {"n1": "east", "n2": "west", "n3": "west"}
    capacity = cluster_of(Node(name, "H100", 8, rdma=True, rdma_network=network) for name, network in networks.items())
    task = roles_task((1, gpus(8, rdma=True)), (1, gpus(4, rdma=True)), (1, gpus(6)))
    assert [networks[where.node] for where in place(capacity, task)] == ["west", "west", "east"]


def test_gang_finds_the_one_large_rack_among_many() -> None:
    racks = [Node(f"n{k:03}", "H100", 8, labels={"rack": f"r{min(k // 2, 100)}"}) for k in range(203)]
    task = roles_task((2, gpus(6)), (1, gpus(3)), topology="same-rack")
    assert {where.node for where in place(cluster_of(racks), task)} == {"n200", "n201", "n202"}
