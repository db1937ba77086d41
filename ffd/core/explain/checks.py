"""Why a ready item is not running: the checks of admission and placement in their order, with numbers, computed on
demand by the functions that decide. Nothing is stored for it, and its cost does not grow with what waits.

Called by `views` (ffd why) and `whatif`. What others have is told to those only who may see it (`Visibility`).
Never here: whether it may start at all (admissible), how far a gang is from fitting (nearest), what would help
(whatif).
"""

from __future__ import annotations

from typing import NamedTuple

from ffd.core.explain.admission_checks import enabled, parallel, quota, suspended
from ffd.core.explain.shortfall import (
    Nearest,
    basis_of,
    holder_pages,
    holders_for,
    holders_on,
    is_kept,
    nearest,
)
from ffd.core.model import Place
from ffd.core.pages import Check, HolderPage
from ffd.core.queue.groups import (
    ENTRY_RANK,
    ENTRY_TASK,
    ENTRY_WORKFLOW,
    Entry,
    Lane,
    Shape,
    item_key,
)
from ffd.core.quota.admission import QuotaBlock, allowed_models
from ffd.core.resources import MODEL_PREFIX
from ffd.core.scheduler.backfill import (
    Reservation,
    binds,
    conflicts,
    followed_domains,
    is_closed,
    is_for,
    places_beside,
)
from ffd.core.scheduler.end_times import FOREVER_MS
from ffd.core.scheduler.feasibility import closed_hosts, never_fits, never_fits_open, unfit_counts
from ffd.core.scheduler.fit_index import Models
from ffd.core.scheduler.node_expiry import lasting_nodes, reserve_lasting
from ffd.core.scheduler.pending_item import Subject, Visibility, about_text, entry_of, in_text
from ffd.core.scheduler.placement import find_places
from ffd.core.scheduler.preemption import choose_victims, lends, may_preempt, patient_until_ms
from ffd.core.scheduler.queue_order import Candidate, head_of, path_of
from ffd.core.scheduler.queue_position import Ahead, ahead_of, ahead_text
from ffd.core.state.apply import State
from ffd.core.text import counted, duration_text, some

LANES_MOST_COUNT = 1_000  # that are asked for the first of a kind
HOLDERS_MOST_COUNT = 20_000  # beyond so many attempts no forecast is made on demand, and no preemption tried


class Found(NamedTuple):
    """What the checks of one item came to. `reason`: the one that the answer comes from; "" = nothing says no.
    `reservation`: its own, or what it would be."""

    checks: tuple[Check, ...]
    reason: str
    ahead: Ahead | None
    holders: tuple[HolderPage, ...]
    reservation: Reservation | None

    def check(self, name: str) -> Check | None:
        return next((check for check in self.checks if check.name == name), None)


def examine(state: State, it: Subject, sight: Visibility, now_ms: int) -> Found:
    """All checks of a ready item, in the order in which the scheduler makes them."""
    with lasting_nodes(state, it.live, it.task, now_ms):
        return _Examination(state, it, sight, now_ms).made()


def in_brief(state: State, it: Subject, now_ms: int) -> str:
    """The reason that `examine` finds, in a few words that anybody may read. Costs a small part of it."""
    examination = _Examination(state, it, Visibility(state, frozenset(), it.live.row.project), now_ms, is_brief=True)
    with lasting_nodes(state, it.live, it.task, now_ms):
        found = examination.made()
    check = found.check(found.reason)
    if found.reason == "quota" and examination.block is not None:
        return examination.block.text()
    return IN_BRIEF.get(found.reason) or (check.detail if check is not None else "next cycle")


PLURALS = {"is": "are", "has": "have", "offers": "offer", "ends": "end"}  # verbs of why nodes are no use
HARD = ("workflow", "max_parallel", "tenant")  # whoever fails one of these is not in the queue
IN_BRIEF = {
    "space": "not enough free resources",
    "reservation": "held back: it would delay a gang ahead of it",
    "preemption": "others are being stopped to make room",
}


