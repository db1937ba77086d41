"""Topology-aware gang placement: choose nodes for all replicas of a gang, or for none.

The preferences are, in order:

1. Equal GPUs, of the earliest model in the task's list. A gang mixes GPUs only if no equal ones could hold it, even on
   an empty cluster. It never spans RDMA networks (see `node_groups`).
2. The requested topology, in the domain with the least free capacity that still fits the gang (best fit).
3. The fewest nodes, spread over few racks or blocks. Ties go to the nodes that `scoring` ranks highest.

For example, a gang has 6 replicas and no topology constraint:

    rack                 A    A    A    B    B    B
    node                 n1   n2   n3   n4   n5   n6
    replicas that fit    2    2    2    4    3    2

The gang needs at least two nodes. Rack A is the tighter fit, but it would take three nodes, so rack B is chosen. n4
gets 4 replicas, and the other 2 go to n6, which fits them more tightly than n5.

Ranks are assigned in topology order, so adjacent ranks are close together in the network. Placement allocates nothing
and modifies only the caches in `fit_index`. See `role_placement` for gangs whose roles have unequal resources.
"""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from ffd.core._cluster.capacity import ClusterCapacity, PlacingRoles
from ffd.core._cluster.gpu_assignment import assign
from ffd.core._cluster.topology import SAME_NODE
from ffd.core._role_request import RoleRequest
from ffd.core._scheduler.fit.fit_index import FitVectors, Models, fit_index_of
from ffd.core._scheduler.fit.node_groups import Choice
from ffd.core._scheduler.fit.packing import (
    ANY,
    COMPACT,
    Counts,
    compact,
    in_rank_order,
    model_choices,
    on_fewest_nodes,
    one_node,
)
from ffd.core._scheduler.fit.role_placement import RolePlacement, is_placed_by_role
from ffd.core.model import Place
from ffd.core.spec import Gang, Resources


def find_places(
    space: ClusterCapacity,
    ask: Resources,
    gang: Gang,
    replicas: int,
    domains: frozenset[str] = frozenset(),
    models: Models = None,
) -> tuple[Place, ...] | None:
    """Return a placement for each replica in rank order, or None if the gang does not fit now.

    A nonempty `domains` restricts the gang to those topology domains, such as the rack of a task that it must run near.
    `models` restricts the gang to the GPU models for which it has quota, and None allows all models.

    `space` is the cluster's capacity. `ask` is the request of each replica, or a `RoleRequest` if the gang's roles need
    different resources. `replicas` is the size to try, which can be below `gang.replicas` for an elastic gang.
    """
    by_role = type(ask) is RoleRequest
    if not by_role and gang.roles and replicas == gang.replicas:
        # Roles with equal requests are placed separately too, if no set of equal GPUs could hold them all.
        by_role = is_placed_by_role(space, ask, gang, domains, models)
    if by_role:
        with PlacingRoles(space):
            return RolePlacement(space, ask, gang, domains, models).find()
    fit_index = fit_index_of(space)
    preferences = fit_index.groups.accepted(ask, models) if ask.gpu_types else (models,)
    for accepted_models in preferences:
        places = _place(fit_index.vectors(ask, accepted_models), gang, replicas, domains)
        if places is None:
            continue
        if replicas == 1 or fit_index.groups.is_uniform or _is_uniform(space, ask, places):
            return places
        places = _improve_mixed_placement(space, ask, gang, replicas, domains, models, places, accepted_models)
        if places is not None:
            return places
    return None


def _improve_mixed_placement(
    space: ClusterCapacity,
    ask: Resources,
    gang: Gang,
    replicas: int,
    domains: frozenset[str],
    models: Models,
    mixed_places: tuple[Place, ...],
    mixed_choice: Choice,
) -> tuple[Place, ...] | None:
    """Place a gang again on more uniform nodes, because `mixed_places` mixes GPU models or RDMA networks.

    Try the sets of nodes that the gang may use, best first, and return the first placement that fits, or None.
    `mixed_choice` is the set in which `mixed_places` was found, so that set needs no second search.
    `ask` is each replica's request. `domains` and `models` can restrict the topology domains and GPU models.
    """
    fit_index = fit_index_of(space)
    for choice in model_choices(space, ask, gang, replicas, domains, models):
        if choice == mixed_choice:
            return mixed_places
        places = _place(fit_index.vectors(ask, choice), gang, replicas, domains)
        if places is not None:
            return places
    return None


