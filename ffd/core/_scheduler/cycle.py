"""The scheduling cycle, which decides one gang at a time whether to start (admit) it or preempt others for it.

The cycle first tries the gangs whose preemption victims have ended, then those that are recovering from a failure
(`recovery_holds`), and then the starving gangs (`starvation`). After that, it repeats these steps on the pending gangs
in the ready queue (see `_queue.groups`):

1. Take the next gang in fair-share order (`queue_order`). A request that did not fit is not tried again until capacity
   is released.
2. Check quotas (`_quota.admission`). If a quota blocks the gang, also skip the similar gangs that it blocks.
3. Find a placement (`placement`) that does not delay the reservation of an earlier gang (`backfill`).
4. If the gang cannot start, preempt for it if it is entitled to the resources (`preemption`). Otherwise, if it lacks
   only capacity, reserve nodes for it, if it can get a reservation slot (`reservation_slots`).

For example, a cluster has four nodes, one of which is busy for another hour. Four gangs are pending, in this order:

    gang   request                 result
    A      1 node for 20 minutes   A is admitted.
    B      4 nodes                 B does not fit, so it reserves all nodes starting in one hour.
    C      1 node for 3 hours      C fits, but it is held back because it would delay B.
    D      1 node for 30 minutes   D is admitted, because it ends before B starts.

The cycle ends when no candidate is left or its work budget runs out. In the second case, the caller schedules another
cycle.

`core._step` verifies and applies each proposal before it asks for the next one, and every proposal must pass `verify`.
The cycle itself changes only reservations and cached scheduling results. It never changes stored rows.

Terms: a *candidate* is a pending gang with its lane. A *proposal* is a decision to start a gang or to preempt for it.
Resources that are *set aside* temporarily count as used. `shape.sizes()` lists the replica counts that a gang accepts,
largest first, so `sizes()[-1]` is its minimum. `shape.owner` is set only for a gang with a recovery hold. If
`blocked_at` equals `capacity.version`, the request is known not to fit. A `name` argument is the gang's task name.

A *shape* is a resource request, and a *lane* is one project's queue of similar gangs of one shape. A `block` is a quota
that keeps a gang from starting. `_ahead` knows the reservations and holds that a gang must respect. `_work_left` is the
remaining work budget. Raising `ready_queue.stamp` makes later cycles reconsider the gangs that were held back.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Final

from ffd.core._queue.groups import ENTRY_ATTEMPT, ENTRY_ITEM, ENTRY_TASK, ENTRY_WORKFLOW, Kind, Lane, QueueKey, Shape
from ffd.core._quota.admission import QuotaBlock, allowed_models, check_gang, other_models
from ffd.core._resources import MODEL_PREFIX
from ffd.core._role_request import RoleRequest
from ffd.core._scheduler.backfill import (
    Reservation,
    affinity_domains,
    backfill_deadline_ms,
    conflicts,
    find_unreserved_places,
    fits_beside_preemptions,
    is_usable_by,
    is_used_up,
    reserved_places,
    wants_reservation,
)
from ffd.core._scheduler.end_times import FOREVER_MS
from ffd.core._scheduler.fit.placement import find_places
from ffd.core._scheduler.late_reservations import expire_reservations, has_pending_gang, trusted_forecast
from ffd.core._scheduler.node_expiry import exclude_expiring_nodes, reserve_before_expiry
from ffd.core._scheduler.parallel_preemption import next_preemptor, preemptor_of, with_storage_key
from ffd.core._scheduler.precedence import Obligations, is_any_reserved_to_borrow
from ffd.core._scheduler.preemption import defer_preemption_until_ms, patience_deadline_ms, safe_size
from ffd.core._scheduler.preemption_budget import VictimSearchBudget
from ffd.core._scheduler.preemption_order import delays_gang_ahead, plan_preemption
from ffd.core._scheduler.proposal import Proposal
from ffd.core._scheduler.queue_order import Candidate, Heads, close, head_of, item_of
from ffd.core._scheduler.recovery_holds import (
    RecoveryHold,
    active_holds,
    holds_against,
    own_hold,
    quota_set_aside,
    set_aside,
)
from ffd.core._scheduler.recovery_overrides import holds_ended_by, overriding_gangs, victims_beside
from ffd.core._scheduler.reservation_slots import competing_reservations, has_free_slot
from ffd.core._scheduler.retry_placement import exclude_suspect, move_retry
from ffd.core._scheduler.review import review_at_expiry
from ffd.core._scheduler.starvation import is_outranked, record_start, release_hold
from ffd.core._scheduler.victim_rules import best_claims
from ffd.core._state.apply import State
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.model import AttemptId, Place

ADMISSION_UNITS: Final = 8  # work units charged per proposal, in addition to the placement search
NODES_PER_UNIT: Final = 256  # A placement search costs one work unit per this many nodes.
ANYWHERE: Final = nullcontext()  # used instead of the expiry filter when no node expires
_ROLE_UNITS: Final = 32  # work units charged per gang role when a gang with unequal roles is placed
ALLOCATIONS_PER_UNIT: Final = 16  # A reservation or victim search costs one work unit per this many allocations.
_NO_CAPACITY: Final = "no capacity"
_HELD_BACK: Final = "held back"


class BackfillPlacement:
    """The placements available to a gang that fits now. Which one the gang may use depends on how long it runs.

    Attributes:
        places: The best placement, which may use nodes that are reserved for another gang.
        until_ms: The gang may use `places` only if it will end by this time, so that it delays no reservation.
        unreserved: A placement that delays no reservation however long the gang runs, or None.
    """

    __slots__ = ("places", "unreserved", "until_ms")

    def __init__(self, places: tuple[Place, ...], until_ms: int, lasting: tuple[Place, ...] | None) -> None:
        self.places = places
        self.until_ms = until_ms
        self.unreserved = lasting


class Cycle:
    """One pass of the scheduler over the pending gangs, which proposes gangs to start or to preempt for.

    Call `next` until it returns None, and apply each proposal before the next call. The pass stops early after a fixed
    amount of computation (`limits.cycle_work_count`), so that ffd can handle other inputs.

    Attributes:
        is_done: False if the pass stopped early. The caller must then run another cycle to continue.
        needs_rerun: Whether the caller should run another cycle even if this one was complete. For example, a gang was
            skipped because it would have delayed a reservation, and the queue order or the reservations have changed
            since.
    """

    def __init__(self, state: State, now_ms: int) -> None:
        """Remove outdated reservations, and list the gangs that this cycle will try."""
        self.is_done = True
        self.needs_rerun = False
        self._has_held_back = False  # whether a gang that fits had to wait for a reservation
        self._has_excluded_nodes = False  # whether expiring nodes are excluded for the current gang
        self._has_proposed = False
        self._are_holds_set_aside = False  # whether all recovery holds are set aside in the capacity index
        self._state = state
        self._now_ms = now_ms
        self._work_left = state.limits.cycle_work_count
        self._skipped_shapes: set[Shape] = set()  # shapes to skip for the rest of the cycle; membership tests only
        self._refused_shapes: set[Shape] = set()  # membership tests only
        # Cleared whenever the cycle makes a proposal or adds a reservation.
        self._placement_cache: dict[Shape, BackfillPlacement] = {}
        self._search_budget = VictimSearchBudget(state)
        self._completed_preemptions = expire_reservations(state, now_ms)  # those whose victims have all ended
        # The reservations that the next gang must respect: all preemption reservations, plus the backfill reservations
        # of gangs visited earlier in this cycle.
        self._enforced = dict(self._completed_preemptions)
        for shape, reservation in state.reservations.items():
            if reservation.victims:
                self._enforced[shape] = reservation
        self._ahead = Obligations(state, self._enforced, now_ms)  # the reservations and holds to respect
        state.ready_queue.begin_cycle(state.reservations, state.capacity.version, now_ms)
        # These lists are reversed, so that `pop` returns their entries in order.
        self._preemption_checks = self._search_budget.lanes_to_check()[::-1]
        holds = active_holds(state)[::-1] if state.recovering else []
        self._recovering = [hold.key for hold in holds if not hold.has_grown]
        self._grown = [hold.key for hold in holds if hold.has_grown]  # gangs that need more replicas than they had
        self._starving = list(state.ready_queue.holds)[::-1]
        self._candidates = Heads(state, [kind for kind in state.ready_queue.kinds.values() if self._should_visit(kind)])

    def _should_visit(self, kind: Kind) -> bool:
        """Return whether this cycle needs to consider a group of similar pending gangs (`kind`).

        Skip the group if it would have delayed a reservation and nothing has changed since. Also skip it if it is known
        not to fit, unless it affects the gangs behind it. It does so if it has or could get a reservation, or if
        backfill is off and no gang may overtake it.
        """
        state = self._state
        shape = kind.shape
        if shape.owner is not None:
            return False  # `_schedule_recovering` handles this gang.
        if kind.held_at == (state.capacity.version, state.ready_queue.stamp):
            self._has_held_back = True
            return False  # Skipping these items lets a cycle resume after the previous one ran out of budget.
        if shape.blocked_at != state.capacity.version or not state.policy.backfill:
            return True
        return shape in state.reservations or (wants_reservation(state, shape) and has_free_slot(state, shape))

    # -------------------------------------------------------------------------------------------------------- Main loop

    def next(self) -> Proposal | None:
        """Return the next proposal to start a gang or to preempt for one, or None when the cycle is over.

        The caller must apply the proposal or pass it to `refuse` before calling this method again.
        """
        if self._state.recovering:
            proposal = self._next_around_holds()
        else:
            proposal = self._next_in_order()
        if proposal is not None:
            self._work_left -= ADMISSION_UNITS
            self._has_proposed = True
            self.needs_rerun = self.needs_rerun or self._has_held_back  # A held-back gang may now be able to start.
            self._placement_cache.clear()
            if proposal.lane.kind.shape.owner is not None:  # The gang has a recovery hold.
                proposal.changes_holds = True
            if not proposal.victims:
                self._before_admission(proposal)
            self._ahead.is_insisting = False  # The right to ignore borrowers' reservations was for this gang only.
        return proposal

    def _next_around_holds(self) -> Proposal | None:
        """Return the next proposal while there are recovery holds, which most gangs must see as resources in use.

        First try the gangs whose victims have ended and the recovering gangs. Then go through the queue with the held
        resources set aside. Last, try the recovering gangs that need more replicas than they had, and the gangs that
        may override a hold.
        """
        proposal = self._admit_preemptor() or self._schedule_recovering(self._recovering)
        if proposal is not None:
            return proposal
        if self._work_left <= 0:
            self.is_done = False
            return None
        holds = active_holds(self._state)
        self._are_holds_set_aside = True
        with set_aside(self._state, holds):
            proposal = self._next_in_order()
        self._are_holds_set_aside = False
        self._work_left -= sum(len(hold.by_node) for hold in holds)  # Each held node costs one work unit.
        if proposal is None and self.is_done:
            return self._schedule_recovering(self._grown) or self._override_holds()
        return proposal

    def _next_in_order(self) -> Proposal | None:
        """Try gangs in queue order until one yields a proposal. Gangs that have preempted or are starving go first.

        At the end of the queue, try preemption for gangs that were skipped. If the work budget runs out first, clear
        `is_done` and return None. Without backfill, stop at the first gang that must wait, so that none overtakes it.
        """
        while self._work_left > 0:
            proposal = self._admit_preemptor() or self._admit_starving()
            if proposal is not None:
                return proposal
            candidate = self._candidates.next(self._skipped_shapes)
            if candidate is None:
                return self._preempt_for_skipped_gangs()
            proposal = self._schedule(candidate)
            if proposal is not None or not self._state.policy.backfill:
                return proposal
        self.is_done = False
        return None

    def _before_admission(self, proposal: Proposal) -> None:
        """Update the scheduler's bookkeeping for a gang that is about to start.

        Stop enforcing the reservation that the gang uses up, and release the holds that it uses or overrides. Unblock
        the tasks that must run near the gang (its followers).

        The new gang may also be a preemption victim for a pending gang that found none earlier. In that case, request
        another cycle.
        """
        state = self._state
        lane = proposal.lane
        reservation = self._enforced.get(lane.kind.shape)
        if reservation is not None and is_used_up(state, reservation, lane, proposal.places):
            del self._enforced[lane.kind.shape]
        workflow = state.workflows[proposal.attempt.workflow]
        record_start(state, lane, proposal.attempt, proposal.places, self._ahead.holds(lane, workflow))
        if self._search_budget.failed.may_stop(workflow, lane.kind.shape.ask, len(proposal.places)):
            state.ready_queue.mark_dirty()
        followers = workflow.dag.followers.get(proposal.attempt.task)
        if followers:
            state.ready_queue.unblock_followers(workflow.row.id, followers)

    def _preempt_for_skipped_gangs(self) -> Proposal | None:
        """Try preemption for gangs that cannot start, but may have gained the right to preempt since the last cycle.

        The main loop can miss these gangs. It skips a newly queued gang if an identical request is already known to be
        blocked. However, the new gang may have a higher priority or more quota, which entitles it to preempt.

        A gang that lacks quota or capacity tries to preempt. Any other gang that is within a nominal quota
        (`best_claims`) tries to start despite the reservations of gangs that would borrow (`_claim_nominal_quota`).
        """
        state = self._state
        while self._preemption_checks and self._search_budget.allow_check():
            candidate = head_of(state, self._preemption_checks.pop())
            if candidate is None or candidate.lane.kind.shape.owner is not None:
                continue
            lane = candidate.lane
            shape = lane.kind.shape
            workflow, _ = self._task_of(candidate)
            with quota_set_aside(state, self._ahead.recovery_holds(lane)):
                block = check_gang(state.tenancy, workflow.tenant, shape.ask, shape.sizes()[-1])
            proposal = None
            with self._usable_nodes_only(candidate):
                if block is not None or state.capacity.version in (shape.blocked_at, lane.blocked_at):
                    proposal = self._try_preempt(candidate, block)
                elif best_claims(state, shape, workflow.tenant) and is_any_reserved_to_borrow(state):
                    proposal = self._claim_nominal_quota(candidate, workflow)
            if proposal is not None:
                return proposal
        if any(found.victims and not has_pending_gang(state, found) for found in self._enforced.values()):
            self.needs_rerun = True  # The preempting gang started elsewhere, so its reservation can be released.
        return None

    def _claim_nominal_quota(self, candidate: Candidate, workflow: LiveWorkflow) -> Proposal | None:
        """Propose a start or a preemption for a gang that is within its nominal quota but is held back.

        Return None until the gang has waited for the policy's `patience_ms`. Then try these steps in order:

        1. If the gang must respect holds of starving gangs, preempt, which may leave those holds intact.
        2. Start it despite the reservations and holds of gangs that would borrow quota. `is_insisting` turns this on,
           and stays set after a success until `next` has recorded the start.
        """
        lane = candidate.lane
        own = self._enforced.get(lane.kind.shape)
        if own is not None and own.victims and is_usable_by(own, lane):
            return None  # It is waiting for its victims to stop.
        self._search_budget.note_entitled(lane, self._now_ms)  # Starts the wait, unless it has begun.
        deadline_ms = patience_deadline_ms(self._state, lane, candidate.entry, self._now_ms)
        if self._now_ms < deadline_ms:
            self._search_budget.wait(lane, workflow, deadline_ms)
            return None
        proposal: Proposal | None = None
        if self._ahead.holds(lane, workflow):
            proposal = self._try_preempt(candidate, block=None)
        if proposal is None:
            self._ahead.is_insisting = True
            proposal = self._try_admit(candidate)
            self._ahead.is_insisting = proposal is not None
        if proposal is not None:
            self._preemption_checks.append(lane)  # The next gang in the lane may have waited just as long.
        return proposal

    def _work_done(self) -> int:
        return self._state.limits.cycle_work_count - self._work_left

    def postponed_lanes(self) -> dict[Lane, None]:
        """Return the groups of pending gangs (lanes) whose search for preemption victims was left for the next cycle.

        Call this after the cycle has ended.
        """
        return self._search_budget.postponed_lanes(reversed(self._preemption_checks))

    def _admit_preemptor(self) -> Proposal | None:
        """Propose starting a gang whose preemption victims have all ended, ahead of the normal queue order.

        Otherwise the victims or similar gangs could take the freed capacity and be preempted again (invariant L7).

        An elastic gang gets more replicas than it preempted for only if that does not expose it to preemption
        (`safe_size`). Prefer the best placement. Use the freed nodes if there is none, or if it would delay an earlier
        gang.
        """
        while self._completed_preemptions:
            shape = next(iter(self._completed_preemptions))
            reservation = self._completed_preemptions.pop(shape)
            del self._enforced[shape]  # The reservation is now either used or no longer usable.
            candidate = preemptor_of(self._state, reservation)
            if candidate is None:
                continue
            tenant = self._task_of(candidate)[0].tenant
            max_replicas = safe_size(self._state, tenant, shape, len(reservation.places))
            with self._usable_nodes_only(candidate):
                proposal = self._try_admit(candidate, max_replicas)
                if proposal is None or delays_gang_ahead(self._state, candidate, proposal.places, self._now_ms):
                    proposal = self._admit_on_reserved_nodes(candidate, reservation) or proposal
            if proposal is not None:
                return proposal
        return None

    def _schedule_recovering(self, keys: list[QueueKey]) -> Proposal | None:
        """Propose starting the next recovering gang in `keys`, or preempting for it. Remove each key that is tried.

        Each key identifies an item that has a recovery hold, and begins with its workflow ID. The last key goes first.
        """
        state = self._state
        while keys:
            key = keys.pop()
            lanes = (lane for lane in state.workflows[key[0]].lanes if lane.kind.shape.owner == key)
            heads = (head_of(state, lane) for lane in lanes)
            candidate = next(filter(None, heads), None)
            if candidate is None:
                continue  # It is still in its backoff.
            own_position = len(holds_against(state, candidate.lane))
            later_holds = active_holds(state)[own_position + 1 :]
            with self._usable_nodes_only(candidate):
                proposal = self._admit_or_preempt_recovering(candidate, later_holds)
            if proposal is not None:
                return proposal
        return None

    def _admit_or_preempt_recovering(self, candidate: Candidate, later_holds: list[RecoveryHold]) -> Proposal | None:
        """Propose a start or a preemption for a recovering gang, or return None if it must wait.

        `later_holds` are the recovery holds that come after its own. First try to start the gang without their nodes,
        then with those nodes, and only then by preemption.
        """
        with set_aside(self._state, later_holds):  # Its plan already includes the nodes that it must take from them.
            result = self._admit_or_explain(candidate)
            if isinstance(result, Proposal):
                return move_retry(self._state, result, self._ahead.reservations(candidate))
        if later_holds:
            result = self._admit_or_explain(candidate)
        if isinstance(result, Proposal):
            return result
        if isinstance(result, QuotaBlock):
            return self._try_preempt(candidate, result)
        return self._try_preempt(candidate, block=None) if result == _NO_CAPACITY else None

    def _override_holds(self) -> Proposal | None:
        """Propose giving the resources of a recovering gang to a gang that could have preempted it while it ran.

        `overridden` lists the recovery holds that such a gang may ignore. If their resources are not enough, it may
        also preempt running attempts. The proposal names the holds that end as a result.
        """
        state = self._state
        for candidate, overridden in overriding_gangs(state, self._now_ms):
            is_postponed = self._search_budget.is_postponed(candidate.lane, self._preemption_checks)
            if is_postponed or candidate.lane.kind.shape in self._refused_shapes:
                continue  # A postponed gang may yet find other victims, which would spare the holds.
            self._ahead.overridden = overridden
            with self._usable_nodes_only(candidate):
                proposal = self._try_admit(candidate) or self._preempt_for_hold_override(candidate)
            self._ahead.overridden = []
            if proposal is not None:
                places = proposal.places if proposal.reservation is None else proposal.reservation.places
                proposal.changes_holds = True
                proposal.ended_holds = holds_ended_by(state, candidate, places, overridden)
                return proposal
        return None

    def _preempt_for_hold_override(self, candidate: Candidate) -> Proposal | None:
        """Propose preempting running attempts for a gang that cannot start even on the held resources that it may take.

        `_override_holds` calls this after it has chosen the recovery holds that the gang may take resources from. The
        gang must still respect the other holds. Return None if there are no suitable victims.
        """
        lane = candidate.lane
        reservation = victims_beside(self._state, candidate, self._ahead.recovery_holds(lane), self._now_ms)
        if reservation is None:
            return None
        self._enforced[lane.kind.shape] = reservation
        workflow, name = self._task_of(candidate)
        return Proposal(_next_attempt_id(workflow, name, candidate), (), lane, reservation)

    def _admit_starving(self) -> Proposal | None:
        """Propose starting a gang that has waited so long that it has a hold, ahead of the queue (invariant L8).

        Release the hold instead if its lane is empty, or if its project has a pending gang of much higher priority.
        """
        state = self._state
        while self._starving:
            lane = self._starving.pop()
            candidate = head_of(state, lane)
            if lane not in state.ready_queue.holds:
                continue
            if candidate is None or is_outranked(state, lane, self._task_of(candidate)[0].row.priority):
                release_hold(state, lane)
                continue
            with self._usable_nodes_only(candidate):
                proposal = self._try_admit(candidate)
            if proposal is not None:
                return proposal
        return None

    def _admit_on_reserved_nodes(self, candidate: Candidate, reservation: Reservation) -> Proposal | None:
        """Propose starting the gang on the nodes that preemption freed for it. Return None if it cannot use them.

        This is the fallback for when the best placement would conflict with another gang's reservation. Only other
        preemptions can prevent the start. If a hold could, the victims would have been stopped for nothing.
        """
        lane = candidate.lane
        workflow, name = self._task_of(candidate)
        places = reserved_places(self._state, reservation)
        if places is None or lane.kind.shape.gang.topology_with:  # The task named in `with` may have moved.
            return None
        ahead = self._ahead.reservations(candidate)
        if not fits_beside_preemptions(self._state, ahead, workflow.tenant, places, reservation.ask):
            return None
        return Proposal(_next_attempt_id(workflow, name, candidate), places, lane)

    def refuse(self, proposal: Proposal) -> None:
        """Record that a proposal failed verification, which indicates a scheduler bug.

        All gangs with the same resource request are skipped for the rest of the cycle, so the proposal is not repeated.
        """
        self._skipped_shapes.add(proposal.lane.kind.shape)
        self._refused_shapes.add(proposal.lane.kind.shape)

    def _schedule(self, candidate: Candidate) -> Proposal | None:
        """Propose a start or a preemption for the next gang in the queue, or return None if it must wait.

        A retry may be moved to other hardware (see `retry_placement`). A gang that cannot start may preempt or reserve
        nodes instead (see `_handle_blocked`).
        """
        state = self._state
        is_retry = candidate.entry[ENTRY_ATTEMPT] > 0 or item_of(state, candidate).avoided is not None
        may_exclude_nodes = is_retry or len(state.capacity.expiring) > 0
        with self._usable_nodes_only(candidate) if may_exclude_nodes else ANYWHERE:  # `ANYWHERE` does nothing.
            result = self._admit_or_explain(candidate)
            if not isinstance(result, Proposal):
                return self._handle_blocked(candidate, result)
            if is_retry:
                return move_retry(state, result, self._ahead.reservations(candidate))
            return result

    @contextmanager
    def _usable_nodes_only(self, candidate: Candidate) -> Iterator[None]:
        """Temporarily exclude the nodes that would expire before this gang finishes, and hardware that a retry avoids.

        Also set aside the recovery holds that the gang must respect, unless all of them are set aside already.

        While nodes are excluded, a placement result holds only for this gang's duration. Do not cache it for all gangs
        with the same resource request, because a shorter gang could still use the excluded nodes.
        """
        state = self._state
        workflow, name = self._task_of(candidate)
        task = workflow.spec_of(name, candidate.entry[ENTRY_ITEM])
        has_holds = bool(state.recovering) and not self._are_holds_set_aside
        hold: RecoveryHold | None = own_hold(state, candidate.lane)
        avoided = hold.avoided if hold is not None else ()  # nodes that the recovering gang must stay off
        with (
            exclude_expiring_nodes(state, workflow, task, self._now_ms) as has_expiring,
            exclude_suspect(state, workflow, task, candidate.entry[ENTRY_ITEM], self._now_ms) as has_suspect,
            set_aside(state, self._ahead.recovery_holds(candidate.lane), avoided) if has_holds else ANYWHERE,
        ):
            self._has_excluded_nodes = has_expiring or has_suspect or has_holds
            if has_suspect:
                review_at_expiry(state, item_of(state, candidate))  # Try again when it stops avoiding the hardware.
            yield
        self._has_excluded_nodes = False

    def _try_admit(self, candidate: Candidate, max_replicas: int = 0) -> Proposal | None:
        """Propose starting a gang with up to `max_replicas` (0 means no limit), or return None if it cannot start."""
        result = self._admit_or_explain(candidate, max_replicas)
        return result if isinstance(result, Proposal) else None

    def _admit_or_explain(self, candidate: Candidate, max_replicas: int = 0) -> Proposal | QuotaBlock | str:
        """Propose starting a gang with as many replicas as possible, up to `max_replicas` (0 means no limit).

        If no size can start, return what stopped the smallest size, which is tried last: the blocking quota,
        `_NO_CAPACITY`, or `_HELD_BACK` if the gang fits but would delay another gang's reservation.

        If even the smallest size does not fit, mark the shape as blocked until capacity is released. Mark only the lane
        if the search left out GPU models or nodes that other gangs of the shape could use.
        """
        state = self._state
        lane = candidate.lane
        shape = lane.kind.shape
        self._work_left -= 1
        workflow, name = self._task_of(candidate)
        block: QuotaBlock | None = None
        lacks_capacity = False
        for size in shape.sizes():
            if max_replicas and size > max_replicas:
                continue
            models: tuple[str, ...] | None = None
            if workflow.tenant.may_be_limited(shape.resources):
                block = check_gang(state.tenancy, workflow.tenant, shape.ask, size)
                models = allowed_models(state.tenancy, workflow.tenant, shape.ask, size)
            if block is not None:
                continue
            options = self._cached_placement(candidate, size, models)
            lacks_capacity = options is None
            if options is None:
                if size == shape.sizes()[-1]:
                    is_shape_wide = models is None and not self._has_excluded_nodes
                    state.ready_queue.block(shape if is_shape_wide else lane, state.capacity.version)
                continue
            ends_at_ms = self._now_ms + lane.kind.duration_ms if lane.kind.duration_ms else FOREVER_MS
            # The gang may use reserved nodes only if it will end before they are needed.
            places = options.places if ends_at_ms <= options.until_ms else options.unreserved
            if places is not None:
                block = self._ahead.quota_block(candidate, places)
                if block is not None and block.resource.startswith(MODEL_PREFIX):
                    places, block = self._try_other_models(candidate, size, models, block)
                if block is None and places is not None:
                    return Proposal(_next_attempt_id(workflow, name, candidate), places, lane)
        if block is not None:
            return block
        return _NO_CAPACITY if lacks_capacity else _HELD_BACK

    def _try_other_models(
        self, candidate: Candidate, size: int, models: tuple[str, ...] | None, block: QuotaBlock
    ) -> tuple[tuple[Place, ...] | None, QuotaBlock | None]:
        """Try to place the gang on another GPU model, because the quota `block` rules out its first choice.

        This happens when the remaining quota for that model is reserved for a gang that is preempting others.

        `size` is the number of replicas, and `models` lists the GPU models that quotas allow, or is None for all. Only
        a placement that delays no reservation (`unreserved`) is accepted.

        Return (placement, None) on success, and (None, `block`) otherwise.
        """
        ask = candidate.lane.kind.shape.ask
        blocked = block.resource.removeprefix(MODEL_PREFIX)
        for choice in other_models(self._state.tenancy, ask, models, blocked):
            options = self._search_placement(candidate, size, choice)
            if options is None or options.unreserved is None:
                continue
            if self._ahead.quota_block(candidate, options.unreserved) is None:
                return options.unreserved, None
        return None, block

    def _task_of(self, candidate: Candidate) -> tuple[LiveWorkflow, str]:
        """Return a pending gang's workflow and the name of its task."""
        workflow = self._state.workflows[candidate.entry[ENTRY_WORKFLOW]]
        return workflow, workflow.dag.names[candidate.entry[ENTRY_TASK]]

    def _cached_placement(
        self, candidate: Candidate, size: int, models: tuple[str, ...] | None
    ) -> BackfillPlacement | None:
        """Return the gang's placement options, from the cache if possible, or None if the gang does not fit.

        The arguments are those of `_search_placement`. The cache has one entry per shape, so it is bypassed whenever
        gangs of one shape could get different results. Quotas on GPU models, a choice of sizes, excluded nodes, holds,
        a right to ignore reservations (`is_insisting`) and a preemption in progress can each cause that.
        """
        state = self._state
        shape = candidate.lane.kind.shape
        if shape.blocked_at == state.capacity.version and not self._ahead.overridden:
            return None
        is_shape_wide = (
            models is None
            and len(shape.sizes()) == 1
            and not (self._has_excluded_nodes or self._ahead.is_insisting or state.ready_queue.holds)
            and not (shape in self._enforced and self._enforced[shape].victims)
        )
        if not is_shape_wide:
            return self._search_placement(candidate, size, models)
        options = self._placement_cache.get(shape)
        if options is None:
            options = self._search_placement(candidate, size, models)
            if options is not None:
                self._placement_cache[shape] = options
        return options

    def _search_placement(
        self, candidate: Candidate, size: int, models: tuple[str, ...] | None
    ) -> BackfillPlacement | None:
        """Find the gang's best placement and, if it conflicts with a reservation, an alternative on other nodes.

        `size` is the number of replicas, and `models` holds the GPU models that quotas allow, or None for all. Return
        None if the gang does not fit now. The searches count against the cycle's work budget.
        """
        state = self._state
        shape = candidate.lane.kind.shape
        workflow, name = self._task_of(candidate)
        domains = affinity_domains(state, workflow, workflow.dag.tasks[name])
        self._work_left -= len(state.capacity.nodes) // NODES_PER_UNIT
        if type(shape.ask) is RoleRequest:
            self._work_left -= _ROLE_UNITS * len(shape.gang.roles)
        places = find_places(state.capacity, shape.ask, shape.gang, size, domains, models)
        if places is None:
            return None
        ahead = self._ahead.reservations(candidate)
        conflicting = conflicts(state, ahead, places, shape.ask)
        if not conflicting:
            return BackfillPlacement(places, FOREVER_MS, places)
        until_ms = backfill_deadline_ms(state, conflicting)
        self._work_left -= len(state.capacity.nodes) // NODES_PER_UNIT
        unreserved = find_unreserved_places(state, ahead, shape, size, domains, models)
        return BackfillPlacement(places, until_ms, unreserved)

    # ---------------------------------------------------------------------------------------------------- Blocked gangs

    def _handle_blocked(self, candidate: Candidate, reason: QuotaBlock | str) -> Proposal | None:
        """Skip a gang that cannot start, and return a proposal to preempt for it, if there is one.

        `reason` is the blocking quota, `_NO_CAPACITY` or `_HELD_BACK`. A gang that is only held back does not preempt.
        A gang that lacks capacity and does not preempt may reserve nodes instead.
        """
        if isinstance(reason, QuotaBlock):
            if not close(self._state, candidate.lane, reason):  # `close` skips the similar gangs under the same quota.
                self._candidates.drop()  # All projects share one lane, so the items behind this gang wait too.
            return self._try_preempt(candidate, reason)
        self._skip_similar_gangs(candidate)
        if reason == _HELD_BACK:
            return None
        proposal = self._try_preempt(candidate, block=None)
        if proposal is None and self._state.policy.backfill:
            self._reserve(candidate)
        return proposal

    def _skip_similar_gangs(self, candidate: Candidate) -> None:
        """Make the cycle skip the gangs that, like this one, do not fit or would delay a reservation."""
        state = self._state
        shape = candidate.lane.kind.shape
        if shape.blocked_at == state.capacity.version:  # No gang with this request fits.
            self._skipped_shapes.add(shape)
        elif candidate.lane.blocked_at != state.capacity.version:  # The gang fits, but is held back.
            if self._has_proposed:
                self.needs_rerun = True  # Earlier proposals may have moved this gang ahead of the reservation.
            else:
                candidate.lane.kind.held_at = (state.capacity.version, state.ready_queue.stamp)
            self._has_held_back = True
            self._candidates.drop()  # Skip similar gangs for the rest of the cycle.

    def _reserve(self, candidate: Candidate) -> None:
        """Find or create the reservation for a gang that does not fit, and enforce it for the rest of the cycle.

        The reservation carries over to later cycles while the gang stays near the front of the queue.
        """
        state = self._state
        shape = candidate.lane.kind.shape
        reservation = state.reservations.get(shape)
        if reservation is None and wants_reservation(state, shape) and self._ensure_reservation_slot(shape):
            reservation = self._forecast(candidate)
            if reservation is not None:
                state.reservations[shape] = reservation
                state.ready_queue.stamp += 1
        if reservation is not None:
            self._enforced[shape] = reservation
            self._placement_cache.clear()

    def _forecast(self, candidate: Candidate) -> Reservation | None:
        """Predict where and when the gang can start without preemption. Return None if it can never fit.

        If the search fails although it could use every node, mark the shape as infeasible until the nodes change.
        """
        state = self._state
        shape = candidate.lane.kind.shape
        workflow, name = self._task_of(candidate)
        self._work_left -= len(state.allocations) // ALLOCATIONS_PER_UNIT  # The search may visit every allocation.
        domains = affinity_domains(state, workflow, workflow.dag.tasks[name])
        models = allowed_models(state.tenancy, workflow.tenant, shape.ask, shape.sizes()[-1])
        reservation = reserve_before_expiry(state, candidate.entry, shape, domains, models, self._now_ms)
        may_use_all_nodes = models is None and not (domains or self._has_excluded_nodes or state.recovering)
        if reservation is None and may_use_all_nodes:
            state.ready_queue.mark_infeasible(shape, state.capacity.inventory_version)
        return reservation

    def _ensure_reservation_slot(self, shape: Shape) -> bool:
        """Make room for a new reservation if possible, and return whether there is room.

        `max_reservations` limits the number of reservations (see `reservation_slots`). At the limit, remove one whose
        gang is further back in the queue. Such a reservation is not in `_enforced`, because the cycle has not reached
        it.
        """
        state = self._state
        if has_free_slot(state, shape):
            return True
        later = [other for other in competing_reservations(state, shape) if other not in self._enforced]
        if later and state.max_reservations:
            del state.reservations[later[-1]]
            state.ready_queue.stamp += 1
            self.needs_rerun = True
        return has_free_slot(state, shape)

    def _try_preempt(self, candidate: Candidate, block: QuotaBlock | None) -> Proposal | None:
        """Propose a preemption if the gang is entitled to the resources and would otherwise wait too long.

        While the victims are stopping, the gang holds a reservation and cannot preempt again (invariant L7).

        `block` is the quota that blocks the gang, or None. If a preemption is already in progress for the lane, a later
        gang of the lane takes the place of `candidate` (see `parallel_preemption`).

        If running attempts should free enough resources before the gang's `patience_ms` ends, wait for them and return
        None. Otherwise search for victims. Record a failed search, so that it is not repeated needlessly.
        """
        state = self._state
        lane = candidate.lane
        shape = lane.kind.shape
        preemptor, wait_until_ms = next_preemptor(state, candidate, self._now_ms)
        if preemptor is None:
            self._search_budget.check_again(lane, self._task_of(candidate)[0], wait_until_ms)
            return None
        workflow, name = self._task_of(preemptor)
        if not self._search_budget.begin(lane, workflow, self._now_ms):
            return None  # The gang may not preempt, a search would be pointless, or the budget is used up.
        domains = affinity_domains(state, workflow, workflow.dag.tasks[name])
        self._work_left -= len(state.allocations) // ALLOCATIONS_PER_UNIT
        if self._defer_preemption(preemptor, domains, block, is_parallel=preemptor is not candidate):
            return None
        with quota_set_aside(state, self._ahead.recovery_holds(lane)):
            reservation, yields_to = plan_preemption(state, preemptor, domains, block, self._now_ms)
        if reservation is None:
            self._search_budget.record_no_victims(
                lane,
                workflow,
                block,
                self._now_ms,
                has_yielded=yields_to is not None,
                has_excluded_nodes=self._has_excluded_nodes,
            )
            return None
        self._search_budget.record_success(lane)
        self.needs_rerun = self.needs_rerun or shape in state.reservations
        reservation = with_storage_key(state, reservation, shape)  # Each preemption of a shape needs its own key.
        self._enforced[reservation.key or shape] = reservation
        if lane.count > 1:  # The lane's other gangs may need to preempt too, in a later cycle.
            self._search_budget.check_again(lane, workflow, self._now_ms + 1)
        return Proposal(_next_attempt_id(workflow, name, preemptor), (), lane, reservation)

    def _defer_preemption(
        self, candidate: Candidate, domains: frozenset[str], block: QuotaBlock | None, *, is_parallel: bool
    ) -> bool:
        """Return whether a gang should wait instead of preempting, and record until when it waits.

        Until its `patience_ms` ends, it waits if running attempts should free enough resources in time, or if it could
        not fit anyway. `domains` are the racks or zones that it must run in, if any. `is_parallel` means that a gang
        ahead of it in its lane is already preempting.
        """
        state = self._state
        shape = candidate.lane.kind.shape
        workflow, _ = self._task_of(candidate)
        now_ms = self._now_ms
        deadline_ms = patience_deadline_ms(state, candidate.lane, candidate.entry, now_ms)
        if deadline_ms <= now_ms:
            return False
        if block is not None or is_parallel:
            until_ms = defer_preemption_until_ms(state, shape, workflow.tenant, domains, block, now_ms, deadline_ms)
        else:
            forecast = trusted_forecast(state, shape, deadline_ms) or self._forecast(candidate)
            if forecast is None:
                return True
            until_ms = forecast.start_at_ms if forecast.start_at_ms <= deadline_ms else 0
        if until_ms:
            self._search_budget.wait(candidate.lane, workflow, until_ms)
        return until_ms != 0


def _next_attempt_id(workflow: LiveWorkflow, name: str, candidate: Candidate) -> AttemptId:
    number = candidate.entry[ENTRY_ITEM]
    item = workflow.tasks[name].items[number]
    return AttemptId(workflow.row.id, name, number, item.number + 1)


def plan(state: State, now_ms: int) -> Proposal | None:
    """Run a new scheduling cycle up to its first proposal, and return the proposal (or None) without applying it."""
    return Cycle(state, now_ms).next()