class _Examination:
    """One item, looked at as a cycle would. `is_brief`: only what decides, not who is ahead, who holds what is missing,
    or when it will start."""

    def __init__(self, state: State, it: Subject, sight: Visibility, now_ms: int, *, is_brief: bool = False) -> None:
        self.is_brief = is_brief
        self.state, self.it, self.sight, self.now_ms = state, it, sight, now_ms
        self.live, self.tenant, self.sizes = it.live, it.live.tenant, it.sizes()
        self.lane: Lane = state.lane_for(it.live, it.task, it.is_small)
        self.shape = self.lane.kind.shape
        self.domains = followed_domains(state, it.live, it.task)
        self.entry: Entry = entry_of(state, it, self.lane)
        self.block: QuotaBlock | None = None
        self.places: tuple[Place, ...] | None = None
        self.near: Nearest | None = None
        self.reservation: Reservation | None = None  # its own, or what it would be
        self.is_own = False
        self.holders: tuple[HolderPage, ...] = ()

    def made(self) -> Found:
        state, it = self.state, self.it
        found = [suspended(self.live), parallel(it), enabled(self.tenant), self._quota()]
        is_queued = all(check.verdict == "pass" for check in found[:3])
        ahead = ahead_of(state, self.lane, it, self.sight) if is_queued and not self.is_brief else None
        found += [self._order(ahead), self._cluster(), self._space()]
        if is_queued and all(check.verdict != "fail" for check in found):
            found += [self._reservation(), self._preemption()]
        if not state.lanes.journal.is_open and not self.is_brief:
            state.lanes.drop_empty()  # the lane of an item that is not queued was made to look at it
        return Found(tuple(found), self._reason(found), ahead, self.holders, self.reservation)

    def _reason(self, found: list[Check]) -> str:
        """The order stands in the way only of what nothing else does."""
        no = {check.name: check.verdict for check in found if check.verdict != "pass"}
        first = next((name for name in HARD if name in no), "")
        if first or "fail" in no.values():
            return first or next(name for name, verdict in no.items() if verdict == "fail")
        for name in ("preemption", "quota", "cluster", "space", "reservation", "order"):
            if name in no:
                return name
        return ""

    # --------------------------------------------------------------------------------------------------------- may it

    def _quota(self) -> Check:
        check, self.block = quota(self.state.tenancy, self.it, self.sizes[-1])
        if self.block is not None and not self.is_brief:
            self.holders = self._quota_holders(self.block)
        return check

    def _quota_holders(self, block: QuotaBlock) -> tuple[HolderPage, ...]:
        """Who holds what the level that says no has."""
        state = self.state
        if len(state.holders) > HOLDERS_MOST_COUNT:
            return ()
        model = block.resource.removeprefix(MODEL_PREFIX) if block.resource.startswith(MODEL_PREFIX) else ""
        below = [
            attempt
            for attempt, running, live in state.reserved()
            if any(level.path == block.tenant for level in live.tenant.chain())
            and (not model or model in running.models)
        ]
        return holder_pages(state, below, self.sight, self.now_ms)

    # -------------------------------------------------------------------------------------------------- when, and where

    def _order(self, ahead: Ahead | None) -> Check:
        if ahead is None:
            return Check(name="order", verdict="pass", detail="it is not in the queue")
        is_next = not ahead.before_count
        return Check(name="order", verdict="pass" if is_next else "wait", detail=ahead_text(ahead), facts=ahead.facts())

    def _cluster(self) -> Check:
        """Could the cluster take it, were it empty?"""
        state, it = self.state, self.it
        never = never_fits(state, it.task)
        if self.is_brief and not never and not (state.space.closed or state.space.unwell):
            return Check(name="cluster", verdict="pass", detail="")
        unfit = unfit_counts(state, it.ask)
        count = len(state.space.nodes)
        facts = {"node_count": count, "unfit": unfit}
        if never:
            return Check(name="cluster", verdict="fail", detail=f"will never run here: {never}", facts=facts)
        told = ", ".join(f"{number} {why if number == 1 else _of_many(why)}" for why, number in unfit.items())
        closed = never_fits_open(state, it.task)
        if closed:
            shut = some(closed_hosts(state, it.ask))
            is_marked = state.space.unwell or any(state.health.mark(name).is_closed for name in state.space.closed)
            which = "nodes that take no new work" if is_marked else "nodes that end too early for it"
            detail = f"only on {which} ({shut})"
            detail += "" if self.is_brief else f": {closed}; of {counted(count, 'node')}, {told}"
            return Check(name="cluster", verdict="wait", detail=detail, facts=facts)
        usable = count - sum(unfit.values())
        detail = f"{usable} of {counted(count, 'node')} could host a replica" + (f"; {told}" if told else "")
        return Check(name="cluster", verdict="pass", detail=detail, facts=facts)

    def _models(self, size: int) -> Models:
        return allowed_models(self.state.tenancy, self.tenant, self.it.ask, size)

    def _space(self) -> Check:
        state, it = self.state, self.it
        if self.is_brief and state.space.version in (self.shape.blocked_at, self.lane.blocked_at):
            return Check(name="space", verdict="wait", detail="")  # a cycle found that out,
        if self.is_brief and self._is_held():
            return Check(name="space", verdict="pass", detail="")  # or this
        for size in self.sizes:
            self.places = find_places(state.space, it.ask, it.task.gang, size, self.domains, self._models(size))
            if self.places is not None:
                nodes = list(dict.fromkeys(place.node for place in self.places))
                facts = {"replicas": size, "nodes": nodes[:100]}
                return Check(name="space", verdict="pass", detail=f"fits now on {some(nodes)}", facts=facts)
        if self.is_brief:
            return Check(name="space", verdict="wait", detail="")
        self.near = nearest(state, it, self.domains, self._models(self.sizes[-1]))
        detail = self.near.detail + self._patience()
        if not self.holders:
            self.holders = holders_on(state, self.near.nodes, self.sight, self.now_ms)
        return Check(name="space", verdict="wait", detail=detail, facts=self.near.facts)

    def _patience(self) -> str:
        """When an elastic gang will be content with less."""
        gang, since_ms = self.it.task.gang, self.live.waits_since_ms(self.it.name, self.it.number)
        if not gang.min_replicas or self.it.is_small or since_ms is None:
            return ""
        return f"; accepts {gang.min_replicas} {in_text(since_ms + gang.wait_ms, self.now_ms)}"

    # ----------------------------------------------------------------------------------------- reservation, preemption

    def _reservation(self) -> Check:
        """Has it one; or must it leave alone what somebody else's needs?"""
        if self.block is None and self.places is not None:
            return self._held_back()
        if self.is_brief:
            return Check(name="reservation", verdict="wait" if self._is_held() else "pass", detail="")
        held = self.state.reservations.get(self.shape)
        first = reserved_for(self.state, held, self.shape) if held is not None else None
        self.is_own = first is not None and item_key(first) == item_key(self.entry)
        if held is not None and self.is_own and (held.victims or is_kept(self.state, held, self.now_ms)):
            self.reservation = held
            self.holders = holders_for(self.state, held, self.sight, self.now_ms) or self.holders
            nodes = list(dict.fromkeys(place.node for place in held.places))
            facts = {"nodes": nodes[:100], "start_at_ms": _known(held.start_at_ms)}
            detail = f"it has one on {some(nodes)}: {self._start_text(held)}"
            return Check(name="reservation", verdict="pass", detail=detail, facts=facts)
        if self.block is not None:
            return Check(name="reservation", verdict="pass", detail="none: its quota does not allow one")
        self.reservation = self._forecast()
        if self.reservation is not None and not self.holders:
            self.holders = holders_for(self.state, self.reservation, self.sight, self.now_ms)
        when = self._start_text(self.reservation) if self.reservation else "no estimate"
        facts = {"start_at_ms": _known(self.reservation.start_at_ms)} if self.reservation else {}
        return Check(name="reservation", verdict="pass", detail=f"none: {self._why_none(first)}; {when}", facts=facts)

    def _is_held(self) -> bool:
        """Did a cycle find, as things still are, that the first of its kind would fit, but delay others?"""
        return self.lane.kind.held_at == (self.state.space.version, self.state.lanes.stamp)

    def _why_none(self, first: Entry | None) -> str:
        """`first`: for whom the one of its kind is."""
        policy = self.state.policy
        if self.is_own:
            return "others ahead of it took what was reserved for it"
        if first is not None:
            return f"that of its kind is for {self.sight.entry(self.state, first)}, which is ahead of it"
        if not policy.backfill:
            return "nothing may overtake it"
        count = self.state.reservations_most_count
        if len(self.state.reservations) >= count:
            return f"all {count} are for gangs ahead of it" if count > 1 else "the only one is for a gang ahead of it"
        return "nothing else waits that could overtake it"

    def _forecast(self) -> Reservation | None:
        state, models = self.state, self._models(self.sizes[-1])
        if len(state.holders) > HOLDERS_MOST_COUNT:
            return None
        with state.holders.trial():  # ends that are worked out now are not those that a cycle would keep
            return reserve_lasting(state, self.entry, self.shape, self.domains, models, self.now_ms)

    def _start_text(self, found: Reservation) -> str:
        """When it starts, and how that is known."""
        state = self.state
        if found.victims:
            when = in_text(found.start_at_ms, self.now_ms)
            return f"it starts {when} at the latest, when what is being stopped for it has ended"
        running = [who for who in found.counts_on if state.is_live(who)]
        if found.start_at_ms >= FOREVER_MS:
            unknown = [self.sight.attempt(state, who) for who in running if not basis_of(state, who)]
            left = max(0, state.policy.overtakes_count - (state.lanes.admitted_count - found.made_at_count))
            kept = f"; after {counted(left, 'more start')} its place is reserved" if left and self.is_own else ""
            return f"no estimate: it is not known how long {some(unknown) or 'what runs there'} will take{kept}"
        names = [self.sight.attempt(state, who) for who in running]
        known = [word for who in running if (word := basis_of(state, who))]
        basis = f" ({' and '.join(dict.fromkeys(known))} durations)" if known else ""
        when = in_text(found.start_at_ms, self.now_ms)
        late = ""
        if found.late_nodes:
            late = f"; postponed, because something on {some([*found.late_nodes])} ran longer than expected"
        ends = f"{some(names)} {'end' if len(names) > 1 else 'ends'}" if names else "what runs there ends"
        return f"expected start {when}, when {ends}{basis}{late}"

    def _held_back(self) -> Check:
        """There is room. Would it delay a gang that comes first?"""
        state, it = self.state, self.it
        assert self.places is not None
        mine = candidate_of(state, self.lane, self.entry)
        others = [
            found
            for shape, found in state.reservations.items()
            if (shape is not self.shape or not is_for(found, self.lane))
            and (found.victims or self._is_before(found, mine))
        ]
        delayed = conflicts(state, others, self.places, it.ask)
        duration_ms = self.lane.kind.duration_ms
        ends_at_ms = self.now_ms + duration_ms if duration_ms else FOREVER_MS
        delayed = [found for found in delayed if ends_at_ms > found.start_at_ms or is_closed(state, found)]
        size = len(self.places)
        if not delayed or places_beside(state, others, self.shape, size, self.domains, self._models(size)) is not None:
            return Check(name="reservation", verdict="pass", detail="it delays no reservation")
        first = delayed[0]
        if FOREVER_MS in (first.start_at_ms, ends_at_ms):
            by = "for an unknown time: " + (
                "it is not known how long it runs" if not duration_ms else "it is not known when that starts"
            )
        elif ends_at_ms <= first.start_at_ms:
            by = "and which nothing overtakes any more, because its start was postponed"
        else:
            by = f"by {about_text(ends_at_ms - first.start_at_ms)}"
        start = (
            "" if first.start_at_ms >= FOREVER_MS else f", which is to start {in_text(first.start_at_ms, self.now_ms)}"
        )
        detail = f"held back: on the free nodes it would delay {self.sight.entry(state, first.entry)}{start}, {by}"
        return Check(name="reservation", verdict="wait", detail=detail, facts={"delayed_count": len(delayed)})

    def _is_before(self, found: Reservation, mine: Candidate) -> bool:
        """Does this reservation's gang come first in the order, as it is now?"""
        state = self.state
        if not binds(state, found):
            return False
        live = state.workflows.get(found.entry[ENTRY_WORKFLOW])
        if live is None:
            return False
        lane = state.lane_of(live, live.dag.names[found.entry[ENTRY_TASK]], False)
        return (
            item_key(found.entry) != item_key(mine.entry)
            and candidate_of(state, lane, found.entry).urgency < mine.urgency
        )

    def _preemption(self) -> Check:
        """Is anything due to it that others must give back; and if so, why does nobody?"""
        detail = "" if self.is_brief else self._why_no_preemption()
        own = self.state.reservations.get(self.shape)
        if own is not None and own.victims and item_key(own.entry) == item_key(self.entry):
            going = [self.sight.attempt(self.state, who) for who in own.victims if self.state.is_live(who)]
            when = in_text(own.start_at_ms, self.now_ms)
            verb = "is" if len(going) == 1 else "are"
            who = f"{counted(len(going), 'gang')} {verb} being stopped to make room for it ({some(going)})"
            detail = f"{who}: it starts {when}"
            return Check(name="preemption", verdict="wait", detail=detail, facts={"victim_count": len(going)})
        return Check(name="preemption", verdict="pass", detail=detail)

    def _why_no_preemption(self) -> str:
        state, policy, block = self.state, self.state.policy, self.block
        if policy.preempt == "off":
            return "switched off"
        if block is None and self.places is not None:
            return "not needed"
        if len(state.holders) > HOLDERS_MOST_COUNT or not may_preempt(state, self.shape, self.live):
            return f"nothing may be stopped for it: {self._why_nobody()}"
        if block is None and self.reservation is None:
            return "even if everything running stopped, it would not fit"
        if self._starts_soon():
            return f"not needed: it starts within {duration_text(policy.patience_ms)} anyway"
        candidate = candidate_of(state, self.lane, self.entry)
        is_dirty = state.lanes.is_dirty
        found = choose_victims(state, candidate, self.live, self.domains, block, self.now_ms)
        state.lanes.is_dirty = is_dirty  # to look asks for no cycle
        if found is None:
            return "stopping what may be stopped would not be enough, or it is ending anyway"
        return "others will be stopped for it when it is its turn"

    def _why_nobody(self) -> str:
        is_lent = any(lends(level, self.shape.asked) for level in self.tenant.chain())
        due = "its tenant would exceed its guaranteed quota" if is_lent else "none of its guaranteed quota is lent out"
        return due + (", nothing in its project has a lower priority" if self.state.policy.preempt == "all" else "")

    def _starts_soon(self) -> bool:
        """By itself, within the patience of the policy?"""
        state = self.state
        if self.block is None:
            known = self.reservation
            return known is not None and known.start_at_ms <= self.now_ms + state.policy.patience_ms
        with state.holders.trial():  # as in a forecast
            return bool(patient_until_ms(state, self.shape, self.tenant, self.domains, self.block, self.now_ms))


