"""Protect gangs from starvation by holding nodes and quota for them, whatever the queue order (invariant L8).

A reservation binds only the gangs behind it, and covers no quota. A stream of small gangs that come first, or
that share a quota with a large gang, could therefore delay it forever. A lane (one project's queue of similar gangs) is
starving once it has started nothing for `starvation_ms` while at least `overtakes_count` other gangs have started. Its
first gang then gets a hold, which binds the gangs ahead of it too, and it is tried first in every cycle.

For example, a project has a quota of 16 GPUs, always runs a few 1-GPU jobs, and queues a 16-GPU gang at 01:00:

    07:00  The gang gets a hold on the quota. Other jobs of the project start only if they should end before the last
           running one does. No nodes are held, so other projects are not affected.
    08:00  The quota is free. If the gang does not fit now, the hold is extended to the nodes that are free soonest.
    09:00  The gang starts. If a job has overrun its estimate instead, the hold is renewed and allows no more backfill.

Holds go to the lanes that have starved longest, and two holds never compete for the same nodes or quota. After a hold
is used, its project waits `starvation_ms` for the next one, so an old backlog cannot override fair share.

Two kinds of gangs take precedence over a hold: those that could reclaim from the held gang, and those of its project
whose priority is more than `aging_points_count` higher. If one of them takes held resources, the wait starts over.
A gang that is recovering from a failure goes first too, but the hold then stays and is planned again.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from ffd.core._cluster.node_capacity import could_host
from ffd.core._queue.groups import ENTRY_ITEM, ENTRY_TASK, ENTRY_WORKFLOW, NEVER, Lane
from ffd.core._quota.admission import QuotaBlock, check_gang, check_quota
from ffd.core._quota.tenant_tree import Tenant
from ffd.core._resources import Amounts, amounts_on
from ffd.core._role_request import ask_of, parts_of
from ffd.core._scheduler.backfill import Reservation, affinity_domains, conflicts, forbids_backfill
from ffd.core._scheduler.end_times import FOREVER_MS, sorted_end_times
from ffd.core._scheduler.eviction import SimulatedEviction
from ffd.core._scheduler.fit.feasibility import unschedulable_reason
from ffd.core._scheduler.node_expiry import exclude_expiring_nodes
from ffd.core._scheduler.queue_order import Candidate, head_of, item_of
from ffd.core._scheduler.recovery_holds import active_holds, set_aside
from ffd.core._scheduler.release_search import allocation_of, shortest_sufficient_prefix
from ffd.core._scheduler.retry_placement import listed_nodes
from ffd.core._state.apply import State
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.model import AttemptId, Place
from ffd.core.spec import Resources, Task

MAX_LANES_EXAMINED: Final = 256  # per review, longest wait first
MAX_PLANS: Final = 4  # new holds per review
_RETRY_MS: Final = 600_000  # until a starving gang that does not fit the usable nodes is considered again


class Hold(NamedTuple):
    """The nodes and quota that are set aside for a starving gang.

    Attributes:
        reservation: The planned start. It has no `places` while the gang waits for quota.
        usage: The quota that the gang will use.
        priority: The priority of the gang's workflow.
    """

    reservation: Reservation
    tenant: Tenant
    usage: Amounts
    priority: int


# ------------------------------------------------------------------------------------------------------- Granting holds


def update_holds(state: State) -> None:
    """Give holds to the lanes that have starved longest, renew the outdated ones, and remove the others.

    To limit its cost, a call grants no new holds after `MAX_PLANS` plans or `MAX_LANES_EXAMINED` lanes. Existing holds
    are always checked.
    """
    queue = state.ready_queue
    holds: dict[Lane, Hold] = {}
    plans_count = 0
    for position, candidate in enumerate(_starving_gangs(state)):
        lane = candidate.lane
        previous: Hold | None = queue.holds.get(lane)
        if previous is None and (position >= MAX_LANES_EXAMINED or plans_count >= MAX_PLANS):
            continue
        live, task = _task_of(state, candidate)
        block = _awaited_quota(state, lane, live.tenant, previous)
        if any(_competes(state, older, lane.kind.shape.ask, block) for older in holds.values()):
            continue
        if previous is None and block is None and _waits_its_turn(state, candidate):
            continue
        if is_outranked(state, lane, live.row.priority):
            _restart_wait(state, lane)
            continue
        if unschedulable_reason(state, live.tenant, task):
            _postpone_hold(state, lane)
            continue
        if previous is not None and not _is_outdated(state, previous, block):
            holds[lane] = previous._replace(tenant=live.tenant, priority=live.row.priority)
            continue

        plans_count += 1
        with exclude_expiring_nodes(state, live, task, state.now_ms):
            planned: Hold | None = _plan_around_recoveries(state, candidate, previous, holds_nodes=block is None)
        if planned is None:
            _postpone_hold(state, lane)
        else:
            holds[lane] = planned
    if holds != queue.holds:
        _replace_holds(state, holds)


def _awaited_quota(state: State, lane: Lane, tenant: Tenant, hold: Hold | None) -> QuotaBlock | None:
    """Return the quota that blocks a lane's gang even at its smallest size, or None if the gang waits for nodes.

    `hold` is the gang's current hold, if any. Once that has nodes, the result is None, so that the gang keeps them.
    """
    shape = lane.kind.shape
    block = check_gang(state.tenancy, tenant, shape.ask, shape.sizes()[-1])
    if hold is not None and hold.reservation.places:
        return None
    return block


def _postpone_hold(state: State, lane: Lane) -> None:
    """Make a lane whose gang cannot fit count as starving again after `_RETRY_MS`, or `starvation_ms` if that is less.

    A node may be down. If the whole wait started over at every failure, a very large gang would never get a hold.
    """
    lane.stalled_at_ms = state.now_ms - max(0, state.policy.starvation_ms - _RETRY_MS)


def _replace_holds(state: State, holds: dict[Lane, Hold]) -> None:
    """Replace all holds, and make the scheduler reconsider the gangs that the old holds blocked."""
    queue = state.ready_queue
    for hold in queue.holds.values():
        state.tenancy.touch(hold.tenant.path)
    queue.holds = holds
    queue.mark_dirty()


def _starving_gangs(state: State) -> list[Candidate]:
    """Return the first gang of each starving lane, longest wait first.

    For a lane that is seen for the first time, also start counting the gangs that overtake it.
    """
    queue = state.ready_queue
    policy = state.policy
    # Holds need a starvation period, backfill with reservations, and fair-share order.
    if not (policy.starvation_ms and policy.backfill and policy.reservations_count and state.is_fair):
        return []
    cutoff_ms = state.now_ms - policy.starvation_ms
    starving: list[tuple[int, int, Candidate]] = []
    for lane in queue.lanes.values():
        if lane.stalled_at_count == NEVER:
            lane.stalled_at_count = queue.admitted_count
        # Skip a lane that has not waited long enough, or that too few gangs have overtaken.
        if lane.stalled_at_ms > cutoff_ms or queue.admitted_count - lane.stalled_at_count < policy.overtakes_count:
            continue
        if lane.kind.shape.owner is not None:
            continue  # It has a recovery hold.
        # A project that has recently used a hold must wait for its next one.
        if lane not in queue.holds and queue.rescued_at_ms.get(lane.project, NEVER) > cutoff_ms:
            continue
        candidate = head_of(state, lane)
        if candidate is not None:
            live, task = _task_of(state, candidate)
            queued_ms = live.waits_since_ms(task.name, candidate.entry[ENTRY_ITEM]) or 0
            since_ms = max(lane.stalled_at_ms, queued_ms)
            if since_ms <= cutoff_ms:
                # The position breaks ties, because candidates cannot be compared.
                starving.append((since_ms, len(starving), candidate))
    return [candidate for _, _, candidate in sorted(starving)]


def _task_of(state: State, candidate: Candidate) -> tuple[LiveWorkflow, Task]:
    live = state.workflows[candidate.entry[ENTRY_WORKFLOW]]
    name = live.dag.names[candidate.entry[ENTRY_TASK]]
    return live, live.spec_of(name, candidate.entry[ENTRY_ITEM])


def is_outranked(state: State, lane: Lane, priority: int) -> bool:
    """Return whether the lane's project has a pending gang whose priority takes precedence over a hold.

    That gang's priority must exceed `priority` by more than `aging_points_count`. Only the first gang of each lane is
    checked, and gangs that can never be scheduled do not count.
    """
    for branch in state.ready_queue.branches.get(lane.project, {}).values():
        if branch.lane is None:
            continue
        head = head_of(state, branch.lane)
        if head is not None:
            live, task = _task_of(state, head)
            is_higher = live.row.priority > priority + state.policy.aging_points_count
            if is_higher and not unschedulable_reason(state, live.tenant, task):
                return True
    return False


def _competes(state: State, older: Hold, ask: Resources, block: QuotaBlock | None) -> bool:
    """Return whether a gang with the request `ask` waits for something that the hold `older` has set aside.

    If the quota `block` stops the gang, check whether the hold uses that quota. If `block` is None, check the nodes.
    """
    if block is not None:
        return block.resource in older.usage and any(level.path == block.tenant for level in older.tenant.chain())
    return _could_use(state, older.reservation, ask)


def _could_use(state: State, reservation: Reservation, ask: Resources) -> bool:
    """Return whether any reserved node could host a replica of the request `ask`."""
    nodes = state.capacity.nodes
    for request, _ in parts_of(ask, 1):  # one request per gang role; the replica count does not matter
        for place in reservation.places:
            if place.node in nodes and could_host(nodes[place.node].node, request):
                return True
    return False


def _waits_its_turn(state: State, candidate: Candidate) -> bool:
    """Return whether an earlier workflow of the same project has reserved nodes that the gang could use.

    The gang is then not starving, because only a finite amount of work is earlier. A hold would let it jump the queue.
    """
    live, task = _task_of(state, candidate)
    for shape, reservation in state.reservations.items():
        owner = state.workflows.get(reservation.entry[ENTRY_WORKFLOW])
        is_earlier = owner is not None and owner.tenant is live.tenant and owner.row.id < live.row.id
        if is_earlier and shape is not candidate.lane.kind.shape and _could_use(state, reservation, ask_of(task)):
            return True
    return False


def _is_outdated(state: State, hold: Hold, block: QuotaBlock | None) -> bool:
    """Return whether a hold needs a new plan. `block` is the quota that still blocks its gang, if any.

    A hold is outdated if its quota is now free but it has no nodes yet, if one of its nodes is no longer usable, or if
    all the attempts that it was waiting for have ended.
    """
    reservation = hold.reservation
    capacity = state.capacity
    if block is None and not reservation.places:
        return True
    if any(place.node not in capacity.nodes or place.node in capacity.closed for place in reservation.places):
        return True
    return not any(map(state.is_live, reservation.counts_on))


def _plan_around_recoveries(
    state: State, candidate: Candidate, previous: Hold | None, *, holds_nodes: bool
) -> Hold | None:
    """Plan a hold that avoids the resources kept for recovering gangs. If that fails, plan with all resources.

    The arguments and the result are those of `_plan_hold`.
    """
    hold = None
    if state.recovering:
        with set_aside(state, active_holds(state)):
            hold = _plan_hold(state, candidate, previous, holds_nodes=holds_nodes)
    return hold or _plan_hold(state, candidate, previous, holds_nodes=holds_nodes)


def _plan_hold(state: State, candidate: Candidate, previous: Hold | None, *, holds_nodes: bool) -> Hold | None:
    """Plan the gang's earliest start, or return None if it would not fit even after all running attempts had ended.

    Simulate the end of running attempts, in their expected order, until the gang fits. `previous` is the hold that the
    result replaces, if any. If `holds_nodes` is False, the new hold sets aside only quota.
    """
    live, task = _task_of(state, candidate)
    shape = candidate.lane.kind.shape
    end_times = _end_times(state)
    avoided = listed_nodes(state, task, item_of(state, candidate), state.now_ms)
    with (
        set_aside(state, (), avoided),
        SimulatedEviction(state, shape, live.tenant, affinity_domains(state, live, task)) as simulation,
    ):
        places = simulation.fits()
        ended: list[AttemptId] = []
        if places is None:
            result = shortest_sufficient_prefix(iter(end_times), simulation.end, simulation.trial, simulation.fits)
            if result is None:
                return None
            ended, places = result
    held_places = places if holds_nodes else ()
    awaited = _awaited_attempts(state, live.tenant, held_places, ended)
    # Other work may backfill until `start_at_ms`. A renewed hold starts now, so it allows no more backfill.
    # Extending a hold from quota to nodes is not a renewal.
    is_renewal = previous is not None and bool(previous.reservation.places) == holds_nodes
    start_at_ms = state.now_ms
    if ended and not is_renewal:
        start_at_ms = end_times[ended[-1]]
    reservation = Reservation(
        entry=candidate.entry,
        ask=shape.ask,
        start_at_ms=start_at_ms,
        places=held_places,
        counts_on=awaited,
        # Backdate the reservation, as if the maximum number of gangs had already overtaken it.
        made_at_count=state.ready_queue.admitted_count - state.policy.overtakes_count,
    )
    usage = amounts_on(shape.ask, len(places), state.models_of(places, shape.ask))
    return Hold(reservation, live.tenant, usage, live.row.priority)


def _awaited_attempts(
    state: State, tenant: Tenant, held_places: tuple[Place, ...], ended: list[AttemptId]
) -> tuple[AttemptId, ...]:
    """Return the attempts that a hold waits for, because they use its nodes or share a limited quota with `tenant`.

    They are chosen from `ended`, whose end the hold's plan has simulated, and from the attempts that are stopping.
    """
    nodes = {place.node for place in held_places}  # membership tests only
    limiting = _limiting_tenants(tenant)
    awaited: list[AttemptId] = []
    for attempt in (*ended, *state.allocations.stopping):
        is_on_held_node = any(place.node in nodes for place in allocation_of(state, attempt)[0])
        owner = state.workflows[attempt.workflow].tenant
        if is_on_held_node or any(level in limiting for level in owner.chain()):
            awaited.append(attempt)
    return tuple(awaited)


def _end_times(state: State) -> dict[AttemptId, int]:
    """Return the expected end of each attempt that is not stopping, earliest first.

    Attempts without an estimate follow the others, youngest first, because an old attempt is more likely to be a
    service that never ends. Among them, gangs that have recovered from a failure come last: their current attempt may
    be young, but their work is older.
    """
    allocations = state.allocations
    end_times: dict[AttemptId, int] = {}
    # Each entry is (end time, sequence number, attempt). Attempts without GPUs are included.
    ends = sorted_end_times(state, state.now_ms, with_gpus=False)
    known = [end for end in ends if end[0] < FOREVER_MS]
    unknown = ends[len(known) :]
    unknown.reverse()
    unknown.sort(key=lambda end: _has_recovered(state, end[2]))
    for at_ms, _, attempt in (*known, *unknown):
        if attempt in allocations and attempt not in allocations.stopping:
            end_times.setdefault(attempt, at_ms)
    return end_times


def _has_recovered(state: State, attempt: AttemptId) -> bool:
    """Return whether an attempt is active and follows a failure for which its item got a recovery hold.

    Holds from before the item's last `ProgressMade` event or manual retry do not count.
    """
    if attempt.attempt <= 1:
        return False
    current = state.current(attempt)
    if current is None:
        return False
    _, _, item, _ = current
    return item.recoveries_count > 0


def _limiting_tenants(tenant: Tenant) -> list[Tenant]:
    """Return the tenant and those of its ancestors whose usage has an upper limit."""
    return [level for level in tenant.chain() if any(quota.bound is not None for quota in level.row.quotas.values())]


def _restart_wait(state: State, lane: Lane) -> None:
    """Measure the lane's starvation from now on. Do nothing in a dry run."""
    queue = state.ready_queue
    if not queue.journal.is_open:
        lane.stalled_at_ms = state.now_ms
        lane.stalled_at_count = queue.admitted_count


