"""Keep a gang that preempts by priority or fair share from delaying the reservation of a gang ahead of it.

For example, a gang of project `a` has reserved both nodes of a cluster for 11:00, when the tasks on them end. At 10:00,
project `b`, which is later in the queue, submits an urgent task that could preempt a task of `b` on one of the nodes:

    The urgent task takes 30 minutes.   It preempts, because it ends before 11:00.
    The urgent task takes a day.        It waits, unless it finds victims on a node that is not reserved.

The rule does not apply to quota reclaim, to a gang with a hold, or to a reservation without a start time. Nor does it
apply if a late reservation keeps several placements, and the victims vacate one that the urgent task does not use.

A *lane* is one project's queue of similar gangs. A reservation is *late*, or postponed, if the tasks on its nodes
overran their estimates. If it then moves to other nodes, its earlier placements stay reserved too (`also_kept`).
"""

from __future__ import annotations

from typing import NamedTuple

from ffd.core._queue.groups import ENTRY_WORKFLOW, Lane, Shape
from ffd.core._quota.admission import QuotaBlock
from ffd.core._scheduler.backfill import Reservation, conflicts, forbids_backfill
from ffd.core._scheduler.end_times import FOREVER_MS
from ffd.core._scheduler.fit.same_nodes import fits_on_same_nodes
from ffd.core._scheduler.precedence import choose_victims_around_holds
from ffd.core._scheduler.queue_order import Candidate, Urgency, head_of, path_of
from ffd.core._scheduler.release_search import allocation_of
from ffd.core._scheduler.victim_rules import LENT
from ffd.core._state.apply import State
from ffd.core.model import AttemptId, Place


class PreemptionPlan(NamedTuple):
    """The result of a search for victims. Both fields are None if there are no victims.

    Attributes:
        found: The gang's victims and placement.
        yields_to: The reservation that keeps the gang from preempting the victims that it found.
    """

    found: Reservation | None
    yields_to: Reservation | None


def plan_preemption(
    state: State, candidate: Candidate, domains: frozenset[str], block: QuotaBlock | None, now_ms: int
) -> PreemptionPlan:
    """Choose victims for a gang so that it delays no hold, and no reservation of a gang ahead of it.

    If the first choice would delay a reservation, search again without the reserved nodes. If that fails, the plan has
    no victims, and names the reservation to which the gang yields.

    A nonempty `domains` restricts the gang to those topology domains, such as racks. `block` is the quota that blocks
    the gang, or None if it lacks capacity.
    """
    live = state.workflows[candidate.entry[ENTRY_WORKFLOW]]
    found = choose_victims_around_holds(state, candidate, live, domains, block, now_ms)
    # Quota reclaim (`LENT`) may delay reservations.
    if found is None or LENT in found.rules:
        return PreemptionPlan(found, yields_to=None)
    ahead = _reservations_ahead(state, candidate, found)
    delayed = _delayed_reservations(state, ahead, candidate.lane, found.places, found.counts_on, found.start_at_ms)
    if not delayed:
        return PreemptionPlan(found, yields_to=None)
    with state.capacity.trial() as trial:
        reserved_nodes = dict.fromkeys(place.node for reservation in ahead for place in reservation.places)
        for node in reserved_nodes:
            if node in state.capacity.nodes:
                trial.close(node, "reserved")
        found = choose_victims_around_holds(state, candidate, live, domains, block, now_ms)
    if found is None:
        return PreemptionPlan(found=None, yields_to=delayed[0])
    return PreemptionPlan(found, yields_to=None)


def delays_gang_ahead(state: State, candidate: Candidate, places: tuple[Place, ...], now_ms: int) -> bool:
    """Return whether starting a gang now on the free resources `places` would delay a gang ahead of it."""
    ahead = _reservations_ahead(state, candidate)
    return bool(_delayed_reservations(state, ahead, candidate.lane, places, ended=(), start_at_ms=now_ms))


