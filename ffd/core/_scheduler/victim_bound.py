"""Recognize a search for preemption victims that cannot succeed, before it runs.

A search that fails is the most expensive kind, because it backtracks. For example, a gang needs all 256 GPUs of its
nominal quota while a node is down. 8 GPUs are free, and another tenant borrows 240 in jobs of 8. That tenant stops
losing jobs once it is back within its own quota, so at most 248 GPUs can become free.
"""

from __future__ import annotations

from math import gcd

from ffd.core._quota.guarantee import common_ancestor
from ffd.core._quota.tenant_tree import Tenant
from ffd.core._resources import GPU_MILLIS
from ffd.core._role_request import parts_of
from ffd.core._scheduler.eviction import SimulatedEviction
from ffd.core._scheduler.victim_rules import LENT, Victim


def may_free_enough(simulation: SimulatedEviction, victims: list[Victim]) -> bool:
    """Return False if the gang needs more whole GPUs than are free plus the most that the victims could release."""
    ask, size = simulation.shape.ask, simulation.shape.sizes()[-1]
    needed = sum(part.gpu_count * count for part, count in parts_of(ask, size) if part.gpu_millis == GPU_MILLIS)
    if size == 1 or not needed:
        return True
    sizes: dict[Tenant | None, list[int]] = {}  # the victims' GPUs, by the tenant whose quota limits their eviction
    for rule, _, _, _, attempt in victims:
        live, places, request, _ = simulation.allocation_of(attempt)
        held = 0
        for part, count in parts_of(request, len(places)):
            if part.gpu_count and part.gpu_millis != GPU_MILLIS:
                return True  # Evicting a fraction of a GPU can free all of it.
            held += part.gpu_count * count
        if held:
            borrower = _borrower(simulation.tenant, live.tenant) if rule == LENT else None
            sizes.setdefault(borrower, []).append(held)
    count = sum(max(node.whole_count, 0) for node in simulation.state.capacity.order if not node.is_closed)
    for borrower, counts in sizes.items():
        most = sum(counts)
        if borrower is not None:
            excess = -((borrower.row.quotas["gpus"].nominal - borrower.usage.get("gpus", 0)) // GPU_MILLIS)
            unit = gcd(*counts)
            most = min(most, (excess + max(counts) - 1) // unit * unit)  # The last victim may overshoot.
        count += max(most, 0)
    return count >= needed


def _borrower(preemptor: Tenant, project: Tenant) -> Tenant | None:
    """Return the tenant whose GPU quota alone decides whether the project's gangs may be reclaimed, if there is one."""
    chain = project.chain()
    below = chain[: chain.index(common_ancestor(preemptor, project))]
    top = next((level for level in reversed(below) if level.row.quotas), None)
    return top if top is not None and list(top.row.quotas) == ["gpus"] else None