def _is_uniform(space: ClusterCapacity, ask: Resources, places: tuple[Place, ...]) -> bool:
    """Return whether the nodes in `places` are alike enough to run one gang, whose replicas each request `ask`.

    They need equal GPUs if the gang uses GPUs, and a common RDMA network if it uses RDMA. A single node always
    qualifies. Nodes of one *kind* report the same hardware, but their GPUs count as equal only if the runtime
    has identified them (`is_known`).
    """
    fit_index = fit_index_of(space)
    groups = fit_index.groups
    kind_of = fit_index.arrays.kind_of
    node_kinds = list({kind_of[space.nodes[place.node].index] for place in places})
    if len(node_kinds) == 1 and groups.is_known[node_kinds[0]]:
        return True
    has_equal_gpus = not ask.has_gpus or groups.are_equal(node_kinds)
    if has_equal_gpus and (not ask.rdma or groups.share_network(node_kinds)):
        return True
    return all(place.node == places[0].node for place in places)


def has_capacity(space: ClusterCapacity, ask: Resources, counts: Mapping[str, int]) -> bool:
    """Return whether equal replicas fit now, where `counts` maps each node name to its number of replicas."""
    return all(name in space.nodes and space.nodes[name].fit_count(ask) >= count for name, count in counts.items())


def places_on(space: ClusterCapacity, ask: Resources, counts: Mapping[str, int]) -> tuple[Place, ...]:
    """Return placements for `counts[node]` replicas on each node. The caller must check that they fit."""
    shared = fit_index_of(space).scorer.shared
    return tuple(place for name, count in counts.items() for place in assign(space.nodes[name], ask, count, shared))


def _place(vectors: FitVectors, gang: Gang, replicas: int, domains: frozenset[str]) -> tuple[Place, ...] | None:
    """Place replicas that all have the same request, or return None if they do not fit.

    `vectors` says how many replicas fit on each node. Try the gang's topology constraint first. If that fails and the
    constraint is only a preference, use any nodes.

    A nonempty `domains` names the racks or other topology domains that satisfy the constraint.
    """
    if vectors.total < replicas:
        return None
    if replicas == 1 and (not domains or gang.topology in (ANY, COMPACT)):
        return tuple(vectors.places(vectors.best(), 1))
    counts = _place_in_topology(vectors, gang, replicas, domains)
    if counts is None and not gang.topology_required:
        counts = on_fewest_nodes(vectors, None, replicas)  # None allows all nodes.
    if counts is None:
        return None
    places: list[Place] = []
    for index, count in in_rank_order(vectors, counts):
        places.extend(vectors.places(index, count))
    return tuple(places)


def _place_in_topology(vectors: FitVectors, gang: Gang, replicas: int, domains: frozenset[str]) -> Counts | None:
    """Choose nodes that satisfy the gang's topology constraint, such as `same-rack`, or return None.

    A preferred constraint is treated as required here. The caller can then try again without the constraint.

    The result lists (node index, number of replicas). `vectors` says how many replicas fit on each node. A nonempty
    `domains` names the racks, nodes or other domains to choose from. `ANY` and `COMPACT` ignore it.
    """
    topology = gang.topology
    if topology == ANY:
        return on_fewest_nodes(vectors, None, replicas)
    if topology == COMPACT:
        return compact(vectors, replicas)
    if topology == SAME_NODE:
        return one_node(vectors, None, replicas, domains)
    level = vectors.cluster.topology.level(topology)
    available = vectors.domain_fit_counts(level)
    enough = available >= replicas
    if domains:
        enough &= np.array([name in domains for name in level.names], bool)
    if not enough.any():
        return None
    # Among the domains with enough room, take the domain with the least.
    tightest = int(np.where(enough, available, np.iinfo(np.int64).max).argmin())
    return on_fewest_nodes(vectors, level.members(tightest), replicas)
