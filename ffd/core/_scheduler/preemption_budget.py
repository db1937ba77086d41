"""Limit the searches for preemption victims, in each scheduling cycle and in each second.

A search is expensive and usually fails. A cycle therefore runs only a few searches, and at most one for each
combination of tenant, resource request and priority. It skips searches that are known to fail. A failure that may
depend on the gang's duration, such as one caused by a reservation, counts only for the gang's own lane.

For example, if six different gangs could preempt, the first four get a search and the other two wait for the next
cycle. If a search for a GPU gang fails, the failure is cached until allocations, nodes or quotas change. That gang then
needs no search in the next cycle, which leaves the budget to the other two.

On a busy cluster, allocations change in every step, so the cache does not help. Searches that lead to no preemption
therefore also have two rate limits (see `SearchRate`): one for the front of the queue, and one for the postponed lanes,
which take turns. Neither can use up the other's searches, so every postponed lane gets its search.

A lane is *postponed* if it needed a search when none was left. A *check* examines a lane after the cycle has gone
through the queue, and may lead to a search. `lane` and `live` are the queue and the workflow of the pending gang.

`shape` is the gang's resource request. A dry run ignores the cache and the rate limits.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from operator import attrgetter

from ffd.core._queue.groups import ANY_STAMP, NEVER, Lane, Shape
from ffd.core._quota.admission import QuotaBlock, possible_usages
from ffd.core._quota.guarantee import NONE, Claims, claims_of
from ffd.core._quota.tenant_tree import Tenant
from ffd.core._scheduler.fit.fit_index import has_non_gpu_bottleneck
from ffd.core._scheduler.preemption import may_preempt
from ffd.core._scheduler.victim_rules import best_claims, next_unprotected_ms
from ffd.core._state.apply import State
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.spec import Resources

MAX_SEARCHES_PER_CYCLE = 4  # The gangs at the front of the queue get these searches.
MAX_CHECKS_PER_CYCLE = 500  # lanes examined outside the queue order, most of which need no search


class VictimSearchBudget:
    """A limit on how many searches for preemption victims one scheduling cycle may run.

    Failed searches are cached so that later cycles can skip them. A dry run uses neither the cache nor the rate limits.
    """

    def __init__(self, state: State) -> None:
        self.left_count = MAX_SEARCHES_PER_CYCLE if state.policy.preempt != "off" else 0
        self.failed = FailedVictimSearches(state)
        self._state = state
        self._is_dry_run = state.ready_queue.journal.is_open
        self._rate = state.ready_queue.front_search_rate
        self._was_rate_limited = False
        self._checks_count = 0
        self._searched: dict[tuple[Tenant, Shape, int], None] = {}  # membership tests only
        self._postponed: dict[Lane, None] = {}  # lanes skipped because the budget ran out

    def begin(self, lane: Lane, live: LiveWorkflow, now_ms: int) -> bool:
        """Return whether to search for preemption victims now, for a gang of the workflow `live` in the queue `lane`.

        If so, deduct one search from the budget. Return False if preemption is off, the search would be redundant, the
        gang may not preempt, or no search is left. In the last case, record the lane as postponed.
        """
        if self._state.policy.preempt == "off":
            return False
        shape = lane.kind.shape
        self._postponed.pop(lane, None)
        if not self._is_dry_run and self._is_known_to_fail(lane, live):
            self.failed.add(live.tenant, shape, live.row.priority)
            return False
        if self._is_searched_or_deferred(shape, live, now_ms):
            return False
        if not may_preempt(self._state, shape, live):
            self._record_not_entitled(lane, live)
            return False
        self.note_entitled(lane, now_ms)
        if not self._has_search_left():
            self._postponed[lane] = None
            return False
        self._deduct_search(lane, live, now_ms)
        return True

    def _is_searched_or_deferred(self, shape: Shape, live: LiveWorkflow, now_ms: int) -> bool:
        """Return whether the search for this tenant, request and priority has run in this cycle or is not due yet."""
        priority = live.row.priority
        if (live.tenant, shape, priority) in self._searched:
            return True
        return not self._is_dry_run and shape.is_search_deferred((live.tenant.path, priority), self._versions(), now_ms)

    def _record_not_entitled(self, lane: Lane, live: LiveWorkflow) -> None:
        """Record that a gang may not preempt. Reset its `patience_ms` period, unless a later check is scheduled."""
        if not self._is_dry_run and not self._state.ready_queue.preemption_deferred.get(lane):
            lane.entitled_at_ms = NEVER
        self._remember_no_victims(lane.kind.shape, live, has_searched=False)

    def _deduct_search(self, lane: Lane, live: LiveWorkflow, now_ms: int) -> None:
        """Count a search against the budget and the rate limit. It counts as unsuccessful until `record_success`."""
        self._searched[live.tenant, lane.kind.shape, live.row.priority] = None
        self.left_count -= 1
        if not self._is_dry_run:
            self._rate.charge(now_ms)
            lane.has_preempted = False

    def _is_known_to_fail(self, lane: Lane, live: LiveWorkflow) -> bool:
        """Return whether a search is known to fail, either for all similar gangs of the tenant or for this lane."""
        shape = lane.kind.shape
        versions = self._versions()
        stamp = self._state.allocations.version
        if shape.has_search_failed((live.tenant.path, live.row.priority), versions, stamp):
            return True
        return shape.has_search_failed((lane, live.row.priority), versions, stamp)

    def record_success(self, lane: Lane) -> None:
        """Record that the last search led to a preemption, so that it does not count against the rate limit."""
        if not self._is_dry_run:
            self._rate.refund()
            lane.has_preempted = True

    def lanes_to_check(self) -> list[Lane]:
        """List the lanes that are due for a preemption check, oldest first.

        Lanes whose last search succeeded go before all others. Otherwise, a lane with many gangs would wait for all
        other lanes after each preemption.
        """
        return sorted(self._state.ready_queue.preemption_checks, key=attrgetter("has_preempted"), reverse=True)

    def _has_search_left(self) -> bool:
        """Return whether the budget and the rate limit allow a search. Remember if only the rate limit forbids it."""
        is_allowed = self._rate.allows(self._state.now_ms, has_backlog=self._state.ready_queue.has_input_backlog)
        if self.left_count and not self._is_dry_run and not is_allowed:
            self._was_rate_limited = True
            return False
        return bool(self.left_count)

    def is_postponed(self, lane: Lane, unchecked: Container[Lane]) -> bool:
        """Return whether a rate limit has kept `lane` from getting its search in this cycle.

        `unchecked` holds the lanes that are due for a check that the cycle has not reached.
        """
        return self._was_rate_limited and (lane in self._postponed or lane in unchecked)

    def note_entitled(self, lane: Lane, now_ms: int) -> None:
        """Record when a lane's gangs first had the right to preempt, which starts their `patience_ms` period."""
        if not self._is_dry_run and lane.entitled_at_ms == NEVER:
            lane.entitled_at_ms = now_ms

    def allow_check(self) -> bool:
        """Return whether the cycle may examine one more lane after it has gone through the queue.

        These lanes get at least one search and have their own rate limit, so that the front of the queue cannot use up
        every cycle's budget.

        Each call counts as one check, and makes the cycle's remaining searches use the rate limit for checks.
        """
        self._rate = self._state.ready_queue.check_search_rate
        is_first_check = self._checks_count == 0
        if is_first_check and self._state.policy.preempt != "off":
            self.left_count = max(self.left_count, 1)
        self._checks_count += 1
        if self._checks_count > MAX_CHECKS_PER_CYCLE:
            self.left_count = 0
        return self._has_search_left()

    def wait(self, lane: Lane, live: LiveWorkflow, until_ms: int) -> None:
        """Defer the gang's next victim search until `until_ms`, because it should start soon without preemption."""
        if not self._is_dry_run:
            self._state.ready_queue.preemption_deferred[lane] = until_ms
            lane.kind.shape.defer_search((live.tenant.path, live.row.priority), until_ms, self._versions())

    def check_again(self, lane: Lane, live: LiveWorkflow, at_ms: int) -> None:
        """Request a preemption check for a lane at `at_ms` if its gangs may be entitled to preempt. 0 means never."""
        if at_ms and not self._is_dry_run and may_preempt(self._state, lane.kind.shape, live):
            self._state.ready_queue.preemption_deferred[lane] = at_ms

    def record_no_victims(
        self,
        lane: Lane,
        live: LiveWorkflow,
        block: QuotaBlock | None,
        now_ms: int,
        *,
        has_yielded: bool,
        has_excluded_nodes: bool,
    ) -> None:
        """Record that a search found no victims, and decide when to search again.

        The failure normally counts for all of the tenant's gangs with this request and priority. It counts for this
        lane alone in these cases:

        * `has_yielded`: the gang could have preempted, but would have delayed a reservation.
        * `has_excluded_nodes`: the search left out nodes that a similar gang might use.
        * Nodes are on hold for a starving gang.

        If `min_runtime_ms` still protects an attempt from preemption, search again when that protection ends. `block`
        is the quota that blocks the gang, or None if it lacks capacity.
        """
        if has_yielded:
            self.record_yield(lane)
        unprotected_ms = next_unprotected_ms(self._state, now_ms)
        concerns_only_lane = has_yielded or has_excluded_nodes or bool(self._state.ready_queue.holds)
        if concerns_only_lane:
            self.record_lane_failure(lane, live)
            self.check_again(lane, live, unprotected_ms)
        elif unprotected_ms:
            self.wait(lane, live, unprotected_ms)
        else:
            self.record_failure(lane, live, block)

    def record_failure(self, lane: Lane, live: LiveWorkflow, block: QuotaBlock | None) -> None:
        """Record a failed victim search. `block` is the quota that blocks the gang, or None if it lacks capacity."""
        self._remember_no_victims(lane.kind.shape, live, has_searched=True)
        if block is not None and not self._is_dry_run:
            self._state.ready_queue.preemption_failed[lane] = self._state.capacity.version

    def record_lane_failure(self, lane: Lane, live: LiveWorkflow) -> None:
        """Record a failed search that could succeed for the same request in another lane, such as a shorter gang."""
        shape = lane.kind.shape
        priority = live.row.priority
        self.failed.add(live.tenant, shape, priority)
        self._searched.pop((live.tenant, shape, priority), None)  # Other lanes may still search in this cycle.
        if not self._is_dry_run:
            shape.record_failed_search((lane, priority), self._versions(), self._state.allocations.version)

    def record_yield(self, lane: Lane) -> None:
        """Record that only a reservation keeps a gang from preempting, so that it tries again if the queue changes."""
        if not self._is_dry_run:
            self._state.ready_queue.preemption_yielded[lane] = self._state.ready_queue.stamp

    def postponed_lanes(self, news: Iterable[Lane]) -> dict[Lane, None]:
        """Return the groups of pending gangs (lanes) that got no search for preemption victims for lack of budget.

        Call this at the end of the cycle. `news` holds the lanes that were due for a preemption check but that the
        cycle did not reach. The result is empty if the budget did not run out.
        """
        is_exhausted = self._was_rate_limited or (not self.left_count and self._state.policy.preempt != "off")
        if not is_exhausted:
            return {}
        # A lane that has left the ready queue is no longer attached to its branch.
        return {lane: None for lane in (*news, *self._postponed) if lane.branch.lane is lane}

    def _versions(self) -> tuple[int, int, int]:
        """Return the change counters of the GPU allocations, the node inventory and the tenant settings.

        A cached search result is compared with these counters to detect whether it is outdated.
        """
        state = self._state
        return state.allocations.gpu_version, state.capacity.inventory_version, state.tenancy.rules_count

    def _remember_no_victims(self, shape: Shape, live: LiveWorkflow, *, has_searched: bool) -> None:
        """Record that a gang has no preemption victims. For a GPU gang, cache this result for later cycles too.

        `has_searched` is True if a search ran and failed, and False if the gang was not entitled to preempt at all.
        """
        state = self._state
        self.failed.add(live.tenant, shape, live.row.priority)
        if shape.ask.has_gpus and not self._is_dry_run:
            cpu_tasks_matter = depends_on_non_gpu_allocations(state, shape, live.tenant, is_without_room=has_searched)
            # With `ANY_STAMP`, the cached failure stays valid when tasks without GPUs start or end.
            stamp = state.allocations.version if cpu_tasks_matter else ANY_STAMP
            shape.record_failed_search((live.tenant.path, live.row.priority), self._versions(), stamp)


