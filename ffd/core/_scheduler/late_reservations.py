"""Remove outdated reservations, and postpone a reservation when tasks on its nodes run longer than expected.

Durations are estimated from earlier tasks with the same name, and a task can take ten times its estimate. An overdue
reservation keeps its nodes and adds spare ones. For example, a gang needs four of eight busy nodes:

    10:00  The tasks on n1 to n4 should end by 11:30, so the gang reserves these nodes. Other tasks may backfill
           there if they are also expected to end by 11:30.
    11:30  n2 and n4 are still busy. The gang keeps its nodes and adds n5 and n6, which should be free by 11:55.
           More than `overtakes_count` gangs have started since 10:00, so backfill stops and n1 to n6 drain.
    11:55  The reservation is postponed again if necessary. The gang starts on the first four free nodes.

Replacing the reservation instead could starve the gang (invariant L8). The scheduler would keep switching to nodes that
appear to finish sooner, while other tasks refill the nodes that had drained.
"""

from __future__ import annotations

from collections.abc import Container

from ffd.core._queue.groups import (
    ENTRY_TASK,
    ENTRY_WORKFLOW,
    Shape,
)
from ffd.core._quota.admission import allowed_models
from ffd.core._role_request import by_node
from ffd.core._scheduler.backfill import Reservation, affinity_domains, can_estimate_start, reserve
from ffd.core._scheduler.end_times import sorted_end_times
from ffd.core._scheduler.fit.same_nodes import fits_on_same_nodes
from ffd.core._scheduler.queue_order import head_of
from ffd.core._scheduler.release_search import ReleaseCandidates, allocation_of
from ffd.core._state.apply import State
from ffd.core.model import AttemptId

# Each kept placement slows down the conflict checks on its nodes. The limit is safe because the kept nodes eventually
# drain.
MAX_KEPT_PLACEMENTS = 16


def expire_reservations(state: State, now_ms: int) -> dict[Shape, Reservation]:
    """Remove or postpone outdated reservations.

    Any reservation is outdated if no gang needs it anymore. One that was not created by preemption is also outdated
    in these cases, and the cycle replaces it if necessary:

    * One of its nodes is unavailable.
    * Its start time has passed.
    * It has no start time, but one can now be estimated.

    A reservation created by preemption is removed once its victims have ended. Return these reservations if their
    gangs are still pending, so that the cycle can start those gangs first.
    """
    capacity = state.capacity
    completed = {}
    for shape, reservation in list(state.reservations.items()):
        has_lost_node = any(
            place.node not in capacity.nodes or place.node in capacity.closed for place in reservation.places
        )
        is_expired = has_lost_node or reservation.start_at_ms <= now_ms or can_estimate_start(state, reservation)
        is_wanted = bool(shape.kinds_count)  # whether the queue still has gangs with this request
        if reservation.victims:
            is_expired = not any(map(state.is_live, reservation.counts_on))
            is_wanted = has_pending_gang(state, reservation)
            if is_expired and is_wanted:
                completed[shape] = reservation
        postponed = None
        if is_expired and is_wanted and not has_lost_node and not reservation.victims:
            postponed = postpone(state, shape, reservation, now_ms)
        if postponed is not None:
            state.reservations[shape] = postponed
            state.ready_queue.stamp += 1  # Makes the scheduler reconsider the gangs that were held back.
        elif is_expired or not is_wanted:
            if reservation.victims:
                state.tenancy.touch(reservation.lane.project)  # Other tenants can now use the reserved quota.
                state.allocations.gpu_version += 1  # Failed victim searches may succeed with the freed capacity.
            del state.reservations[shape]
            state.ready_queue.stamp += 1  # Makes the scheduler reconsider the gangs that were held back.
    return completed


def has_pending_gang(state: State, reservation: Reservation) -> bool:
    """Return whether any gang is still waiting to use the resources that a preemption has reserved.

    Any gang from the same queue (lane) as the gang that preempted counts. Return False for a reservation that was not
    created by preemption.
    """
    return reservation.lane is not None and head_of(state, reservation.lane) is not None


