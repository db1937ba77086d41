"""What waits for nothing but room: for runtimes that can get more nodes.

    queue:  4 gangs of 2 x 8 H100, quota of their tenant left: 32 GPUs     ->  Waiting(8 H100, 2 replicas, 2 gangs)
            1 gang of a suspended workflow, or of a disabled tenant        ->  nothing

Asked by `daemon.demand`. Never here: which nodes would do.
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

GROUPS_MOST_COUNT = 1_000  # what comes later in the queue is told when these have started
GANGS_MOST_COUNT = 10_000  # of one group, where quotas must be asked for each gang


def demand(state: State) -> tuple[Waiting, ...]:
    """In the order of the queue. Whoever comes first uses up quota that those behind would need."""
    order = list(islice(in_order(state), GROUPS_MOST_COUNT))
    found: list[Waiting] = []
    with state.tenancy.trial():
        for lanes in order:
            heads = (head_of(state, lane) for lane in lanes)
            for candidate in sorted((head for head in heads if head is not None), key=lambda one: one.urgency):
                lane, shape = candidate.lane, candidate.lane.kind.shape
                tenant = state.workflows[candidate.entry[ENTRY_WORKFLOW]].tenant
                count = _allowed_count(state, tenant, shape, lane.count)
                if count:
                    found.append(Waiting(shape.ask, shape.gang, count, lane.kind.duration_ms))
                if len(found) >= GROUPS_MOST_COUNT:
                    return tuple(found)
    return tuple(found)


def _allowed_count(state: State, tenant: Tenant, shape: Shape, most_count: int) -> int:
    """How many of these gangs quotas would allow now. They are charged for the time being."""
    if not tenant.may_bound(shape.resources):
        return most_count
    count, size = 0, shape.sizes()[-1]
    while count < min(most_count, GANGS_MOST_COUNT) and check_gang(state.tenancy, tenant, shape.ask, size) is None:
        state.tenancy.charge(tenant, shape.asked)
        count += 1
    return count