def _of_many(why: str) -> str:
    """`have the taint dimm`, of `has the taint dimm`."""
    verb, _, rest = why.partition(" ")
    return f"{PLURALS.get(verb, verb)} {rest}"


def candidate_of(state: State, lane: Lane, entry: Entry) -> Candidate:
    """An entry as the order compares it; what waiting earned it is left out."""
    return Candidate(path_of(state, lane.branch), entry[ENTRY_RANK], entry, 0, lane)


def reserved_for(state: State, found: Reservation, shape: Shape) -> Entry | None:
    """Who will use this reservation: the first of its kind, as the order is now. The one for which it was made may have
    started elsewhere, or have been overtaken by one that was stopped and waits again. None: nobody waits for it."""
    lanes = [lane for kind in state.lanes.kinds.values() if kind.shape is shape for lane in kind.lanes.values()]
    if found.lane is not None:
        lanes = [found.lane]
    heads = [head for head in (head_of(state, lane) for lane in lanes[:LANES_MOST_COUNT]) if head is not None]
    ahead = min(
        (candidate_of(state, head.lane, head.entry) for head in heads), key=lambda one: one.urgency, default=None
    )
    return ahead.entry if ahead is not None else None


def _known(at_ms: int) -> int:
    return at_ms if at_ms < FOREVER_MS else 0
