"""Reservations and backfill: let gangs overtake a blocked gang only if they do not delay it.

This is EASY backfilling (Lifka 1995; Mu'alem and Feitelson, IEEE TPDS 2001), extended to several reservations. The
first gang that does not fit reserves a set of nodes for the earliest time at which enough running tasks will have
ended.

For example, at 10:00 a gang needs 6 GPUs on each of two 8-GPU nodes. n1 is idle and n2 is full until 11:00, so the gang
reserves both nodes for 11:00. Each of these later requests would fit on n1:

    8 GPUs for 30 minutes   may start, because it ends before 11:00
    2 GPUs for 5 hours      may start, because it leaves 6 GPUs for the gang
    4 GPUs for 5 hours      is held back, because it would delay the gang

Durations come from `_workflow.duration_estimates`, and tasks without an estimate are assumed to end last. A reservation
that depends on such a task has no start time. It takes effect only after `overtakes_count` other gangs have been
admitted. From then on its nodes drain, which prevents starvation (invariant L8).

A reservation with `victims` is a preemption reservation. It protects both the capacity and the quota that the victims
release, and it allows no backfill into them.

Reservations are not stored. The scheduler recomputes them after a restart.

Terms: an *ordinary* reservation has no victims. A reservation is *enforced* once it has taken effect, so that other
gangs must not delay it. Changes made inside a `trial()` block are simulated, and are undone when the block ends.
A *shape* is a gang's resource request, and a *lane* is one project's queue of similar gangs of one shape.
A reservation's `counts_on` lists the attempts that must end before its gang can start.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from ffd.core._queue.groups import ENTRY_WORKFLOW, Entry, Lane, Shape
from ffd.core._quota.admission import QuotaBlock, check_quota
from ffd.core._quota.tenant_tree import Tenant
from ffd.core._resources import Amounts, amounts_on
from ffd.core._role_request import on_nodes
from ffd.core._scheduler.end_times import FOREVER_MS, sorted_end_times
from ffd.core._scheduler.fit.placement import find_places
from ffd.core._scheduler.fit.same_nodes import fits_on_same_nodes, places_on_same_nodes
from ffd.core._scheduler.release_search import ReleaseCandidates, allocation_of, shortest_sufficient_prefix
from ffd.core._state.apply import State
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.model import AttemptId, Place
from ffd.core.spec import Resources, Task


class Reservation(NamedTuple):
    """The nodes and start time planned for a pending gang.

    Attributes:
        entry: The gang's entry in the ready queue.
        ask: The gang's request, as in `Shape.ask`.
        start_at_ms: The expected start time, or `FOREVER_MS` if it is unknown.
        places: The planned placement of each replica.
        counts_on: The attempts that must end before the gang can start. Unless the reservation comes from a preemption,
            they all run on the reserved nodes.
        made_at_count: How many gangs the scheduler had admitted when the reservation was created.
        victims: The attempts in `counts_on` that are being preempted for this gang.
        lane: The per-project queue in which the gang waits. Set only for a preemption reservation.
        late_nodes: The nodes on which tasks overran their estimates and postponed the start.
        also_kept: The earlier placements of a postponed reservation, as (places, counts_on). They stay reserved too.
        rules: The rule under which each of the `victims` is preempted (see `victim_rules`).
        key: The key in `State.reservations`, if it may differ from the lane's shape (see `parallel_preemption`).
    """

    entry: Entry
    ask: Resources
    start_at_ms: int
    places: tuple[Place, ...]
    counts_on: tuple[AttemptId, ...]
    made_at_count: int
    victims: tuple[AttemptId, ...] = ()
    lane: Lane | None = None
    late_nodes: tuple[str, ...] = ()
    also_kept: tuple[tuple[tuple[Place, ...], tuple[AttemptId, ...]], ...] = ()
    rules: tuple[int, ...] = ()
    key: Shape | None = None

    @property
    def alternatives(self) -> Iterator[Reservation]:
        """Every placement that is reserved for the gang, each as a separate `Reservation`.

        The current placement comes first. A postponed reservation also keeps the placements that it had before.
        """
        yield self
        for places, counts_on in self.also_kept:
            yield self._replace(places=places, counts_on=counts_on)


def reserve(
    state: State, entry: Entry, shape: Shape, domains: frozenset[str], models: tuple[str, ...] | None, now_ms: int
) -> Reservation | None:
    """Compute the earliest reservation for a gang that does not fit now.

    The search simulates the end of running attempts, in their expected order, until the gang fits. Return None if the
    gang would not fit even after all of them have ended. `domains` and `models` restrict the nodes as in `find_places`.

    `entry` identifies the gang in the ready queue.
    """
    candidates = ReleaseCandidates(state, shape.ask)
    size = shape.sizes()[-1]  # the fewest replicas that the gang accepts
    ends = sorted_end_times(state, now_ms, with_gpus=candidates.is_gpu_only)
    # End times of the attempts visited so far. If an attempt is listed twice, its first entry applies.
    end_times: dict[AttemptId, int] = {}

    def by_end_time() -> Iterator[AttemptId]:
        for end_ms, _, attempt in ends:
            if attempt in state.allocations and candidates.includes(attempt) and attempt not in end_times:
                end_times[attempt] = end_ms
                yield attempt

    result = shortest_sufficient_prefix(
        by_end_time(),
        lambda attempt: state.capacity.release(*allocation_of(state, attempt)),
        state.capacity.trial,
        lambda: find_places(state.capacity, shape.ask, shape.gang, size, domains, models),
    )
    if result is None:
        return None
    ended, places = result
    return Reservation(
        entry=entry,
        ask=shape.ask,
        start_at_ms=end_times[ended[-1]],
        places=places,
        counts_on=_attempts_on_nodes(state, ended, places),
        made_at_count=state.ready_queue.admitted_count,
    )


def _attempts_on_nodes(state: State, attempts: Sequence[AttemptId], places: tuple[Place, ...]) -> tuple[AttemptId, ...]:
    """Return the `attempts` that have a replica on one of the nodes of `places`."""
    reserved_nodes = {place.node for place in places}  # membership tests only
    found: list[AttemptId] = []
    for attempt in attempts:
        freed_places, _ = allocation_of(state, attempt)
        if any(place.node in reserved_nodes for place in freed_places):
            found.append(attempt)
    return tuple(found)


def wants_reservation(state: State, shape: Shape) -> bool:
    """Return whether gangs with this resource request would benefit from a reservation.

    A reservation helps only if gangs with a different request are pending, because only those could overtake. It is
    pointless for a request that is known not to fit even on the empty cluster.
    """
    is_infeasible = shape.infeasible_at == state.capacity.inventory_version
    return not is_infeasible and len(state.ready_queue.shapes) > 1


def is_enforced(state: State, reservation: Reservation) -> bool:
    """Return whether other gangs must avoid delaying this reservation.

    A reservation with a known start time is always enforced. Without a start time, it is enforced only after
    `overtakes_count` other gangs have started ahead of it.
    """
    return reservation.start_at_ms < FOREVER_MS or is_overtaken(state, reservation)


def is_overtaken(state: State, reservation: Reservation) -> bool:
    """Return whether at least `overtakes_count` gangs have been admitted since the reservation was created."""
    return state.ready_queue.admitted_count - reservation.made_at_count >= state.policy.overtakes_count


def forbids_backfill(state: State, reservation: Reservation) -> bool:
    """Return whether even a short gang must stay off the reserved capacity.

    Normally, a gang may use (backfill) the capacity if it will end before the reservation starts. This is forbidden in
    three cases:

    * The capacity was freed by preemption.
    * The reservation's start time is unknown.
    * The reservation was postponed, and at least `overtakes_count` other gangs have started since it was created.
    """
    if reservation.victims or reservation.start_at_ms == FOREVER_MS:
        return True
    return bool(reservation.late_nodes) and is_overtaken(state, reservation)


def backfill_deadline_ms(state: State, reservations: list[Reservation]) -> int:
    """Return the time by which a gang must end to delay none of the reservations, or -1 if one forbids backfill."""
    if any(forbids_backfill(state, reservation) for reservation in reservations):
        return -1
    return min(reservation.start_at_ms for reservation in reservations)


def can_estimate_start(state: State, reservation: Reservation) -> bool:
    """Return whether a reservation that has no start time could now be given one.

    This is the case once every attempt that the reservation waits for has been told to stop, because a stopping
    attempt ends within its grace period.
    """
    if reservation.start_at_ms != FOREVER_MS:
        return False
    remaining = [current for current in map(state.current, reservation.counts_on) if current is not None]
    return bool(remaining) and all(item.state == "stopping" for _, _, item, _ in remaining)


def is_usable_by(reservation: Reservation, lane: Lane) -> bool:
    """Return whether the pending gangs in `lane` belong to a project that may use the reservation.

    Capacity freed by preemption is available only to the project that preempted. The caller must check that the gangs
    have the resource request for which the reservation was made.
    """
    return reservation.lane is None or reservation.lane.project == lane.project


def fulfil(state: State, lane: Lane, places: tuple[Place, ...]) -> None:
    """Remove a reservation that is no longer needed because a gang from the queue `lane` starts at `places`.

    Do nothing if the gang's resource request has no reservation, or if the gang does not use it up (see `is_used_up`).
    """
    reservation = state.reservations.get(lane.kind.shape)
    if reservation is not None and is_used_up(state, reservation, lane, places):
        del state.reservations[lane.kind.shape]


def register_preemption(state: State, found: Reservation) -> None:
    """Register the reservation of a gang whose preemption victims are about to be stopped."""
    assert found.lane is not None
    state.reservations[found.key or found.lane.kind.shape] = found
    state.ready_queue.stamp += 1


def is_used_up(state: State, reservation: Reservation, lane: Lane, places: tuple[Place, ...]) -> bool:
    """Return whether a reservation has served its purpose once a gang from the queue `lane` starts at `places`.

    The gang must have the resource request for which the reservation was made. Any such gang uses up an ordinary
    reservation.

    A reservation created by preemption is used up only by a gang of the same project that takes the reserved capacity
    or quota. If the gang starts without them, the reservation passes to the next gang in the queue, so that the victims
    were not stopped for nothing (invariant L7).
    """
    if not is_usable_by(reservation, lane):
        return False
    if not reservation.victims:
        return True
    requested = amounts_on(reservation.ask, len(places), state.models_of(places, reservation.ask))
    others = [other for other in state.reservations.values() if other.victims and other is not reservation]
    preemptions = [*others, reservation]  # Check this reservation last, because the others are already satisfied.
    if reserved_quota_block(state, preemptions, state.tenancy.tenant(lane.project), requested) is not None:
        return True
    return reservation in conflicts(state, preemptions, places, reservation.ask)


def conflicts(
    state: State, reservations: Sequence[Reservation], places: tuple[Place, ...], ask: Resources
) -> list[Reservation]:
    """Return the reservations that a new gang at `places` would delay if it ran past their start times.

    Reservations created by preemption are guarantees, so they must also all fit at the same time. Other reservations
    are only forecasts and may overlap each other.
    """
    nodes = {place.node for place in places}  # membership tests only
    overlapping: list[Reservation] = []
    for reservation in _enforced_placements(state, reservations):
        if any(place.node in nodes for place in reservation.places):
            overlapping.append(reservation)
    conflicting: list[Reservation] = []
    for group in _alone_and_together(overlapping):
        conflicting.extend(_displaced(state, group, places, ask, nodes))
    return conflicting


def _displaced(
    state: State, group: Sequence[Reservation], places: tuple[Place, ...], ask: Resources, nodes: set[str]
) -> list[Reservation]:
    """Return the reservations in `group` that no longer fit if a new gang with the request `ask` runs at `places`.

    Simulate the moment when the attempts that the group waits for have ended. `nodes` names the nodes of `places`.
    """
    displaced: list[Reservation] = []
    with state.capacity.trial() as trial:
        for attempt in _awaited_attempts(group):
            if state.is_live(attempt):
                trial.release(*allocation_of(state, attempt))
        trial.allocate(places, ask)
        for reservation in group:
            places_on_shared_nodes, request = on_nodes(reservation.ask, reservation.places, nodes)
            if not fits_on_same_nodes(state.capacity, places_on_shared_nodes, request):
                displaced.append(reservation)
            elif reservation is not group[-1]:  # The rest of the group must fit beside this gang.
                trial.allocate(places_on_same_nodes(state.capacity, places_on_shared_nodes, request) or (), request)
    return displaced


def _enforced_placements(state: State, reservations: Sequence[Reservation]) -> list[Reservation]:
    """List every placement of the enforced reservations, each as a separate `Reservation`."""
    placements: list[Reservation] = []
    for reservation in reservations:
        if is_enforced(state, reservation):
            placements.extend(reservation.alternatives)
    return placements


def _awaited_attempts(reservations: Sequence[Reservation]) -> dict[AttemptId, None]:
    """Return the attempts that must end before the reserved gangs can start, as an ordered set."""
    attempts: dict[AttemptId, None] = {}
    for reservation in reservations:
        for attempt in reservation.counts_on:
            attempts[attempt] = None
    return attempts


def _alone_and_together(reservations: Sequence[Reservation]) -> Iterator[Sequence[Reservation]]:
    """Yield the groups of reservations against which a new gang must be checked for conflicts.

    First yield each reservation alone. Its gang may start while the victims of other preemptions still hold their
    resources, so it must fit without those resources.

    Then, if several reservations were created by preemption, yield them as one group. Their gangs must also fit
    together.
    """
    for reservation in reservations:
        yield (reservation,)
    preemptions = [reservation for reservation in reservations if reservation.victims]
    if len(preemptions) > 1:
        yield preemptions


def reserved_quota_block(
    state: State, reservations: Sequence[Reservation], tenant: Tenant, asked: Amounts
) -> QuotaBlock | None:
    """Return the quota that would block a request if the gangs that are preempting others had already started, or None.

    This keeps other requests from taking the quota that a preemption frees. Reservations on lost nodes are ignored,
    because their gangs will be placed elsewhere.
    """
    if not tenant.has_quota:
        return None
    nodes = state.capacity.nodes
    preemptions = [
        reservation
        for reservation in reservations
        if reservation.victims and all(place.node in nodes for place in reservation.places)
    ]
    for group in _alone_and_together(preemptions):
        with state.tenancy.trial():
            for attempt in _awaited_attempts(group):
                current = state.current(attempt)
                if current is not None:
                    live, _, _, running = current
                    amounts = amounts_on(state.resources_of(attempt, live), len(running.places), running.models)
                    state.tenancy.discharge(live.tenant, amounts)
            for reservation in group:
                state.tenancy.charge(*reserved_usage(state, reservation))
            block = check_quota(tenant, asked)
        if block is not None:
            return block
    return None


def fits_beside_preemptions(
    state: State, reservations: Sequence[Reservation], tenant: Tenant, places: tuple[Place, ...], ask: Resources
) -> bool:
    """Return whether a gang of `tenant`, with the request `ask`, may start at `places`.

    It must be within quota, and leave the capacity and quota that the preemptions among `reservations` need.
    """
    preemptions = [reservation for reservation in reservations if reservation.victims]
    if conflicts(state, preemptions, places, ask):
        return False
    requested = amounts_on(ask, len(places), state.models_of(places, ask))
    if check_quota(tenant, requested) is not None:
        return False
    return reserved_quota_block(state, preemptions, tenant, requested) is None


def reserved_usage(state: State, found: Reservation) -> tuple[Tenant, Amounts]:
    """Return the tenant of a preemption reservation and the resources that its gang will use."""
    assert found.lane is not None
    models = state.models_of(found.places, found.ask)
    usage = amounts_on(found.ask, len(found.places), models)
    if not state.is_fair:  # Fair share is off, so all projects share the lane. Ask the workflow instead.
        live = state.workflows.get(found.entry[ENTRY_WORKFLOW])
        if live is not None:
            return live.tenant, usage
    return state.tenancy.tenant(found.lane.project), usage


def reserved_places(state: State, found: Reservation) -> tuple[Place, ...] | None:
    """Return a placement on the reserved nodes that fits now, or None.

    The reserved GPUs are preferred, but other GPUs on the same nodes are accepted.
    """
    if not state.capacity.placement_error(found.places, found.ask):
        return found.places
    return places_on_same_nodes(state.capacity, found.places, found.ask)


def find_unreserved_places(
    state: State,
    reservations: Sequence[Reservation],
    shape: Shape,
    size: int,
    domains: frozenset[str],
    models: tuple[str, ...] | None,
) -> tuple[Place, ...] | None:
    """Find a placement that avoids the nodes of all enforced reservations, or return None.

    `size` is the number of replicas. `domains` (such as racks) and GPU `models` restrict the nodes as in `find_places`.
    """
    with state.capacity.trial() as trial:
        enforced = _enforced_placements(state, reservations)
        reserved_nodes = dict.fromkeys(place.node for reservation in enforced for place in reservation.places)
        for node in reserved_nodes:
            trial.close(node, "reserved")
        return find_places(state.capacity, shape.ask, shape.gang, size, domains, models)


def affinity_domains(state: State, live: LiveWorkflow, task: Task) -> frozenset[str]:
    """Return where `task` may run if it must be near other tasks (`with`), e.g. the racks that those tasks occupy.

    An empty set means no restriction, because the task has no `with` or none of those tasks is running. Use the set
    only for membership tests, because its order is not deterministic.
    """
    if not task.gang.topology_with:
        return ANY_DOMAIN
    places: list[Place] = []
    for name in task.gang.topology_with:
        for item in live.tasks[name].items:
            if item.live is not None:
                places.extend(item.live.places)
    return frozenset(
        state.capacity.domain(place.node, task.gang.topology) for place in places if place.node in state.capacity.nodes
    )


ANY_DOMAIN: frozenset[str] = frozenset()