# ------------------------------------------------------------------------------------------------------ Enforcing holds


def binding_holds(state: State, lane: Lane, priority: int) -> list[Hold]:
    """Return the holds that a gang in `lane` with this `priority` must respect.

    A gang with its own hold respects only older holds, and a gang with a recovery hold respects none. Within a project,
    a gang also ignores a hold if its priority is more than `aging_points_count` higher.
    """
    has_recovery_hold = lane.kind.shape.owner is not None
    if has_recovery_hold:
        return []
    binding = []
    for held_lane, hold in state.ready_queue.holds.items():
        if held_lane is lane:  # The holds are ordered oldest first.
            break
        if held_lane.project != lane.project or priority <= hold.priority + state.policy.aging_points_count:
            binding.append(hold)
    return binding


def held_quota_block(
    state: State, holds: Iterable[Hold], tenant: Tenant, requested: Amounts, ends_at_ms: int
) -> QuotaBlock | None:
    """Return the quota that a request would take from a starving gang by running until `ends_at_ms`, or None.

    `tenant` asks for the amounts `requested`. Only holds that share a limited quota with that tenant matter.
    """
    limiting = _limiting_tenants(tenant)
    if not limiting:
        return None
    for hold in holds:
        if _ends_in_time(state, hold, ends_at_ms) or not any(level in limiting for level in hold.tenant.chain()):
            continue
        with state.tenancy.trial():
            _charge_as_if_started(state, hold)
            block = check_quota(tenant, requested)
        if block is not None:
            return block
    return None


