"""Preemption and quota reclaim: choose the running gangs to stop so that a pending gang can start.

As in Kueue, there are two reasons to preempt, and victims are considered in this order:

1. Reclaim: a tenant within its nominal quota preempts sibling tenants that exceed theirs.
2. Priority: a gang preempts lower-priority gangs in its own project.

Unlike Kueue, ffd prefers the victims that would lose the least work, measured in GPU time (or CPU time) since their
start or last checkpoint. Victims are always whole gangs, and none is stopped unless the pending gang then fits.

The search simulates evicting candidates, cheapest first, until the gang fits. It then spares every victim that is not
needed. For example, a gang needs 4 GPUs on one node, and all nodes are full:

    candidate   node   GPUs   lost GPU hours   result
    A           n1     1      1                spared, because C alone frees enough GPUs
    B           n2     2      2                spared, because the gang goes to n1
    C           n1     4      5                preempted: the gang fits once A, B and C are evicted
    D           n2     4      9                not needed

Elastic gangs need an extra rule to avoid preemption loops. Suppose that tenants `a` and `b` each have a nominal quota
of 4 nodes and a gang that accepts 4 to 8 nodes. The gang of `a` is running on all 8 when the gang of `b` arrives:

1. `b` reclaims its minimum of 4 nodes, which stops the whole gang of `a`.
2. All 8 nodes are now free, but `safe_size` limits `b` to 4. If `b` took more, `a` would preempt it in turn.
3. The gang of `a` restarts on the other 4 nodes, and neither tenant has anything left to reclaim.

This module only selects the victims. `core.step` stops them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from heapq import nsmallest
from itertools import takewhile
from operator import itemgetter
from typing import Any

from ffd.core.cluster.topology import SAME_NODE
from ffd.core.model import Attempt, AttemptId, Place
from ffd.core.queue.groups import Shape
from ffd.core.quota.admission import QuotaBlock, allowed_models, check_gang, is_within_nominal_quota
from ffd.core.quota.tenant_tree import Tenant
from ffd.core.resources import Amounts, amounts, amounts_on
from ffd.core.scheduler.backfill import Reservation, reserved_places, reserved_usage
from ffd.core.scheduler.end_times import sorted_end_times
from ffd.core.scheduler.placement import COMPACT, find_places
from ffd.core.scheduler.queue_order import Candidate
from ffd.core.scheduler.queue_position import has_work
from ffd.core.scheduler.release_search import ReleaseCandidates, allocation_of, shortest_sufficient_prefix
from ffd.core.spec import WHOLE_MILLIS, Resources
from ffd.core.state.allocations import AllocationEntry
from ffd.core.state.apply import State
from ffd.core.workflow.live import LiveWorkflow

LENT, LOWER_PRIORITY = 0, 1
MAX_CANDIDATES = 256  # A longer search would stall the event loop.
MAX_UNPRUNED_VICTIMS = 256  # maximum number of victims before the unnecessary ones are spared
# (reason, lost work, priority, admission sequence, attempt). The smallest tuple is preempted first. The reason is
# `LENT` for quota reclaim, or `LOWER_PRIORITY`.
Victim = tuple[int, int, int, int, AttemptId]


def choose_victims(
    state: State,
    candidate: Candidate,
    live: LiveWorkflow,
    domains: frozenset[str],
    block: QuotaBlock | None,
    now_ms: int,
) -> Reservation | None:
    """Choose preemption victims for a gang, and return a reservation with the victims and the gang's placement.

    `live` is the gang's workflow. `block` is the quota that blocks the gang, or None if it lacks capacity. A nonempty
    `domains` restricts the gang to those topology domains, such as racks.

    Return None if preemption is unnecessary, is not allowed, or would not let the gang start.
    """
    shape = candidate.lane.kind.shape
    victims = _candidate_victims(state, shape, live, block, now_ms)
    if not victims or (block is None and _cannot_free_enough_gpus(state, shape, victims)):
        return None
    with SimulatedEviction(state, shape, live.tenant, domains) as simulation:
        if simulation.fits() is not None:
            return None  # The attempts that are already stopping will free enough resources.
        chosen = _minimal_victims(state, simulation, victims)
        if not 0 < len(chosen) <= state.policy.victims_count:
            return None
        places = simulation.fits_without(chosen)
        assert places is not None
        for attempt in chosen:
            simulation.end(attempt)
        if not is_safe_from_reclaim(state, live.tenant, shape.ask, len(places)):
            return None
    victim_ids = tuple(sorted(chosen))
    counts_on = (*victim_ids, *_stopping_attempts(state, places, is_quota=block is not None))
    start_at_ms = max(now_ms + grace_ms(state, attempt) for attempt in counts_on)
    lane, made_at_count = candidate.lane, state.ready_queue.admitted_count
    return Reservation(candidate.entry, shape.ask, start_at_ms, places, counts_on, made_at_count, victim_ids, lane)


def _cannot_free_enough_gpus(state: State, shape: Shape, victims: list[Victim]) -> bool:
    """Return whether a `same-node` gang would lack GPUs on every node even after all candidates were preempted.

    Most victim searches fail, so this cheap check of GPU counts runs before the simulation.
    """
    request, gang, nodes = shape.ask, shape.gang, state.capacity.nodes
    if (
        gang.topology != SAME_NODE
        or not gang.topology_required
        or request.gpu_millis != WHOLE_MILLIS
        or not request.gpu_count
    ):
        return False
    freed: dict[str, int] = {}  # node name -> number of GPUs
    for attempt in (*state.allocations.stopping, *(attempt for _, _, _, _, attempt in victims)):
        for place in allocation_of(state, attempt)[0]:
            freed[place.node] = freed.get(place.node, 0) + len(place.gpus)
    max_free_gpus = max((nodes[name].whole_count + count for name, count in freed.items() if name in nodes), default=0)
    return max_free_gpus < request.gpu_count * shape.sizes()[-1]


def _stopping_attempts(state: State, places: tuple[Place, ...], *, is_quota: bool) -> Iterator[AttemptId]:
    """Yield the attempts that are already stopping and whose resources the pending gang may need.

    If the gang is waiting for quota, yield all stopping attempts. Otherwise yield only those on the nodes in `places`.
    """
    nodes = {place.node for place in places}  # membership tests only
    for attempt in state.allocations.stopping:
        if is_quota or any(place.node in nodes for place in allocation_of(state, attempt)[0]):
            yield attempt


def defer_preemption_until_ms(
    state: State, shape: Shape, tenant: Tenant, domains: frozenset[str], block: QuotaBlock, now_ms: int
) -> int:
    """Decide whether a gang that is blocked by a quota should wait for running attempts instead of preempting.

    The gang should wait if the attempts expected to end within `patience_ms` would free enough quota and capacity. In
    that case, return the time at which the first of them should end. Otherwise return 0.
    """
    candidates, allocations = _release_candidates(state, shape, block), state.allocations
    ends = sorted_end_times(state, now_ms, with_gpus=candidates.is_gpu_only)
    ending_soon = takewhile(lambda end: end[0] <= now_ms + state.policy.patience_ms, ends)
    end_times: dict[AttemptId, int] = {}
    for at_ms, _, attempt in ending_soon:
        if attempt in allocations and attempt not in allocations.stopping and candidates.includes(attempt):
            end_times.setdefault(attempt, at_ms)
    if not end_times:
        return 0
    with SimulatedEviction(state, shape, tenant, domains) as simulation:
        return min(end_times.values()) if simulation.fits_without(end_times) is not None else 0


def _release_candidates(state: State, shape: Shape, block: QuotaBlock | None) -> ReleaseCandidates:
    """Return a filter for the running attempts whose end could help a pending gang start.

    `block` is the quota that blocks the gang, if any. If it limits a resource other than GPUs, every attempt qualifies.
    """
    return ReleaseCandidates(state, shape.ask, is_any=block is not None and not block.resource.startswith("gpus"))


def may_preempt(state: State, shape: Shape, live: LiveWorkflow) -> bool:
    """Check cheaply whether a gang of the workflow `live` may be entitled to preempt, before searching for victims.

    It may be if its tenant can take back lent quota, or if the policy lets it preempt lower-priority work that is
    running in its project.
    """
    if live.tenant.has_quota and reclaiming_tenants(shape, live.tenant):
        return True
    return state.policy.preempt == "all" and state.allocations.has_lower_priority(live.row.priority, live.tenant.path)


def grace_ms(state: State, attempt: AttemptId) -> int:
    """Return how long an attempt may keep running after a stop request."""
    task = state.workflows[attempt.workflow].dag.tasks[attempt.task]
    return task.checkpoint.grace_ms if task.checkpoint else state.limits.stop_grace_ms


def _candidate_victims(
    state: State, shape: Shape, workflow: LiveWorkflow, block: QuotaBlock | None, now_ms: int
) -> list[Victim]:
    """Return the attempts that a gang could preempt, in the order in which they should be preempted.

    The length of the list is limited to keep the search fast. The limit starts at `victims_count` and grows with the
    number of nodes up to `MAX_CANDIDATES`, because a large cluster needs more candidates to free one whole node.

    Attempts of other tenants are left out if the gang is blocked by its own tenant's quota.
    """
    candidates = _release_candidates(state, shape, block)
    victims: list[Victim] = []
    if state.policy.preempt == "all":
        lower_priority = (
            allocation
            for allocation in candidates.for_tenant(workflow.tenant.path)
            if allocation[2].row.priority < workflow.row.priority
        )
        victims += _project_victims(state, LOWER_PRIORITY, lower_priority, now_ms)
    if block is None or block.is_pool:
        victims += _reclaim_victims(state, shape, workflow, candidates, now_ms)
    limit = min(MAX_CANDIDATES, max(state.policy.victims_count, len(state.capacity.nodes)))
    return _order_by_node_cost(state, shape, victims)[:limit] or nsmallest(limit, victims)


def _order_by_node_cost(state: State, shape: Shape, victims: list[Victim]) -> list[Victim]:
    """Order the preemption candidates so that a gang that needs whole nodes can free them with the least lost work.

    Candidates on the same node are listed together, starting with the node that is cheapest to empty. Candidates that
    are borrowing quota still come before those that only have a lower priority.

    Only candidates on nodes whose GPUs can all be freed are included. Return an empty list if there is no such node, or
    if the gang does not need whole nodes.
    """
    request, nodes = shape.ask, state.capacity.nodes
    gang_gpus = request.gpu_count * shape.sizes()[-1]
    if shape.gang.topology not in (SAME_NODE, COMPACT) or request.gpu_millis != WHOLE_MILLIS or not request.gpu_count:
        return []
    lost: dict[str, int] = {}
    freed = {name: one.whole_count for name, one in nodes.items() if 0 < one.node.gpu_count <= gang_gpus}
    stopping = [(0, 0, 0, 0, attempt) for attempt in state.allocations.stopping]
    for _, work, _, _, attempt in (*stopping, *victims):
        for place in allocation_of(state, attempt)[0]:
            if place.node in freed:
                lost[place.node] = lost.get(place.node, 0) + work
                freed[place.node] += len(place.gpus)
    cost = {name: work for name, work in lost.items() if freed[name] >= nodes[name].node.gpu_count}

    def rank(victim: Victim) -> tuple[int, int, str, Victim] | None:
        reason, _lost, _priority, _sequence, attempt = victim
        places, _ = allocation_of(state, attempt)
        node_costs = [(cost[place.node], place.node) for place in places if place.node in cost]
        return (reason, *min(node_costs), victim) if node_costs else None

    return [victim for _reason, _cost, _node, victim in sorted(filter(None, map(rank, victims)))]


def _reclaim_victims(
    state: State, shape: Shape, workflow: LiveWorkflow, candidates: ReleaseCandidates, now_ms: int
) -> Iterator[Victim]:
    """Yield the attempts that the gang could preempt to take back quota that other tenants have borrowed."""
    borrower_paths = borrowing_siblings(reclaiming_tenants(shape, workflow.tenant), amounts(shape.ask, 1))
    for path in state.allocations.tenants() if borrower_paths else ():
        tenant = state.tenancy.tenant(path)
        if tenant is not workflow.tenant and any(level.path in borrower_paths for level in tenant.chain()):
            yield from _project_victims(state, LENT, candidates.for_tenant(path), now_ms)


def _project_victims(state: State, reason: int, allocations: Iterable[AllocationEntry], now_ms: int) -> list[Victim]:
    """Return one project's launching and running attempts as preemption candidates, each with a cost.

    The cost is the work that the attempt would lose. It is raised where necessary, so that an attempt is never cheaper
    than one with a lower priority. Otherwise a high-priority attempt could be preempted first. It would then preempt a
    low-priority attempt in order to restart, and both would lose their work.
    """
    victims: list[Victim] = []
    for sequence, attempt, workflow in allocations:
        item = workflow.tasks[attempt.task].items[attempt.item]
        if item.state == "admitted":
            state.ready_queue.mark_dirty()  # A newly admitted attempt cannot be preempted until the next cycle.
        if item.live is not None and item.state in ("launching", "running"):
            victims.append(
                (reason, work_lost(workflow, attempt, item.live, now_ms), workflow.row.priority, sequence, attempt)
            )
    if len({priority for _, _, priority, _, _ in victims}) > 1:
        max_lost = 0
        for k, (_, lost, priority, sequence, attempt) in enumerate(sorted(victims, key=itemgetter(2, 1))):
            max_lost = max(max_lost, lost)
            victims[k] = (reason, max_lost, priority, sequence, attempt)
    return victims


def work_lost(live: LiveWorkflow, attempt: AttemptId, running: Attempt, now_ms: int) -> int:
    """Estimate the work that an attempt would lose if it were preempted now.

    The result is the milliseconds since its start or last checkpoint, multiplied by its size. Each GPU counts as 1,000.
    For an attempt without GPUs, each CPU counts as 1.
    """
    since_ms = max(0, now_ms - max(running.running_at_ms or now_ms, running.saved_at_ms))
    request = live.dag.tasks[attempt.task].resources
    weight = request.gpu_count * 1_000 or request.cpu_millis // 1_000 or 1
    return since_ms * weight * len(running.places)


def reclaiming_tenants(shape: Shape, tenant: Tenant) -> tuple[Tenant, ...]:
    """Return the tenants that could take back lent quota so that a pending gang can start.

    Only the gang's `tenant` and its ancestors are considered. One of them qualifies if both conditions hold:

    * The gang fits within that tenant's own (nominal) quota.
    * A sibling of that tenant is borrowing a resource that the gang requests.
    """
    requested = shape.asked
    return tuple(
        level for level in tenant.chain() if lends(level, requested) and is_within_nominal_quota(level, requested)
    )


def lends(level: Tenant, asked: Amounts) -> bool:
    """Check cheaply whether the tenant `level` may have lent out quota for one of the requested resources.

    Return True if the tenant has a quota for the resource, and any tenant with the same parent is borrowing it.
    """
    parent = level.parent
    return parent is not None and any(resource in level.row.quotas and parent.lent.get(resource) for resource in asked)


def borrowing_siblings(due: tuple[Tenant, ...], asked: Amounts) -> frozenset[str]:
    """Return the paths of the tenants from which quota may be taken back.

    `due` holds the tenants that want their lent quota back (see `reclaiming_tenants`). The result contains their
    siblings that use more than their own nominal quota of a resource in `asked`.

    Use the set only for membership tests, because its order is not deterministic.
    """
    return frozenset(
        level.path
        for lender in due
        for level in (lender.parent.children.values() if lender.parent else ())
        if level is not lender and _borrows_from(level, lender, asked)
    )


def is_reclaimable(due: tuple[Tenant, ...], shape: Shape, tenant: Tenant) -> bool:
    """Return whether work of `tenant` may be preempted because it runs on borrowed quota.

    `due` holds the tenants that want their lent quota back (see `reclaiming_tenants`). The result is True if a sibling
    of one of them is borrowing a resource that the pending gang requests, and `tenant` is that sibling or its
    descendant.
    """
    requested = amounts(shape.ask, 1)
    for level in tenant.chain():
        for lender in due:
            if level is not lender and level.parent is lender.parent and _borrows_from(level, lender, requested):
                return True
    return False


def safe_size(state: State, tenant: Tenant, shape: Shape, promised: int) -> int:
    """Return how many replicas an elastic (variable-size) gang may start after it has preempted other gangs.

    `promised` is the number of replicas for which the gang preempted, and it may always start that many. It may start
    more only if the extra usage would not entitle another tenant's pending gang to preempt it in turn.
    """
    larger_sizes = range(promised + 1, shape.gang.replicas + 1)
    return promised + bisect_left(
        larger_sizes, True, key=lambda size: not is_safe_from_reclaim(state, tenant, shape.ask, size)
    )


def is_safe_from_reclaim(state: State, tenant: Tenant, ask: Resources, replicas: int) -> bool:
    """Return whether a tenant could start these replicas without borrowing quota that a pending gang could reclaim."""
    if not state.tenancy.has_quotas:
        return True
    with state.tenancy.trial():
        state.tenancy.charge(tenant, amounts(ask, replicas))
        for level in tenant.chain():
            for lender in level.parent.children.values() if level.parent is not None else ():
                if lender is not level and lender.row.quotas and _has_pending_reclaim(state, lender, level):
                    return False
    return True


def _has_pending_reclaim(state: State, lender: Tenant, borrower: Tenant) -> bool:
    """Return whether `lender` or a descendant has a pending gang that could reclaim resources from `borrower`.

    An elastic gang counts at its minimum size, which it will eventually accept.
    """
    for branch in state.ready_queue.branches.get(lender.path, {}).values():
        request, gang = branch.kind.shape.ask, branch.kind.shape.gang
        is_within_nominal = is_within_nominal_quota(lender, amounts(request, gang.min_replicas or gang.replicas))
        if is_within_nominal and _borrows_from(borrower, lender, amounts(request, 1)) and has_work(state, branch):
            return True
    return False


def _borrows_from(borrower: Tenant, lender: Tenant, requested: Amounts) -> bool:
    """Return whether `borrower` is using quota that `lender` may take back for a gang that needs `requested`.

    This is the case if `lender` has a quota for a requested resource and `borrower` exceeds its own nominal quota for
    that resource. A missing quota counts as zero.

    As an exception, return False if the request includes a resource for which only `borrower` has a quota. For example,
    one tenant has only a GPU quota and the other has only a CPU quota. Each would count as borrowing from the other,
    and they could preempt each other forever (invariant L7).
    """
    quotas = borrower.row.quotas
    if any(quotas[r].nominal for r in requested if r in quotas and r not in lender.row.quotas):
        return False
    for resource in requested:
        if resource in lender.row.quotas:
            quota = quotas.get(resource)
            if borrower.usage.get(resource, 0) > (quota.nominal if quota else 0):
                return True
    return False


class SimulatedEviction:
    """A dry run that tests whether a pending gang would fit after some attempts were evicted.

    On entry, the attempts that are already stopping are treated as ended. All changes are undone on exit.
    """

    def __init__(self, state: State, shape: Shape, tenant: Tenant, domains: frozenset[str]) -> None:
        self._state = state
        self._shape = shape
        self._tenant = tenant
        self._domains = domains
        self._capacity_trial = state.capacity.trial()
        self._tenancy = state.tenancy.trial()

    def __enter__(self) -> SimulatedEviction:
        self._capacity_trial.__enter__()
        self._tenancy.__enter__()
        for attempt in self._state.allocations.stopping:
            self.end(attempt)
        self._apply_reservations()
        return self

    def _apply_reservations(self) -> None:
        """Allocate the capacity and quota reserved by earlier preemptions, so that this gang cannot count on them."""
        state = self._state
        for reservation in state.reservations.values():
            places = reserved_places(state, reservation) if reservation.victims else None
            if places is not None:
                state.capacity.allocate(places, reservation.ask)
                state.tenancy.charge(*reserved_usage(state, reservation))

    def __exit__(self, *error: Any) -> None:
        self._tenancy.__exit__(*error)
        self._capacity_trial.__exit__(*error)

    def end(self, attempt: AttemptId) -> None:
        """Simulate evicting an attempt by releasing its capacity and quota."""
        workflow, places, request, amounts = self._allocation_of(attempt)
        self._state.tenancy.discharge(workflow.tenant, amounts)
        self._capacity_trial.release(places, request)

    def undo(self, attempt: AttemptId) -> None:
        """Undo a simulated eviction by allocating the attempt's capacity and quota again."""
        workflow, places, request, amounts = self._allocation_of(attempt)
        self._state.tenancy.charge(workflow.tenant, amounts)
        self._capacity_trial.allocate(places, request)

    def _allocation_of(self, attempt: AttemptId) -> tuple[LiveWorkflow, tuple[Place, ...], Resources, Amounts]:
        workflow = self._state.workflows[attempt.workflow]
        running = workflow.tasks[attempt.task].items[attempt.item].live
        assert running is not None
        request = self._state.resources_of(attempt, workflow)
        return workflow, running.places, request, amounts_on(request, len(running.places), running.models)

    def fits(self) -> tuple[Place, ...] | None:
        """Return a placement for the gang at its smallest acceptable size, or None if it lacks quota or capacity."""
        state, shape = self._state, self._shape
        size = shape.sizes()[-1]
        if check_gang(state.tenancy, self._tenant, shape.ask, size) is not None:
            return None
        models = allowed_models(state.tenancy, self._tenant, shape.ask, size)
        return find_places(state.capacity, shape.ask, shape.gang, size, self._domains, models)

    def fits_without(self, attempts: Iterable[AttemptId]) -> tuple[Place, ...] | None:
        """Return the placement that the gang would get if these attempts were also evicted, or None."""
        with self.trial():
            for attempt in attempts:
                self.end(attempt)
            return self.fits()

    @contextmanager
    def trial(self) -> Iterator[None]:
        """Start a nested dry run whose evictions are undone on exit."""
        with self._state.capacity.trial(), self._state.tenancy.trial():
            yield

    def eligible_victims(self, victims: list[Victim]) -> list[AttemptId]:
        """Return the preemption candidates, without those that would take back more quota than a tenant has borrowed.

        The candidates are evicted in order in a dry run. Once a borrowing tenant is back within its nominal quota, its
        remaining candidates are left out. Candidates that were chosen for their lower priority are always kept.
        """
        state, eligible = self._state, list[AttemptId]()
        lenders = reclaiming_tenants(self._shape, self._tenant)
        with state.tenancy.trial():
            for reason, _, _, _, attempt in victims:
                tenant = state.workflows[attempt.workflow].tenant
                if reason == LOWER_PRIORITY or is_reclaimable(lenders, self._shape, tenant):
                    _, _, _, charged = self._allocation_of(attempt)
                    state.tenancy.discharge(tenant, charged)
                    eligible.append(attempt)
        return eligible


