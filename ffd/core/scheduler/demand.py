"""Compute autoscaling demand: the pending gangs that are waiting only for capacity.

For example, four gangs of 2 x 8 H100 GPUs are pending, and their tenant has quota for 32 more GPUs. The demand is two
gangs, because more nodes would not help the other two. Gangs of suspended workflows and disabled tenants are not
counted.

`daemon.demand` passes the result to runtimes that can add nodes.
"""

from __future__ import annotations

from itertools import islice

from ffd.core.effects import Waiting
from ffd.core.queue.groups import (
    ENTRY_WORKFLOW,
    Shape,
)
from ffd.core.quota.admission import check_gang
from ffd.core.quota.tenant_tree import Tenant
from ffd.core.scheduler.queue_order import head_of, in_order
from ffd.core.state.apply import State

MAX_GROUPS = 1_000  # Later groups are reported once earlier groups have started.
MAX_GANGS_PER_GROUP = 10_000  # limit per group when each gang needs its own quota check


def demand(state: State) -> tuple[Waiting, ...]:
    """Return the groups of pending gangs that have enough quota and are waiting only for capacity, in queue order.

    Earlier gangs count against the quota that is available to later gangs.
    """
    order = list(islice(in_order(state), MAX_GROUPS))
    groups: list[Waiting] = []
    with state.tenancy.trial():
        for lanes in order:
            heads = (head_of(state, lane) for lane in lanes)
            for candidate in sorted((head for head in heads if head is not None), key=lambda head: head.urgency):
                lane, shape = candidate.lane, candidate.lane.kind.shape
                tenant = state.workflows[candidate.entry[ENTRY_WORKFLOW]].tenant
                count = _allowed_count(state, tenant, shape, lane.count)
                if count:
                    groups.append(Waiting(shape.ask, shape.gang, count, lane.kind.duration_ms))
                if len(groups) >= MAX_GROUPS:
                    return tuple(groups)
    return tuple(groups)


def _allowed_count(state: State, tenant: Tenant, shape: Shape, max_count: int) -> int:
    """Return how many identical pending gangs, up to `max_count`, fit in the tenant's remaining quota.

    The gangs are added to the tenant's usage, so that later calls do not count the same quota twice. The caller must
    have started a dry run, which undoes the added usage.
    """
    if not tenant.may_be_limited(shape.resources):
        return max_count
    count, size = 0, shape.sizes()[-1]
    while count < min(max_count, MAX_GANGS_PER_GROUP) and check_gang(state.tenancy, tenant, shape.ask, size) is None:
        state.tenancy.charge(tenant, shape.asked)
        count += 1
    return count
