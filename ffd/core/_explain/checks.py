"""Run the scheduling checks that explain why a task instance (item) is ready but has not started (`ffd why`).

The checks run on demand and call the same functions as the scheduler (design rule 11). Their results are not stored,
and their cost does not grow with the number of pending items. `Visibility` hides the details of projects that the user
may not see.

See `admission_checks` and `cluster_check` for the checks that do not depend on free capacity, `shortfall` for the
description of missing resources, and `what_if` for suggested changes.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from msgspec.structs import replace

from ffd.core._explain.admission_checks import enabled, parallel, quota, suspended
from ffd.core._explain.cluster_check import cluster_check
from ffd.core._explain.findings import Findings
from ffd.core._explain.recovery import hold_of, other_hold_text, own_hold_notes, own_hold_text
from ffd.core._explain.shortfall import (
    Nearest,
    holder_pages,
    holders_for,
    holders_on,
    is_reservation_intact,
    nearest,
)
from ffd.core._explain.start_forecast import UNKNOWN_START, start_forecast
from ffd.core._queue.groups import (
    ENTRY_ITEM,
    ENTRY_RANK,
    ENTRY_TASK,
    ENTRY_WORKFLOW,
    Entry,
    Lane,
    Shape,
    item_key,
)
from ffd.core._quota.admission import QuotaBlock, allowed_models
from ffd.core._resources import MODEL_PREFIX, amounts_on
from ffd.core._scheduler.backfill import (
    Reservation,
    affinity_domains,
    conflicts,
    find_unreserved_places,
    forbids_backfill,
    is_enforced,
    is_usable_by,
    reserved_quota_block,
)
from ffd.core._scheduler.end_times import FOREVER_MS
from ffd.core._scheduler.fit.feasibility import needs_new_nodes
from ffd.core._scheduler.fit.fit_index import Models
from ffd.core._scheduler.fit.placement import find_places
from ffd.core._scheduler.node_expiry import exclude_expiring_nodes, reserve_before_expiry
from ffd.core._scheduler.pending_item import PendingItem, Visibility, rounded_duration_text, time_until_text
from ffd.core._scheduler.preemption import defer_preemption_until_ms, lends, may_preempt, patience_deadline_ms
from ffd.core._scheduler.preemption_order import plan_preemption
from ffd.core._scheduler.queue_order import Candidate, bonus_of, head_of, path_of
from ffd.core._scheduler.queue_position import QueuePosition, ahead_of, ahead_text, current_entry
from ffd.core._scheduler.recovery_holds import (
    holds_against,
    kept_quota_block,
    quota_set_aside,
    set_aside,
    stopping_to_recover,
)
from ffd.core._scheduler.recovery_overrides import overridable_holds
from ffd.core._scheduler.reservation_slots import has_free_slot, has_separate_slots, is_multi_node
from ffd.core._scheduler.retry_placement import exclude_suspect, suspect_text, suspect_to_avoid
from ffd.core._scheduler.starvation import Hold, binding_holds, held_quota_block
from ffd.core._scheduler.victim_rules import RULE_NAMES, next_unprotected_ms
from ffd.core._state.apply import State
from ffd.core._text import counted, duration_text, some
from ffd.core.model import Place
from ffd.core.pages import Check, HolderPage

MAX_LANES = 1_000  # maximum number of sub-queues (lanes) searched for the gang that will use a reservation
MAX_ACTIVE_ATTEMPTS = 20_000  # with more active attempts than this, skip start estimates and victim searches
WILL_PREEMPT = "it will preempt other gangs when its turn comes"
RECOVERY_GOES_FIRST = "it goes ahead of the queue, because it is recovering from a failure"
GROWN_GOES_LAST = "it goes behind the queue, because it needs more replicas than it had before its restart"
VICTIMS_TOO_YOUNG = "not yet: some running gangs have not reached the minimum run time that protects them"
NO_VICTIMS = "the running gangs are protected from it, are already stopping, or would not free enough resources"


class CheckResults(NamedTuple):
    """The results of the `ffd why` scheduling checks for one task instance (item).

    Attributes:
        checks: The checks, in the order in which they ran.
        reason: The name of the check that best explains the wait, or "" if all checks pass.
        ahead: The work ahead of the item in the queue, or None if the position was not computed.
        holders: The attempts that are using resources that the item needs.
        reservation: The item's reservation, or a forecast of the reservation that it would get.
        start_at_ms: The start time that the checks mention, or 0.
        is_lower_bound: Whether `start_at_ms` is only the earliest possible start.
        findings: The facts behind the checks' texts, from which the answer of `ffd why` is built.
    """

    checks: tuple[Check, ...]
    reason: str
    ahead: QueuePosition | None
    holders: tuple[HolderPage, ...]
    reservation: Reservation | None
    start_at_ms: int = 0
    is_lower_bound: bool = False
    findings: Findings = Findings()

    def check(self, name: str) -> Check | None:
        return next((check for check in self.checks if check.name == name), None)


def examine(state: State, it: PendingItem, sight: Visibility, now_ms: int) -> CheckResults:
    """Run all scheduling checks for the pending task instance `it`, in the same order as the scheduler.

    `sight` says which projects the user may see. The results hide the details of other projects.
    """
    with _usable_hardware(state, it, now_ms):
        return _Examination(state, it, sight, now_ms).run()


@contextmanager
def _usable_hardware(state: State, it: PendingItem, now_ms: int) -> Iterator[None]:
    """Temporarily exclude the nodes and GPUs that the scheduler rules out for this particular item."""
    hold = hold_of(state, it.live, it.name, it.number)
    with (
        exclude_expiring_nodes(state, it.live, it.task, now_ms),
        exclude_suspect(state, it.live, it.task, it.number, now_ms),
        set_aside(state, (), hold.avoided if hold is not None else ()),
    ):
        yield


def brief_checks(state: State, it: PendingItem, now_ms: int) -> tuple[CheckResults, QuotaBlock | None]:
    """Determine only which checks the pending task instance `it` passes, and which quota blocks it, if any."""
    examination = _Examination(state, it, Visibility(state, frozenset(), it.live.row.project), now_ms, is_brief=True)
    with _usable_hardware(state, it, now_ms):
        return examination.run(), examination.block


def brief_reason(state: State, it: PendingItem, now_ms: int) -> str:
    """Return a short reason why the pending task instance `it` has not started.

    The reason agrees with `examine` but is much cheaper to compute. It names no other workflows, so it is safe to show
    to any user.
    """
    results, block = brief_checks(state, it, now_ms)
    check = results.check(results.reason)
    hold = hold_of(state, it.live, it.name, it.number)
    if hold is not None and results.reason in ("space", "cluster"):
        return f"recovering: {own_hold_text(hold, now_ms)}"
    if results.findings.is_behind_recovery and results.reason == "reservation":
        return "held back: a gang that is recovering from a failure keeps the resources"
    if results.reason == "quota" and block is not None:
        return block.text()
    return BRIEF_REASONS.get(results.reason) or (
        check.detail if check is not None else "starts in the next scheduling cycle"
    )


QUEUE_ENTRY_CHECKS = ("workflow", "max_parallel", "tenant")  # an item must pass these checks to enter the ready queue
BRIEF_REASONS = {
    "space": "not enough free resources",
    "reservation": "held back: it would delay a gang ahead of it",
    "preemption": "waiting for preempted gangs to stop",
}


class _Examination:
    """A single run of the `ffd why` scheduling checks for one task instance (item).

    With `is_brief`, the run determines only whether each check passes. It does not compute the queue position, the
    expected start time, or the attempts that are using the required resources.
    """

    def __init__(
        self, state: State, it: PendingItem, sight: Visibility, now_ms: int, *, is_brief: bool = False
    ) -> None:
        self.is_brief = is_brief
        self.state, self.subject, self.visibility, self.now_ms = state, it, sight, now_ms
        self.live, self.tenant, self.sizes = it.live, it.live.tenant, it.sizes()
        self.lane: Lane = state.lane_for(it.live, it.task, it.is_small, state.lane_owner(it.live, it.name, it.number))
        self.recovery = hold_of(state, it.live, it.name, it.number)
        self.kept = holds_against(state, self.lane)  # the recovery holds of other gangs
        self.shape = self.lane.kind.shape
        self.domains = affinity_domains(state, it.live, it.task)
        self.entry: Entry = current_entry(state, self.lane, it)
        self.block: QuotaBlock | None = None
        self.places: tuple[Place, ...] | None = None
        self.near: Nearest | None = None
        self.reservation: Reservation | None = None  # the item's actual or forecast reservation
        self.is_own = False
        self.ahead: QueuePosition | None = None
        self.start = UNKNOWN_START
        self.can_preempt_later = False
        self.holders: tuple[HolderPage, ...] = ()
        self.findings = Findings()

    def run(self) -> CheckResults:
        state, subject = self.state, self.subject
        checks = [suspended(self.live), parallel(subject), enabled(self.tenant), self._quota()]
        is_queued = all(check.verdict == "pass" for check in checks[:3])
        self.ahead = ahead = (
            ahead_of(state, self.lane, subject, self.visibility) if is_queued and not self.is_brief else None
        )
        checks += [self._order(ahead), cluster_check(state, subject, self.findings, is_brief=self.is_brief)]
        may_start = is_queued and all(check.verdict != "fail" for check in checks)
        may_start = may_start and not needs_new_nodes(state, subject.task)
        fits_on_kept_nodes = bool(self.kept) and self._find_places() is not None
        with set_aside(state, self.kept):
            checks.append(self._capacity(fits_on_kept_nodes=fits_on_kept_nodes and may_start and self.block is None))
            if may_start:
                reservation, preemption = self._reservation(), self._preemption()
                checks += [self._with_start(reservation), preemption]
        if self.recovery is not None:
            self.findings.hold_notes = own_hold_notes(self.recovery, self.now_ms)
        if not state.ready_queue.journal.is_open and not self.is_brief:
            state.ready_queue.drop_empty()  # remove the temporary lane created for an item that is not queued
        reason, start = self._reason(checks), self.start
        return CheckResults(
            tuple(checks),
            reason,
            ahead,
            self.holders,
            self.reservation,
            start.at_ms,
            start.is_lower_bound,
            self.findings,
        )

    def _reason(self, checks: list[Check]) -> str:
        """Return the name of the check that best explains the wait, or "" if all checks pass.

        The queue order is reported only when nothing else blocks the item.
        """
        not_passed = {check.name: check.verdict for check in checks if check.verdict != "pass"}
        first = next((name for name in QUEUE_ENTRY_CHECKS if name in not_passed), "")
        if first or "fail" in not_passed.values():
            return first or next(name for name, verdict in not_passed.items() if verdict == "fail")
        for name in ("preemption", "quota", "cluster", "space", "reservation", "order"):
            if name in not_passed:
                return name
        return ""

    # ---------------------------------------------------------------------------------------------------------- quota

    def _quota(self) -> Check:
        check, self.block = quota(self.state.tenancy, self.subject, self.sizes[-1])
        self.findings.quota_block = self.block
        if self.block is not None and not self.is_brief:
            self.holders = self._quota_holders(self.block)
        return check

    def _quota_holders(self, block: QuotaBlock) -> tuple[HolderPage, ...]:
        """Return the attempts that count against the quota that blocks the item."""
        state = self.state
        if len(state.allocations) > MAX_ACTIVE_ATTEMPTS:
            return ()
        model = block.resource.removeprefix(MODEL_PREFIX) if block.resource.startswith(MODEL_PREFIX) else ""
        attempts = [
            attempt
            for attempt, running, live in state.active_attempts()
            if any(level.path == block.tenant for level in live.tenant.chain())
            and (not model or model in running.models)
        ]
        return holder_pages(state, attempts, self.visibility, self.now_ms)

    # --------------------------------------------------------------------------------------- queue order and capacity

    def _order(self, ahead: QueuePosition | None) -> Check:
        if ahead is None:
            return Check(name="order", verdict="pass", detail="it is not in the queue")
        if self.recovery is not None:
            detail = GROWN_GOES_LAST if self.recovery.has_grown else RECOVERY_GOES_FIRST
            return Check(name="order", verdict="pass", detail=detail)
        is_next = not ahead.before_count
        return Check(name="order", verdict="pass" if is_next else "wait", detail=ahead_text(ahead), facts=ahead.facts())

    def _models(self, size: int) -> Models:
        return allowed_models(self.state.tenancy, self.tenant, self.subject.ask, size)

    def _find_places(self) -> tuple[Place, ...] | None:
        ask, gang = self.subject.ask, self.subject.task.gang
        found = (find_places(self.state.capacity, ask, gang, n, self.domains, self._models(n)) for n in self.sizes)
        return next(filter(None, found), None)

    def _capacity(self, *, fits_on_kept_nodes: bool) -> Check:
        state, subject = self.state, self.subject
        if self.is_brief and not state.recovering:
            if state.capacity.version in (self.shape.blocked_at, self.lane.blocked_at):
                return Check(name="space", verdict="wait", detail="")  # a cycle already found that it does not fit
            if self._is_held():
                return Check(name="space", verdict="pass", detail="")  # a cycle already found that it fits
        self.places = self._find_places()
        if self.places is not None:
            nodes = list(dict.fromkeys(place.node for place in self.places))
            facts = {"replicas": len(self.places), "nodes": nodes[:100]}
            return Check(name="space", verdict="pass", detail=f"fits now on {some(nodes)}", facts=facts)
        if fits_on_kept_nodes:
            self.findings.is_behind_recovery = True
            return Check(name="space", verdict="pass", detail="fits only on nodes that are kept for another gang")
        if self.is_brief:
            return Check(name="space", verdict="wait", detail="")
        self.near = nearest(state, subject, self.domains, self._models(self.sizes[-1]))
        self.findings.short_part, avoided = self.near.part, []
        suspect = suspect_to_avoid(state, self.live, subject.task, subject.number, self.now_ms)
        if suspect is not None:
            avoided.append(suspect_text(suspect))
        if self.kept:
            avoided.append(other_hold_text(state, self.kept, self.visibility, self.now_ms))
        if state.capacity.withheld and subject.ask.gpu_count:
            avoided.append(f"quarantined GPUs on {some(sorted(state.capacity.withheld))} accept no work")
        self.findings.note("space", *self.near.notes, *avoided)
        detail = "; ".join((self.near.detail + self._elastic_text(), *avoided))
        if not self.holders:
            self.holders = holders_on(state, self.near.nodes, self.visibility, self.now_ms)
        return Check(name="space", verdict="wait", detail=detail, facts=self.near.facts)

    def _elastic_text(self) -> str:
        """Describe when an elastic gang will accept its minimum size, or return "" if that does not apply."""
        gang, since_ms = self.subject.task.gang, self.live.waits_since_ms(self.subject.name, self.subject.number)
        if not gang.min_replicas or self.subject.is_small or since_ms is None:
            return ""
        self.findings.shrinks_at_ms = since_ms + gang.wait_ms
        when = time_until_text(self.findings.shrinks_at_ms, self.now_ms)
        return f"; {when} it will accept as few as {counted(gang.min_replicas, 'replica')}"

    # ----------------------------------------------------------------------------------------- reservation, preemption

    def _reservation(self) -> Check:
        """Check how reservations (nodes set aside for a waiting gang) affect the item.

        If the item could start now, check whether it would delay another gang's reservation. Otherwise, describe the
        item's own reservation or explain why it has none.
        """
        if self.block is None and self.places is not None:
            return self._held_back()
        if self.findings.is_behind_recovery:
            return self._held_for_recovery()
        if self.recovery is not None and self._own_preemption() is None:
            return Check(name="reservation", verdict="pass", detail=own_hold_text(self.recovery, self.now_ms))
        if self.is_brief:
            return Check(name="reservation", verdict="wait" if self._is_held() else "pass", detail="")
        hold = self._own_hold()
        if hold is not None:
            self.reservation = self._forecast() if self.block is None else None
            nodes = list(dict.fromkeys(place.node for place in hold.reservation.places))
            detail = f"it has waited so long that the scheduler is holding {some(nodes) or 'quota'} for it"
            self.findings.note("reservation", detail)
            return Check(name="reservation", verdict="pass", detail=detail, facts={"nodes": nodes[:100]})
        existing = self.state.reservations.get(self.shape)
        owner = reserved_for(self.state, existing, self.shape) if existing is not None else None
        self.is_own = owner is not None and item_key(owner) == item_key(self.entry)
        if (
            existing is not None
            and self.is_own
            and (existing.victims or is_reservation_intact(self.state, existing, self.now_ms))
        ):
            self.reservation = existing
            self.holders = holders_for(self.state, existing, self.visibility, self.now_ms) or self.holders
            nodes = list(dict.fromkeys(place.node for place in existing.places))
            detail = f"has a reservation on {some(nodes)}"
            self.findings.note("reservation", f"it {detail}")
            return Check(name="reservation", verdict="pass", detail=detail, facts={"nodes": nodes[:100]})
        if self.block is not None:
            return Check(name="reservation", verdict="pass", detail="no reservation while it is waiting for quota")
        self.reservation = self._forecast()
        if self.reservation is not None and not self.holders:
            self.holders = holders_for(self.state, self.reservation, self.visibility, self.now_ms)
        when = "" if self.reservation else "; start time unknown"
        detail = f"no reservation, because {self._why_no_reservation(owner)}{when}"
        return Check(name="reservation", verdict="pass", detail=detail)

    def _own_hold(self) -> Hold | None:
        """Return the hold that protects the item from starvation, unless it is already preempting other gangs."""
        hold: Hold | None = self.state.ready_queue.holds.get(self.lane)
        head = head_of(self.state, self.lane) if hold is not None else None
        is_own = head is not None and item_key(head.entry) == item_key(self.entry)
        return hold if is_own and self._own_preemption() is None else None

    def _own_preemption(self) -> Reservation | None:
        """Return the reservation of the preemption that makes room for the item, if there is one."""
        own: list[Reservation] = [found for found in self.state.reservations.values() if found.lane is self.lane]
        for found in own:  # The first reservation goes to the first gang in the lane, and the others to their owners.
            owner = reserved_for(self.state, found, self.shape) if found is own[0] else found.entry
            if owner is not None and item_key(owner) == item_key(self.entry):
                return found
        return None

    def _with_start(self, check: Check) -> Check:
        """Add the start time to the reservation check. A gang that preempts others need not wait for their end."""
        if self.reservation is None or self.can_preempt_later:
            return check
        if not self.reservation.victims and (self.kept or stopping_to_recover(self.state)):
            return check  # Nobody knows when the recovering gangs will give up their nodes.
        plan, is_first = self.reservation, self.ahead is not None and self.ahead.position == 1
        earliest = self._forecast() if self.is_own and not plan.victims else None
        if earliest is not None and earliest.start_at_ms < plan.start_at_ms:
            # Resources will be free sooner than planned, but backfilled gangs may use them until the planned time.
            plan, is_first = earliest, False
        self.start = start_forecast(
            self.state,
            self.subject,
            plan,
            self.visibility,
            self.now_ms,
            is_first=is_first,
            is_own=self.is_own,
        )
        self.findings.start = self.start
        facts = {**check.facts, "start_at_ms": self.start.at_ms}
        return replace(check, detail=f"{check.detail}; {self.start.text}", facts=facts)

    def _is_held(self) -> bool:
        """Return whether the scheduler has found that starting this gang would delay another gang's reservation.

        This only reads the scheduler's cached decision. Gangs with the same resource request and a similar duration
        share that decision. It expires when the capacity or the queue changes.
        """
        return self.lane.kind.held_at == (self.state.capacity.version, self.state.ready_queue.stamp)

    def _why_no_reservation(self, owner: Entry | None) -> str:
        """Explain why no nodes are reserved for the pending task instance.

        Gangs with the same resource request share one reservation. If that reservation exists, `owner` is the queue
        entry of the gang that will use it.
        """
        policy = self.state.policy
        if self.is_own:
            return "other gangs took the reserved resources"
        if owner is not None:
            return f"{self.visibility.entry(self.state, owner)} holds the one for this resource request"
        if not policy.backfill:
            return "backfill is disabled"
        count = self.state.max_reservations
        if not has_free_slot(self.state, self.shape):
            gang = "gang"
            if has_separate_slots(self.state):
                gang = "multi-node gang" if is_multi_node(self.state, self.shape) else "single-node gang"
            if count > 1:
                return f"only {count} {gang}s can reserve nodes at a time, and others have done so"
            return f"only one {gang} can reserve nodes at a time, and another has done so"
        if len(self.state.ready_queue.shapes) > 1:
            return "the scheduler has not reserved nodes for this resource request"
        return "no other pending work could overtake it"

    def _forecast(self) -> Reservation | None:
        state, models = self.state, self._models(self.sizes[-1])
        if len(state.allocations) > MAX_ACTIVE_ATTEMPTS:
            return None
        with state.allocations.trial():  # discard the end times computed here, so that they do not affect scheduling
            return reserve_before_expiry(state, self.entry, self.shape, self.domains, models, self.now_ms)

    def _held_back(self) -> Check:
        """Check whether the item, which fits now, must wait so that it does not delay a gang ahead of it.

        The item must wait if it needs resources that are reserved for that gang and may still hold them when the gang
        is due to start. It must also wait if the reservation no longer lets other gangs use those resources.
        """
        state, subject = self.state, self.subject
        assert self.places is not None
        candidate = candidate_of(state, self.lane, self.entry)
        # A reservation serves whichever gang with its request is first in line, not only the one it was made for.
        reservations = [
            other if other.victims else other._replace(entry=reserved_for(state, other, shape) or other.entry)
            for shape, other in state.reservations.items()
            if shape is not self.shape or not is_usable_by(other, self.lane)
        ]
        others = [other for other in reservations if other.victims or self._is_before(other, candidate)]
        holds = binding_holds(state, self.lane, self.live.row.priority)
        starving = [hold.reservation for hold in holds]
        others += starving
        delayed = conflicts(state, others, self.places, subject.ask)
        duration_ms = self.lane.kind.duration_ms
        ends_at_ms = self.now_ms + duration_ms if duration_ms else FOREVER_MS
        delayed = [other for other in delayed if ends_at_ms > other.start_at_ms or forbids_backfill(state, other)]
        size = len(self.places)
        if (
            not delayed
            or find_unreserved_places(state, others, self.shape, size, self.domains, self._models(size)) is not None
        ):
            requested = amounts_on(subject.ask, size, state.models_of(self.places, subject.ask))
            block = reserved_quota_block(state, others, self.tenant, requested)
            block = block or held_quota_block(state, holds, self.tenant, requested, ends_at_ms)
            if block is None and (block := kept_quota_block(state, self.kept, self.tenant, requested)) is not None:
                return self._held_for_recovery(f"the {block.resource} quota")
            if block is None:
                return Check(name="reservation", verdict="pass", detail="would not delay any reservation")
            return self._held(f"the {block.resource} quota that it needs is set aside for another gang")
        first = delayed[0]
        gang = self.visibility.entry(state, first.entry)
        if first.start_at_ms < FOREVER_MS and first not in starving:
            gang += f" (due to start {time_until_text(first.start_at_ms, self.now_ms)})"
        if first in starving:
            why = f"{gang} has waited so long that the scheduler is holding the nodes for it"
        elif first.victims:
            why = f"the free resources are needed by {gang}, for which other gangs are being preempted"
        elif not duration_ms:
            self.findings.lacks_duration = True
            why = f"it has no duration estimate, so starting it now could delay {gang}"
        elif FOREVER_MS in (first.start_at_ms, ends_at_ms):
            why = f"starting it now could delay {gang}, whose start time is unknown"
        elif ends_at_ms <= first.start_at_ms:
            why = f"{gang} has already been delayed, so no other gang may use its reserved nodes"
        else:
            delay = rounded_duration_text(ends_at_ms - first.start_at_ms)
            why = f"starting it now would delay {gang} by {delay}"
        return self._held(why, delayed_count=len(delayed))

    def _held_for_recovery(self, what: str = "") -> Check:
        self.findings.is_behind_recovery = True
        why = other_hold_text(self.state, self.kept, self.visibility, self.now_ms, what)
        if overridable_holds(self.state, self.lane, self.live)[1]:
            patience = duration_text(self.state.policy.patience_ms)
            why += f"; that gang is borrowing, so this one may take them after {patience} in the queue"
        return self._held(why)

    def _held(self, why: str, **facts: int) -> Check:
        self.findings.note("reservation", why)
        return Check(name="reservation", verdict="wait", detail=f"held back: {why}", facts=facts)

    def _is_before(self, reservation: Reservation, candidate: Candidate) -> bool:
        """Return whether the pending gang `candidate` must avoid delaying this reservation.

        It must if the gang with the reservation is ahead of it in the queue and the reservation is in force (see
        `backfill.is_enforced`). A recovering gang is ahead of all others, but behind them if it needs more replicas.
        """
        state = self.state
        if not is_enforced(state, reservation):
            return False
        if self.recovery is not None:
            return self.recovery.has_grown
        live = state.workflows.get(reservation.entry[ENTRY_WORKFLOW])
        if live is None:
            return False
        lane = state.lane_of(live, live.dag.names[reservation.entry[ENTRY_TASK]], False, reservation.entry[ENTRY_ITEM])
        return (
            item_key(reservation.entry) != item_key(candidate.entry)
            and candidate_of(state, lane, reservation.entry).urgency < candidate.urgency
        )

    def _preemption(self) -> Check:
        """Report the gangs that are being preempted for the item, or explain why there are none."""
        detail = "" if self.is_brief else self._why_no_preemption() + self._last_preemption_text()
        own = self._own_preemption()
        if own is not None:
            victims = [self.visibility.attempt(self.state, who) for who in own.victims if self.state.is_live(who)]
            when = time_until_text(own.start_at_ms, self.now_ms)
            verb = "is" if len(victims) == 1 else "are"
            who = f"{counted(len(victims), 'gang')} {verb} being preempted for it ({some(victims)})"
            detail = f"{who}, so it starts {when}"
            return Check(name="preemption", verdict="wait", detail=detail, facts={"victim_count": len(victims)})
        return Check(name="preemption", verdict="pass", detail=detail)

    def _last_preemption_text(self) -> str:
        """Say for which gang and by which rule the item was last preempted, or return "" if it was not."""
        key = self.live.row.id, self.subject.name, self.subject.number
        if key not in self.state.ready_queue.preempted_for:
            return ""
        gang, project, rule = self.state.ready_queue.preempted_for[key]
        sight = self.visibility
        gang = gang + sight.project_suffix(project) if sight.project(project) else "another tenant's gang"
        text = f"it was last preempted for {gang} ({RULE_NAMES[rule]})"
        self.findings.note("preemption", text)
        return f"; {text}"

    def _why_no_preemption(self) -> str:
        state, policy, block = self.state, self.state.policy, self.block
        if policy.preempt == "off":
            return "preemption is disabled"
        if block is None and self.places is not None:
            return "not needed"
        if not may_preempt(state, self.shape, self.live):
            return f"cannot preempt other gangs: {self._why_no_victims()}"
        if len(state.allocations) > MAX_ACTIVE_ATTEMPTS:
            return f"not checked, because more than {MAX_ACTIVE_ATTEMPTS:,} attempts are active"
        if block is None and self.reservation is None and self.recovery is None and not self.kept:
            return "it would not fit on the usable nodes even if all running gangs were preempted"
        if self._starts_soon():
            return f"not yet: enough resources should become free within {duration_text(policy.patience_ms)}"
        candidate = candidate_of(state, self.lane, self.entry)
        is_dirty = state.ready_queue.is_dirty
        with quota_set_aside(state, self.kept):
            plan = plan_preemption(state, candidate, self.domains, block, self.now_ms)
            is_too_early = plan == (None, None) and bool(next_unprotected_ms(state, self.now_ms))
            if is_too_early:
                plan = plan_preemption(state, candidate, self.domains, block, self.now_ms + policy.min_runtime_ms)
        state.ready_queue.is_dirty = is_dirty  # an explanation must not trigger a scheduling cycle
        self.can_preempt_later = plan != (None, None)
        if plan.yields_to is not None:
            text = f"held back: preempting would delay {self.visibility.entry(state, plan.yields_to.entry)}"
            self.findings.note("preemption", text)
            return text
        if plan.found is None:
            return NO_VICTIMS
        self.findings.preempts = "after-min-runtime" if is_too_early else "in-its-turn"
        return VICTIMS_TOO_YOUNG if is_too_early else WILL_PREEMPT

    def _why_no_victims(self) -> str:
        is_lent = any(lends(level, self.shape.asked) for level in self.tenant.chain())
        reason = (
            "its tenant would exceed its nominal quota"
            if is_lent
            else "no other tenant is borrowing its tenant's quota"
        )
        return reason + (", and its project has no lower-priority work" if self.state.policy.preempt == "all" else "")

    def _starts_soon(self) -> bool:
        """Return whether the item is expected to start without preemption before its patience runs out."""
        state = self.state
        deadline_ms = patience_deadline_ms(state, self.lane, self.entry, self.now_ms)
        if self.block is None or deadline_ms <= self.now_ms:
            return self.reservation is not None and self.reservation.start_at_ms <= deadline_ms
        with state.allocations.trial():  # discard the end times computed here, as `_forecast` does
            return bool(
                defer_preemption_until_ms(
                    state, self.shape, self.tenant, self.domains, self.block, self.now_ms, deadline_ms
                )
            )


def candidate_of(state: State, lane: Lane, entry: Entry) -> Candidate:
    """Wrap a queue entry in a `Candidate`, whose `urgency` can be compared to see which gang is scheduled first.

    `lane` is the sub-queue that holds the entry.
    """
    bonus = bonus_of(state, lane)
    return Candidate(path_of(state, lane.branch), entry[ENTRY_RANK] - (bonus.of(entry) if bonus else 0), entry, 0, lane)


def reserved_for(state: State, found: Reservation, shape: Shape) -> Entry | None:
    """Return the queue entry of the gang that will use the reservation `found`, or None if no pending gang can.

    The reservation goes to the first gang in the queue with the matching resource request (`shape`). This is not always
    the gang for which it was made, because that gang may have started elsewhere or been overtaken.
    """
    lanes = [lane for kind in state.ready_queue.kinds.values() if kind.shape is shape for lane in kind.lanes.values()]
    if found.lane is not None:
        lanes = [found.lane]
    heads = [head for head in (head_of(state, lane) for lane in lanes[:MAX_LANES]) if head is not None]
    ahead = min(
        (candidate_of(state, head.lane, head.entry) for head in heads),
        key=lambda candidate: candidate.urgency,
        default=None,
    )
    return ahead.entry if ahead is not None else None
