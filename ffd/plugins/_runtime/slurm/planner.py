"""Decide which job to submit next. This module does no I/O.

The demand is what is still pending after the scheduler has used the nodes that ffd has. Each group of equal gangs first
claims the jobs that have not started, and then gets a new job. With nodes of 8 GPUs:

    pending             ffd has                  next job
    1 task of 1 GPU     nothing                  1 node with 1 GPU
    100 such tasks      nothing                  2 GPUs; then 6, 24 and the rest, because small jobs start sooner
    4 replicas x 8      nothing                  4 nodes
    4 replicas x 8      3 idle nodes             1 node, and the idle ones are held for a while
    4 replicas x 8      a pending job, 1 node    4 nodes, and the other job is cancelled

A gang never waits for two jobs, because the first would be idle or released by the time the second starts.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from fractions import Fraction
from typing import NamedTuple

from msgspec.structs import replace

from ffd.core._cluster.batch_pools import gpu_share, overhead_ms, pack, replicas_per_node, usable_ms
from ffd.core._cluster.topology import SAME_NODE
from ffd.core._role_request import RoleRequest
from ffd.core.effects import _BatchWaiting
from ffd.core.model import Node
from ffd.core.spec import Gang, Resources
from ffd.plugins._runtime.slurm.commands import UNLIMITED_MS
from ffd.plugins._runtime.slurm.pools import UNKNOWN_BYTES, USUAL_TIME_MS, Pool
from ffd.plugins._runtime.slurm.protocol import Size

GROWTH = 3  # a new job adds this many times the capacity that ffd already has
FIRST_SHARE = Fraction(1, 4)  # the part of a node that the first job of a sweep takes
# A replica that omits `cpus` or `memory` gets its share of the node, less what sites reserve for the system.
DEFAULT_SHARE = Fraction(7, 8)
WORKER_BYTES = 512 << 20  # memory for ffd's own processes on a node
MINUTE_MS = 60_000


class Holding(NamedTuple):
    """A job that ffd has.

    Attributes:
        is_coming: Whether the scheduler has yet to see the job's nodes.
        idle: The name, description and remaining time of each of its nodes that has no task.
    """

    token: str
    size: Size
    is_coming: bool
    idle: tuple[tuple[str, Node, int], ...] = ()


@dataclass
class Plan:
    """The jobs and idle nodes that the demand needs, and the job to submit. `limit` says why ffd requests no more."""

    claimed: set[str] = field(default_factory=set)
    next_job: Size | None = None
    limit: str = ""
    next_for: _BatchWaiting | None = None


@dataclass
class Refusals:
    """What sbatch has found too large: whole groups, and the jobs for several gangs above a size, by kind of node."""

    groups: set[tuple[str, Resources, Gang]] = field(default_factory=set)
    max_nodes: dict[str, Fraction] = field(default_factory=dict)

    def add(self, waiting: _BatchWaiting, size: Size, pool: Pool) -> None:
        if _gangs_in(size, waiting) > 1:
            self.max_nodes[pool.kind] = _share(size.node, pool) * size.nodes_count / 2
        else:
            self.groups.add((waiting.node_kind, waiting.resources, waiting.gang))


def plan(
    demand: Sequence[_BatchWaiting],
    pools: Mapping[str, Pool],
    held: Sequence[Holding],
    free_jobs: int,
    refusals: Refusals | None = None,
) -> Plan:
    """Plan for `demand`. `pools` has the pools that accept new jobs, by kind, and `free_jobs` may be submitted."""
    result, refusals = Plan(), refusals or Refusals()
    for waiting in demand:
        left_count = waiting.gang_count
        idle = _usable_idle(waiting, held, result.claimed)
        spare_count = sum(idle.values())
        for job in held:
            is_long_enough = usable_ms(job.size.min_time_ms or job.size.time_ms) >= waiting.needed_ms
            if left_count > 0 and job.is_coming and is_long_enough and job.token not in result.claimed:
                count = _gangs_in(job.size, waiting, spare_count)
                if count:
                    if count > _gangs_in(job.size, waiting):
                        result.claimed.update(idle)
                        idle, spare_count = {}, 0
                    result.claimed.add(job.token)
                    left_count -= count
        pool = pools.get(waiting.node_kind)
        if left_count <= 0 or pool is None or (pool.kind, waiting.resources, waiting.gang) in refusals.groups:
            continue
        result.claimed.update(idle)
        if result.next_job is not None or result.limit:  # later groups must not take the room that this one needs
            continue
        if free_jobs <= 0:
            result.limit = "ffd has as many jobs as it may"
        elif (size := _next_size(waiting, left_count, spare_count, pool, held, free_jobs == 1, refusals)) is None:
            result.limit = f"ffd has all the nodes that the pool {pool.offer.name} allows"
        else:
            result.next_job, result.next_for = size, waiting
    return result


def _usable_idle(waiting: _BatchWaiting, held: Sequence[Holding], claimed: set[str]) -> dict[str, int]:
    """Return the idle nodes that can hold a part of a gang, with the number of replicas for each.

    If they could hold all of it, the scheduler has a reason not to use them, so they do not count.
    """
    if not _is_divisible(waiting):
        return {}
    counts = {
        name: replicas_per_node(node, waiting.resources)
        for job in held
        if not job.is_coming and job.size.node.name == waiting.node_kind
        for name, node, left_ms in job.idle
        if left_ms > waiting.needed_ms and name not in claimed and name not in waiting.closed_nodes
    }
    return (
        {name: count for name, count in counts.items() if count} if sum(counts.values()) < waiting.gang.replicas else {}
    )


def _is_divisible(waiting: _BatchWaiting) -> bool:
    return type(waiting.resources) is not RoleRequest and waiting.gang.topology != SAME_NODE


def _gangs_in(size: Size, waiting: _BatchWaiting, spare_count: int = 0) -> int:
    """Return how many gangs fit in a job, together with room for `spare_count` replicas elsewhere."""
    if size.node.name != waiting.node_kind:
        return 0
    if type(waiting.resources) is RoleRequest:
        bins = pack(size.node, waiting.resources, waiting.gang)
        return size.nodes_count // len(bins) if bins else 0
    per_node, replicas = replicas_per_node(size.node, waiting.resources), waiting.gang.replicas
    if waiting.gang.topology == SAME_NODE:
        return per_node // replicas * size.nodes_count
    return (per_node * size.nodes_count + spare_count) // replicas


def _next_size(
    waiting: _BatchWaiting,
    count: int,
    spare_count: int,
    pool: Pool,
    held: Sequence[Holding],
    is_last: bool,
    refusals: Refusals,
) -> Size | None:
    """Size a job for up to `count` gangs, or return None if the pool has no room for even one."""
    whole = pool.offer.node
    room = pool.total_nodes_count - sum(
        _share(job.size.node, pool) * job.size.nodes_count for job in held if job.size.node.name == whole.name
    )
    if not is_last:
        per_node = _gangs_in(Size(whole, 1, 0), waiting)
        have = sum(_gangs_in(job.size, waiting) for job in held)
        count = min(count, max(1, math.floor(per_node * FIRST_SHARE), GROWTH * have))
    best, low, high = None, 1, count
    while low <= high:  # find the largest job that has room
        middle = (low + high) // 2
        bins = _layout(waiting, middle, spare_count, whole)
        part = _part_for(bins, pool) if bins else None
        most = room if middle == 1 else min(room, refusals.max_nodes.get(pool.kind, room))
        if part and len(bins) <= pool.offer.max_nodes_count and _share(part, pool) * len(bins) <= most:
            best, low = Size(part, len(bins), *_times_ms(waiting, pool)), middle + 1
        else:
            high = middle - 1
    return best


def _layout(waiting: _BatchWaiting, count: int, spare_count: int, whole: Node) -> list[list[Resources]]:
    """Return the replicas of `count` gangs on each node, without the `spare_count` that have room elsewhere."""
    ask, gang = waiting.resources, waiting.gang
    if _is_divisible(waiting):
        return pack(whole, ask, replace(gang, replicas=count * gang.replicas - spare_count))
    if type(ask) is RoleRequest:
        return pack(whole, ask, gang) * count
    per_node = replicas_per_node(whole, ask) // gang.replicas
    nodes_count = math.ceil(count / per_node) if per_node else 0
    return [[ask] * (gang.replicas * math.ceil(count / nodes_count)) for _ in range(nodes_count)]


def _part_for(bins: list[list[Resources]], pool: Pool) -> Node:
    """Return the part of a node that can hold any one of the bins. All nodes of a job have the same size."""
    whole, gpus, cpus, memory_mib = pool.offer.node, 0, 0, 0
    if pool.is_exclusive:  # the job pays for all of it
        gpus, cpus = whole.gpu_count, math.ceil(whole.slot_count * DEFAULT_SHARE)
        memory_mib = math.floor(whole.memory_bytes * DEFAULT_SHARE) >> 20
    for replicas in set(map(tuple, bins)):
        needs = [_need(each, whole) for each in replicas]
        gpus = max(gpus, math.ceil(sum(map(gpu_share, replicas))))
        cpus = max(cpus, math.ceil(sum(cpus_count for cpus_count, _ in needs)))
        memory_mib = max(memory_mib, math.ceil(sum(size_bytes for _, size_bytes in needs) / (1 << 20)))
    if pool.max_mib_per_cpu and whole.memory_bytes != UNKNOWN_BYTES:
        cpus = max(cpus, math.ceil((memory_mib + (WORKER_BYTES >> 20)) / pool.max_mib_per_cpu))
    cpus = min(cpus, whole.slot_count)
    memory_bytes = whole.memory_bytes if whole.memory_bytes == UNKNOWN_BYTES else memory_mib << 20
    return replace(
        whole,
        gpu_count=gpus,
        cpu_millis=1000 * cpus,
        slot_count=cpus,
        memory_bytes=min(memory_bytes, whole.memory_bytes),
    )


def _need(ask: Resources, whole: Node) -> tuple[Fraction, Fraction]:
    """Return the CPUs and the bytes of memory to request for one replica."""
    of_gpus = gpu_share(ask) / (whole.gpu_count or 1)
    cpus = max(Fraction(1), Fraction(ask.cpu_millis, 1000) or of_gpus * whole.slot_count * DEFAULT_SHARE)
    default_bytes = (of_gpus or cpus / whole.slot_count) * whole.memory_bytes * DEFAULT_SHARE
    return cpus, Fraction(ask.held_memory_bytes) if ask.memory_bytes else default_bytes + ask.shm_bytes


def _share(part: Node, pool: Pool) -> Fraction:
    """Return the part of a node that counts against the pool's size: its GPUs if it has any, or else its CPUs."""
    whole = pool.offer.node
    if pool.is_exclusive:
        return Fraction(1)
    return Fraction(part.gpu_count, whole.gpu_count) if part.gpu_count else Fraction(part.slot_count, whole.slot_count)


def _times_ms(waiting: _BatchWaiting, pool: Pool) -> tuple[int, int]:
    """Return the time to request, and the shortest acceptable time or 0.

    The time is the pool's maximum, so that later tasks can use the job too. A job that ends early is not billed for it.
    """
    max_ms = pool.offer.max_time_ms
    wanted_ms = 2 * max(waiting.duration_ms, waiting.needed_ms)
    wanted_ms = math.ceil((wanted_ms + overhead_ms(2 * wanted_ms + MINUTE_MS)) / MINUTE_MS) * MINUTE_MS
    time_ms = min(max_ms, max(USUAL_TIME_MS, wanted_ms)) if max_ms >= UNLIMITED_MS else max_ms
    return time_ms, wanted_ms if waiting.duration_ms and wanted_ms < time_ms else 0