def postpone(state: State, shape: Shape, found: Reservation, now_ms: int) -> Reservation | None:
    """Postpone a reservation whose start time has passed, and return the updated reservation.

    If possible, additional nodes are reserved, so that the gang can start on whichever nodes become free first.

    Return None if the reservation should be dropped, because the gang fits now or an earlier gang took its capacity.

    `found` is the overdue reservation, and `shape` is its gang's request. The result keeps `made_at_count`, so the
    gangs that have already overtaken the reservation still count toward `overtakes_count`.
    """
    nodes = by_node(found.ask, found.places)
    busy_nodes = [node for node, (places, ask) in nodes.items() if not fits_on_same_nodes(state.capacity, places, ask)]
    if not busy_nodes:
        return None
    delayed = _delay_on_same_nodes(state, found, nodes, now_ms)
    if delayed is None and not any(map(state.is_live, found.counts_on)):
        return None  # The attempts that it waited for have ended, so another gang has taken the nodes.
    also_kept = found.also_kept  # earlier placements that stay reserved, each with the attempts that it waits for
    late_nodes = found.late_nodes
    if delayed is not None:
        also_kept = ((found.places, found.counts_on), *also_kept)
        late_nodes = tuple(dict.fromkeys((*late_nodes, *busy_nodes)))
    if len(also_kept) <= MAX_KEPT_PLACEMENTS:
        alternative = _reserve_elsewhere(state, shape, found, late_nodes, now_ms)
        if alternative is not None:
            return alternative._replace(made_at_count=found.made_at_count, late_nodes=late_nodes, also_kept=also_kept)
    if delayed is None:
        return None
    return delayed._replace(late_nodes=late_nodes)


def _delay_on_same_nodes(
    state: State, reservation: Reservation, nodes: Container[str], now_ms: int
) -> Reservation | None:
    """Return the reservation with a later start time on the same nodes, because a task there is running late.

    `nodes` holds the reserved nodes. Return None if none of the tasks that must end first is overdue, or if the gang
    would not fit even after they have ended.
    """
    candidates = ReleaseCandidates(state, reservation.ask)
    is_late = False
    ended: dict[AttemptId, None] = {}
    with state.capacity.trial() as trial:
        for at_ms, _, attempt in sorted_end_times(state, now_ms, with_gpus=candidates.is_gpu_only):
            if attempt not in state.allocations or attempt in ended or not candidates.includes(attempt):
                continue
            places, request = allocation_of(state, attempt)
            if not any(place.node in nodes for place in places):
                continue
            is_late = is_late or _is_overdue(state, attempt, now_ms)
            ended[attempt] = None
            trial.release(places, request)
            if fits_on_same_nodes(state.capacity, reservation.places, reservation.ask):
                if not is_late:
                    return None
                return reservation._replace(start_at_ms=at_ms, counts_on=tuple(ended))
    return None


def _reserve_elsewhere(
    state: State, shape: Shape, reservation: Reservation, late_nodes: tuple[str, ...], now_ms: int
) -> Reservation | None:
    """Compute the gang's earliest reservation that avoids the nodes where tasks ran late, or return None."""
    live = state.workflows.get(reservation.entry[ENTRY_WORKFLOW])
    if live is None:
        return None
    name = live.dag.names[reservation.entry[ENTRY_TASK]]
    domains = affinity_domains(state, live, live.dag.tasks[name])
    models = allowed_models(state.tenancy, live.tenant, shape.ask, shape.sizes()[-1])
    with state.capacity.trial() as trial:
        for node in late_nodes:
            if node in state.capacity.nodes:
                trial.close(node, "late")
        return reserve(state, reservation.entry, shape, domains, models, now_ms)


def _is_overdue(state: State, attempt: AttemptId, now_ms: int) -> bool:
    """Return whether an attempt has run longer than its estimated duration."""
    live = state.workflows[attempt.workflow]
    running = live.tasks[attempt.task].items[attempt.item].live
    expected_ms = state.duration_estimates.duration_ms(live.series, live.dag.tasks[attempt.task])
    if running is None or expected_ms <= 0:
        return False
    has_started = running.running_at_ms > 0
    return has_started and running.running_at_ms + expected_ms <= now_ms