def _minimal_victims(state: State, simulation: SimulatedEviction, victims: list[Victim]) -> list[AttemptId]:
    """Return a minimal set of attempts to preempt so that the gang fits, or an empty list if none is found.

    First take candidates in order until the gang fits. Then try to spare, all at once, the candidates that are not on
    the nodes chosen for the gang. Finally, try to spare each remaining candidate.
    """
    result = shortest_sufficient_prefix(
        iter(simulation.eligible_victims(victims)), simulation.end, simulation.trial, simulation.fits
    )
    if result is None:
        return []
    chosen, places = result
    nodes = {place.node for place in places}  # membership tests only
    on_gang_nodes = [
        attempt for attempt in chosen if any(place.node in nodes for place in allocation_of(state, attempt)[0])
    ]
    if simulation.fits_without(on_gang_nodes) is not None:
        chosen = on_gang_nodes
    return _drop_unneeded(simulation, chosen) if len(chosen) <= MAX_UNPRUNED_VICTIMS else []


def _drop_unneeded(simulation: SimulatedEviction, chosen: list[AttemptId]) -> list[AttemptId]:
    """Return the victims that are really needed, after trying to spare each one, most expensive first."""
    needed = list(chosen)
    with simulation.trial():
        for attempt in chosen:
            simulation.end(attempt)
        for attempt in reversed(chosen):
            simulation.undo(attempt)
            if simulation.fits() is not None:
                needed.remove(attempt)
            else:
                simulation.end(attempt)
    return needed