def _reservations_ahead(state: State, candidate: Candidate, preemption: Reservation | None = None) -> list[Reservation]:
    """List the placements that are reserved, with a start time, for gangs ahead of `candidate` in the queue.

    Leave out the reservations of gangs that are themselves preempting. If `candidate` plans a `preemption`, also leave
    out the gangs for which that makes room. The list is empty if `candidate` has a hold or is recovering from a
    failure, because it then yields to no reservation.
    """
    is_recovering = candidate.lane.kind.shape.owner is not None
    if candidate.lane in state.ready_queue.holds or is_recovering:
        return []
    own_position = _queue_position(state, candidate)
    ahead: list[Reservation] = []
    for shape, reservation in state.reservations.items():
        if reservation.victims or reservation.start_at_ms >= FOREVER_MS:
            continue
        waiting = _gangs_first_in_line(state, shape, reservation, excluded=candidate.lane)
        is_ahead = any(_queue_position(state, gang) < own_position for gang in waiting)
        if not is_ahead:
            continue
        if preemption is None or not _makes_room_for(state, preemption, reservation):
            ahead.extend(reservation.alternatives)
    return ahead


def _makes_room_for(state: State, preemption: Reservation, reservation: Reservation) -> bool:
    """Return whether a preemption also makes room for a gang whose reservation was postponed.

    Such a reservation keeps several placements. One of them must be free once the victims have ended, and must share no
    node with the preempting gang.
    """
    if not reservation.also_kept:
        return False
    taken = {place.node for place in preemption.places}  # membership tests only
    with state.capacity.trial() as trial:
        for victim in preemption.victims:
            trial.release(*allocation_of(state, victim))
        for alternative in reservation.alternatives:
            is_apart = taken.isdisjoint(place.node for place in alternative.places)
            if is_apart and fits_on_same_nodes(state.capacity, alternative.places, reservation.ask):
                return True
    return False


def _gangs_first_in_line(state: State, shape: Shape, reservation: Reservation, excluded: Lane) -> list[Candidate]:
    """List the gangs that are first in line for a reservation, in the project for which it was made.

    Each of the project's lanes with the resource request `shape` supplies its first gang, except the lane `excluded`.
    The list is empty if the reservation's workflow is no longer active.
    """
    live = state.workflows.get(reservation.entry[ENTRY_WORKFLOW])
    if live is None:
        return []
    project = live.tenant.path if state.is_fair else ""  # Without fair share, all lanes belong to the root tenant.
    branches = state.ready_queue.branches.get(project, {}).values()
    lanes = [branch.lane for branch in branches if branch.kind.shape is shape and branch.lane is not excluded]
    heads = [head_of(state, lane) for lane in lanes if lane is not None]
    return [head for head in heads if head is not None]


def _queue_position(state: State, candidate: Candidate) -> Urgency:
    """Return a gang's sort key in the whole queue. The gang with the smaller key goes first.

    Unlike `candidate.urgency`, the key always includes the order of the tenants.
    """
    _, rank, entry, _ = candidate.urgency
    return path_of(state, candidate.lane.branch), rank, entry


def _delayed_reservations(
    state: State,
    ahead: list[Reservation],
    lane: Lane,
    places: tuple[Place, ...],
    ended: tuple[AttemptId, ...],
    start_at_ms: int,
) -> list[Reservation]:
    """Return the reservations in `ahead` that a gang from `lane` would delay by starting at `places`.

    The gang would start at `start_at_ms`, after the attempts in `ended` have released their resources.
    """
    ends_at_ms = start_at_ms + lane.kind.duration_ms if lane.kind.duration_ms else FOREVER_MS
    at_risk: list[Reservation] = []
    for reservation in ahead:
        if ends_at_ms > reservation.start_at_ms or forbids_backfill(state, reservation):
            ended_before_start = (*reservation.counts_on, *ended)
            # `ahead` already lists the `also_kept` placements separately.
            at_risk.append(reservation._replace(counts_on=ended_before_start, also_kept=()))
    return conflicts(state, at_risk, places, lane.kind.shape.ask)