def _charge_as_if_started(state: State, hold: Hold) -> None:
    """Change the quota usage as if a hold's gang had started. Call this inside `state.tenancy.trial()`."""
    for attempt in hold.reservation.counts_on:  # the attempts that must end before the gang starts
        current = state.current(attempt)
        if current is not None:
            live, _, _, running = current
            usage = amounts_on(state.resources_of(attempt, live), len(running.places), running.models)
            state.tenancy.discharge(live.tenant, usage)
    state.tenancy.charge(hold.tenant, hold.usage)


def _ends_in_time(state: State, hold: Hold, ends_at_ms: int) -> bool:
    """Return whether work that ends at `ends_at_ms` may use the held resources as backfill."""
    return ends_at_ms <= hold.reservation.start_at_ms and not forbids_backfill(state, hold.reservation)


def record_start(state: State, lane: Lane, attempt: AttemptId, places: tuple[Place, ...], binding: list[Hold]) -> None:
    """Record that a gang from `lane` is about to start, and release the holds that it uses or overrides.

    `binding` lists the holds that the gang had to respect. A recovering gang releases no holds: if it takes held nodes,
    their holds are planned again.
    """
    queue = state.ready_queue
    _restart_wait(state, lane)
    if not queue.holds:
        return
    is_recovering = lane.kind.shape.owner is not None
    if is_recovering:
        _outdate_conflicting_holds(state, places, lane.kind.shape.ask)
    elif lane in queue.holds:
        _use_own_hold(state, lane, attempt)
    else:
        _release_overridden_holds(state, lane, attempt, places, binding)


