"""Let a gang take the resources of a recovery hold if it could have preempted the running gang.

    the pending gang has                    it overrides the hold
    a higher priority in the same project   at once, if `preempt = "all"` and the held gang is preemptible
    a stronger quota guarantee              after it has been queued for `patience_ms`

Overriding is the last resort, which a cycle tries after it has gone through the queue. The pending gang first uses free
resources, and preempts other gangs if it may.

A *lane* is one project's queue of similar gangs. A recovering gang has its own hold and overrides no others.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ffd.core._queue.groups import ENTRY_ITEM, ENTRY_TASK, ENTRY_WORKFLOW, Lane
from ffd.core._quota.admission import check_gang
from ffd.core._quota.guarantee import NONE, claims_of, common_ancestor, covers
from ffd.core._resources import amounts_on
from ffd.core._scheduler.backfill import Reservation, affinity_domains
from ffd.core._scheduler.parallel_preemption import is_preempting
from ffd.core._scheduler.precedence import choose_victims_around_holds
from ffd.core._scheduler.preemption import may_preempt
from ffd.core._scheduler.queue_order import Candidate, head_of
from ffd.core._scheduler.recovery_holds import RecoveryHold, active_holds, kept_quota_block, quota_set_aside
from ffd.core._scheduler.victim_rules import best_claims, next_unprotected_ms
from ffd.core._state.apply import State
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.model import AttemptId, Place


def overriding_gangs(state: State, now_ms: int) -> Iterator[tuple[Candidate, list[RecoveryHold]]]:
    """Yield (gang, holds that it may override now) for each pending gang that lacks capacity or quota.

    Only the first gang of each lane is considered. Gangs that are recovering or already preempting are left out.
    """
    if state.policy.preempt == "off":
        return
    holds = active_holds(state)
    if not holds:
        return
    tenants = [hold.live.tenant for hold in holds]
    for lane in list(state.ready_queue.lanes.values()):
        # Reclaiming needs a quota, and priority counts only within a project. Without fair share, lanes mix projects.
        may_be_entitled = lane.branch.tenant.has_quota or lane.branch.tenant in tenants or not state.is_fair
        if not may_be_entitled:
            continue
        is_recovering = lane.kind.shape.owner is not None
        if is_recovering or _has_chosen_victims(state, lane):
            continue
        candidate = head_of(state, lane)
        if candidate is None:
            continue
        live = state.workflows[candidate.entry[ENTRY_WORKFLOW]]
        overridden = _holds_overridable_now(state, candidate, live, now_ms)
        if overridden and _lacks_capacity_or_quota(state, lane, live, holds):
            yield candidate, overridden


def _holds_overridable_now(state: State, candidate: Candidate, live: LiveWorkflow, now_ms: int) -> list[RecoveryHold]:
    """Return the holds that a pending gang of the workflow `live` may override at `now_ms`.

    If the gang must wait longer before it may reclaim quota, ask the scheduler to check again at that time.
    """
    entry = candidate.entry
    outranked, reclaimable = overridable_holds(state, candidate.lane, live)
    queued_ms = live.waits_since_ms(live.dag.names[entry[ENTRY_TASK]], entry[ENTRY_ITEM]) or 0
    reclaim_at_ms = queued_ms + state.policy.patience_ms
    if reclaimable and now_ms < reclaim_at_ms:
        _check_again(state, reclaim_at_ms)
        return outranked
    return outranked + reclaimable


def overridable_holds(state: State, lane: Lane, live: LiveWorkflow) -> tuple[list[RecoveryHold], list[RecoveryHold]]:
    """Return two lists of holds that a gang in `lane`, from the workflow `live`, could override.

    The first lists the holds of gangs with a lower priority. The second lists the holds of gangs with a weaker quota
    guarantee. The caller must check `patience_ms` for the second list.
    """
    is_recovering = lane.kind.shape.owner is not None
    if is_recovering or state.policy.preempt == "off":
        return [], []
    holds = active_holds(state)
    outranked = [hold for hold in holds if _could_preempt_by_priority(state, hold, live)]
    return outranked, _holds_with_weaker_guarantee(state, lane, live, holds)


def _holds_with_weaker_guarantee(
    state: State, lane: Lane, live: LiveWorkflow, holds: Sequence[RecoveryHold]
) -> list[RecoveryHold]:
    """Return the `holds` whose quota guarantee is weaker than that of a gang in `lane`, from the workflow `live`.

    Two gangs' guarantees are compared at the closest common ancestor of their projects.
    """
    if not live.tenant.has_quota:
        return []
    with quota_set_aside(state, holds):
        guarantees = best_claims(state, lane.kind.shape, live.tenant)
    if not guarantees:
        return []
    reclaimable = []
    for hold in holds:
        ancestor = common_ancestor(live.tenant, hold.live.tenant)
        if guarantees.get(ancestor, NONE) > claims_of(hold.live.tenant, hold.usage).get(ancestor, NONE):
            reclaimable.append(hold)
    return reclaimable


def _could_preempt_by_priority(state: State, hold: RecoveryHold, live: LiveWorkflow) -> bool:
    """Return whether the workflow `live` could preempt the hold's gang by priority if that gang were running.

    A task with `preemptible: false` is protected, but only if its gang alone fits in its project's nominal quota.
    """
    if state.policy.preempt != "all" or hold.live.tenant is not live.tenant:
        return False
    is_protected = not hold.task.preemptible and covers(state.tenancy.tenant(hold.live.row.project), {}, hold.usage)
    return hold.live.row.priority < live.row.priority and not is_protected


def _has_chosen_victims(state: State, lane: Lane) -> bool:
    """Return whether victims have already been chosen for a gang in `lane`."""
    return any(found.victims and found.lane is lane for found in state.reservations.values())


def _lacks_capacity_or_quota(state: State, lane: Lane, live: LiveWorkflow, holds: Sequence[RecoveryHold]) -> bool:
    """Return whether a gang lacks capacity or quota, counting the quota of `holds` as used.

    A gang that only waits behind a reservation is not blocked, and therefore may not override a hold.
    """
    shape = lane.kind.shape
    if state.capacity.version in (shape.blocked_at, lane.blocked_at):
        return True  # The gang did not fit, and the free capacity has not changed since.
    with quota_set_aside(state, holds):
        return check_gang(state.tenancy, live.tenant, shape.ask, shape.sizes()[-1]) is not None  # at its smallest size


def _check_again(state: State, at_ms: int) -> None:
    """Make the scheduler check the recovery holds again no later than `at_ms`. Do nothing in a dry run."""
    queue = state.ready_queue
    if not queue.journal.is_open:
        queue.recovery_check_ms = min(queue.recovery_check_ms, at_ms)


def victims_beside(state: State, candidate: Candidate, kept: Sequence[RecoveryHold], now_ms: int) -> Reservation | None:
    """Choose running attempts to preempt for a gang that does not fit even after overriding holds.

    `kept` lists the holds that the gang must still respect. Return a reservation that names the victims. Return None
    if the gang may not preempt, is already preempting, or finds no victims.

    After a failed search, schedule another check if an attempt is still protected by `min_runtime_ms`. Otherwise, cache
    the failure until the allocations, nodes or tenant settings change. A dry run does neither.
    """
    live = state.workflows[candidate.entry[ENTRY_WORKFLOW]]
    shape = candidate.lane.kind.shape
    # The suffix separates these failures from those of ordinary searches, which share the cache.
    cache_key = (f"{live.tenant.path} with {len(kept)} holds", live.row.priority)
    versions = state.allocations.gpu_version, state.capacity.inventory_version, state.tenancy.rules_count
    is_dry_run = state.ready_queue.journal.is_open
    if not is_dry_run and shape.has_search_failed(cache_key, versions, state.allocations.version):
        return None
    if is_preempting(state, shape) or not may_preempt(state, shape, live):
        return None
    found = _search_victims(state, candidate, live, kept, now_ms)
    if found is not None:
        return found
    unprotected_ms = next_unprotected_ms(state, now_ms)
    if unprotected_ms:
        _check_again(state, unprotected_ms)
    elif not is_dry_run:
        shape.record_failed_search(cache_key, versions, state.allocations.version)
    return None


def _search_victims(
    state: State, candidate: Candidate, live: LiveWorkflow, kept: Sequence[RecoveryHold], now_ms: int
) -> Reservation | None:
    """Search for attempts that a gang of the workflow `live` can preempt, counting the `kept` holds' quota as used.

    Return a reservation that names the victims, or None.
    """
    shape = candidate.lane.kind.shape
    name = live.dag.names[candidate.entry[ENTRY_TASK]]
    domains = affinity_domains(state, live, live.dag.tasks[name])
    with quota_set_aside(state, kept):
        block = check_gang(state.tenancy, live.tenant, shape.ask, shape.sizes()[-1])  # at its smallest size
        return choose_victims_around_holds(state, candidate, live, domains, block, now_ms)


def holds_ended_by(
    state: State, candidate: Candidate, places: tuple[Place, ...], overridden: Sequence[RecoveryHold]
) -> tuple[AttemptId, ...]:
    """Return the failed attempts whose holds, among `overridden`, end if the gang starts at `places`.

    A hold ends if the gang takes one of its nodes or needs its quota. It does not end if the gang only takes a node
    that the hold was waiting for, because another node can serve as the replacement.
    """
    ask = candidate.lane.kind.shape.ask
    tenant = state.workflows[candidate.entry[ENTRY_WORKFLOW]].tenant
    requested = amounts_on(ask, len(places), state.models_of(places, ask))
    nodes = {place.node for place in places}  # membership tests only
    ended = [hold for hold in overridden if any(name in nodes for name in hold.by_node)]
    # End further holds, last one first, until the gang has enough quota.
    for hold in reversed(overridden):
        remaining = [other for other in active_holds(state) if other not in ended]
        lacks_quota = kept_quota_block(state, remaining, tenant, requested) is not None
        if lacks_quota and hold not in ended and common_ancestor(tenant, hold.live.tenant).has_quota:
            ended.append(hold)
    return tuple(hold.attempt for hold in ended)
