"""Decide which gangs fit on the nodes that an autoscaler can add, and how much room a node pool has left.

An autoscaler knows nothing about gangs. It only adds nodes until each of a set of pods fits somewhere. A gang is
therefore described as equal *parts*, each of which must fit on one node. With 8 GPUs per node:

    gang                            parts
    4 replicas x 8 GPUs             4 parts of 1 replica
    4 replicas x 2 GPUs, same-node  1 part of 4 replicas
    6 replicas x 2 GPUs, compact    2 parts of 4 replicas, because the gang needs whole nodes
    4 replicas x 8 GPUs, same-rack  4 parts of 1 replica, but only in a pool whose labels name one rack
"""

from fractions import Fraction
from typing import NamedTuple

from ffd.core.cluster.capacity import ClusterCapacity, NodeCapacity, could_host
from ffd.core.cluster.topology import SAME_NODE
from ffd.core.model import NodePool
from ffd.core.spec import Gang, Resources


class PoolFit(NamedTuple):
    """The layout of one gang on the new nodes of a pool."""

    pool: NodePool
    parts_count: int
    part_size: int  # replicas per part
    parts_per_node: int

    @property
    def nodes_count(self) -> Fraction:
        return Fraction(self.parts_count, self.parts_per_node)


def pool_fits(capacity: ClusterCapacity, request: Resources, gang: Gang, size: int) -> list[PoolFit]:
    """Return the gang's layout in each pool that could hold all `size` replicas, in order of preference.

    A task without GPUs never grows a GPU pool. Neither does a gang that must run near another task grow any pool,
    because the autoscaler may add the nodes elsewhere.
    """
    topology = gang.topology if gang.topology_required else "any"
    fits = []
    for pool in capacity.pools if not (gang.topology_with and gang.topology_required) else ():
        empty = NodeCapacity(pool.node)
        if empty.has_gpus != request.has_gpus or not could_host(pool.node, request):
            continue
        per_node = empty.fit_count(request)
        if topology == "any" or capacity.policy.levels.get(topology, topology) in pool.node.labels:
            part_size = 1
        else:
            part_size = min(size, per_node) if topology == "compact" else size
        if part_size <= per_node:
            fits.append(PoolFit(pool, -(-size // part_size), part_size, per_node // part_size))
    return [fit for fit in fits if fit.nodes_count <= fit.pool.max_nodes_count]


def part_of(fit: PoolFit) -> Gang:
    return Gang(replicas=fit.part_size, topology=SAME_NODE)


def members(capacity: ClusterCapacity, pool: NodePool) -> list[NodeCapacity]:
    """Return the pool's existing nodes."""
    return [member for member in capacity.order if pool.selector.items() <= member.node.labels.items()]


def room(fit: PoolFit, existing: list[NodeCapacity], request: Resources) -> Fraction:
    """Return how many nodes the pool could offer the gang: those not yet added, and the free part of the rest.

    An unused node counts as a whole node, even if it is still starting and has not advertised its GPUs.
    """
    unused_count, parts_count = 0, 0
    for member in existing:
        others = member.node.others
        # `slots` counts the free slots and `others` the use outside ffd, so this means that ffd runs nothing there.
        if member.slots + others.slot_count == member.node.slot_count and not (others.gpu_count or member.is_closed):
            unused_count += 1
        else:
            parts_count += member.fit_count(request) // fit.part_size
    return max(0, fit.pool.max_nodes_count - len(existing)) + unused_count + Fraction(parts_count, fit.parts_per_node)