def _outdate_conflicting_holds(state: State, places: tuple[Place, ...], ask: Resources) -> None:
    """Make the next review plan each hold again whose nodes a gang with the request `ask` takes at `places`."""
    holds = state.ready_queue.holds
    for lane, hold in holds.items():
        if conflicts(state, [hold.reservation], places, ask):
            # A hold that waits for no attempts is outdated.
            holds[lane] = hold._replace(reservation=hold.reservation._replace(counts_on=()))


def _use_own_hold(state: State, lane: Lane, attempt: AttemptId) -> None:
    """Release a lane's hold because its gang starts as `attempt`.

    Except in a dry run, record the use. It makes the attempt harder to preempt, and delays the project's next hold.
    """
    queue = state.ready_queue
    if not queue.journal.is_open:
        queue.rescued[attempt] = None
        queue.rescued_at_ms[lane.project] = state.now_ms
    release_hold(state, lane)


def _release_overridden_holds(
    state: State, lane: Lane, attempt: AttemptId, places: tuple[Place, ...], binding: list[Hold]
) -> None:
    """Release each hold whose nodes or quota a gang from `lane` takes by starting at `places`.

    A hold stays if it is in `binding`, the holds that the gang has respected, or if the gang only backfills it.
    """
    ask = lane.kind.shape.ask
    tenant = state.workflows[attempt.workflow].tenant
    requested = amounts_on(ask, len(places), state.models_of(places, ask))
    ends_at_ms = state.now_ms + lane.kind.duration_ms if lane.kind.duration_ms else FOREVER_MS
    for held_lane, hold in list(state.ready_queue.holds.items()):
        if hold in binding or _ends_in_time(state, hold, ends_at_ms):
            continue
        takes_nodes = bool(conflicts(state, [hold.reservation], places, ask))
        if takes_nodes or held_quota_block(state, [hold], tenant, requested, ends_at_ms) is not None:
            release_hold(state, held_lane)


def release_hold(state: State, lane: Lane) -> None:
    """Remove a lane's hold, and make the scheduler reconsider the gangs that it held back."""
    state.tenancy.touch(state.ready_queue.holds.pop(lane).tenant.path)
    _restart_wait(state, lane)
    state.ready_queue.mark_dirty()