class FailedVictimSearches:
    """A summary of the pending gangs that found nothing to preempt in this scheduling cycle.

    When another gang starts, the scheduler uses the summary to check whether one of the pending gangs could preempt the
    new gang. The cost of this check does not depend on the number of failed searches.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._preempts_by_priority = state.policy.preempt == "all"
        self._highest_priorities: dict[Tenant, int] = {}  # among each tenant's failed searches
        self._strongest_claims: Claims = {}  # the quota guarantees of the failed searches
        self._has_recovering = False  # whether one of the gangs may preempt to replace a failed node

    def add(self, tenant: Tenant, shape: Shape, priority: int) -> None:
        """Record that a gang with this tenant, request and priority found nothing to preempt."""
        is_recovering = shape.owner is not None
        if is_recovering and self._state.policy.recovery_preemption != "off":
            self._has_recovering = True
        self._highest_priorities[tenant] = max(priority, self._highest_priorities.get(tenant, priority))
        if not tenant.has_quota:
            return
        for level, strength in best_claims(self._state, shape, tenant).items():
            self._strongest_claims[level] = max(strength, self._strongest_claims.get(level, NONE))

    def may_stop(self, live: LiveWorkflow, ask: Resources, replicas: int) -> bool:
        """Return whether a new gang of the workflow `live` could be preempted by a gang that found no victims earlier.

        This is possible if the new gang has a lower priority in the same project, if its tenant will be borrowing, or
        if it raises its tenant's share while preemption by fair share is on. It is always possible if an earlier
        gang may preempt to replace a failed node.
        """
        priority = live.row.priority
        state = self._state
        if self._preempts_by_priority and priority < self._highest_priorities.get(live.tenant, priority):
            return True
        if self._has_recovering or (state.policy.fair_share_preemption and self._highest_priorities):
            return True
        if not self._strongest_claims:
            return False
        return self._may_reclaim_from(live.tenant, ask, replicas)

    def _may_reclaim_from(self, tenant: Tenant, ask: Resources, replicas: int) -> bool:
        """Return whether a gang that found no victims could have a stronger quota guarantee than a new gang.

        The new gang belongs to `tenant` and has the resource request `ask`. Consider every GPU model that it could get.
        """
        tenancy = self._state.tenancy
        for usage in possible_usages(tenancy, ask, replicas, tenancy.models_for(ask)):
            new_claims = claims_of(tenant, usage)
            if any(new_claims.get(level, NONE) < self._strongest_claims.get(level, NONE) for level in tenant.chain()):
                return True
        return False


def depends_on_non_gpu_allocations(state: State, shape: Shape, tenant: Tenant, *, is_without_room: bool) -> bool:
    """Return whether tasks without GPUs can affect a GPU gang's search for preemption victims.

    If they cannot, a failed search need not be repeated whenever one of those tasks starts or ends.

    `is_without_room` is True if a search ran and failed, and False if the gang was not entitled to preempt. Tasks
    without GPUs matter in these cases:

    * Preemption by fair share is on.
    * The gang was not entitled to preempt, and its tenant has a quota.
    * They count against a quota that the gang needs.
    * The search failed, and the gang must run near another task or a node is short of a resource such as memory.
    """
    if state.policy.fair_share_preemption:
        return True  # They count toward shares.
    if not is_without_room and tenant.has_quota:
        return True  # The next one to start could block guaranteed GPUs.
    if any(not resource.startswith("gpus") for resource in shape.resources & tenant.quota_resources):
        return True
    return is_without_room and (bool(shape.follows) or has_non_gpu_bottleneck(state.capacity, shape.ask))
