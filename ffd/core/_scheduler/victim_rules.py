"""Decide which running gangs a pending gang may preempt, and what preempting each one would cost.

There are four rules. Victims under an earlier rule are preferred.

    LENT             The victim has a weaker quota guarantee than the pending gang (see `_quota.guarantee`).
    LOWER_PRIORITY   The victim has a lower priority in the same project. Needs `preempt = "all"`.
    FAIR_SHARE       The victim has no guarantee, and its tenant keeps at least the share that the pending gang's tenant
                     will have. Needs `fair_share_preemption`.
    RECOVERY         The pending gang has a recovery hold. The victim has at most a quarter of its GPUs, no stronger
                     guarantee and, in the same project, no higher priority. Needs `recovery_preemption`.

No rule applies to an attempt that has run for less than `min_runtime_ms`, or to the tasks with `preemptible: false`
that fit in their project's nominal quota.

A pending gang's *claims* are the guarantees that it would have once it had started. There is one for each ancestor of
its project, which applies against the other work below that ancestor.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import itemgetter
from typing import Final

from ffd.core._queue.groups import Shape
from ffd.core._quota.admission import possible_usages
from ffd.core._quota.fair_share import share_with_billionths
from ffd.core._quota.guarantee import FULL, NONE, Claims, claims_of, common_ancestor, covers, guarantee_below
from ffd.core._quota.tenant_rules import project_of
from ffd.core._quota.tenant_tree import Tenant
from ffd.core._resources import MODEL_PREFIX, Amounts, add_amounts, amounts, amounts_on
from ffd.core._role_request import RoleRequest, ask_of, parts_of
from ffd.core._scheduler.fit.fit_index import Models
from ffd.core._scheduler.release_search import ReleaseCandidates
from ffd.core._state.allocations import AllocationEntry
from ffd.core._state.apply import State
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.model import Attempt, AttemptId

LENT: Final = 0
LOWER_PRIORITY: Final = 1
FAIR_SHARE: Final = 2
RECOVERY: Final = 3
RULE_NAMES: Final = {
    LENT: "quota reclaim",
    LOWER_PRIORITY: "higher priority",
    FAIR_SHARE: "fair share",
    RECOVERY: "replacement of a failed node",
}
_RECOVERY_SIZE_RATIO: Final = 4
# (rule, cost, priority, admission sequence, attempt). The smallest tuple is preempted first.
Victim = tuple[int, int, int, int, AttemptId]


class Entitlement:
    """The right of one pending gang to preempt others, if it runs on the GPU models in `models` (None means any).

    The rules read the tenants' current usage. In a dry run, a tenant therefore stops supplying victims as soon as the
    simulated evictions have brought it back within its nominal quota or its fair share.
    """

    def __init__(self, state: State, shape: Shape, tenant: Tenant, models: Models = None) -> None:
        """Prepare the rules for a pending gang of `tenant` with the request `shape`. It may use the GPU `models`."""
        self._state = state
        self._tenant = tenant
        self._asked = shape.asked
        usages = possible_usages(state.tenancy, shape.ask, shape.sizes()[-1], models or ())  # at its smallest size
        by_model = [claims_of(tenant, usage) for usage in usages]
        # The GPU model is not chosen yet, so use the weakest guarantee among the possible models.
        self._claims = {level: min(claims.get(level, NONE) for claims in by_model) for level in by_model[0]}
        self._ancestors: dict[Tenant, Tenant] = {}  # project -> common ancestor with the pending gang's project
        mode = _recovery_mode(state, shape)
        self._needs_full_guarantee = mode == "quota"
        self._may_use_recovery_rule = mode == "all" or (mode == "quota" and FULL in self._claims.values())

    def rule_against(self, project: Tenant, usage: Amounts) -> int | None:
        """Return the rule under which a running gang of `project` may be preempted, or None. Priority is ignored.

        `usage` holds the resources that the running gang uses.
        """
        ancestor = self._common_ancestor(project)
        guarantee = guarantee_below(ancestor, project, usage)
        if guarantee < self._claims.get(ancestor, NONE):
            return LENT
        if self._state.policy.fair_share_preemption and not guarantee and self._evens_shares(ancestor, project, usage):
            return FAIR_SHARE
        # A recovering gang may replace a much smaller one. With `recovery_preemption = "quota"`, it needs a full
        # guarantee to do so outside its own project.
        if self._may_use_recovery_rule and usage.get("gpus", 0) * _RECOVERY_SIZE_RATIO <= self._asked["gpus"]:
            claim = self._claims.get(ancestor, NONE)
            is_entitled = claim == FULL or ancestor is self._tenant or not self._needs_full_guarantee
            if is_entitled and guarantee <= claim:
                return RECOVERY
        return None

    def _common_ancestor(self, project: Tenant) -> Tenant:
        """Return the lowest tenant that contains both `project` and the pending gang. The result is cached."""
        ancestor = self._ancestors.get(project)
        if ancestor is None:
            ancestor = common_ancestor(self._tenant, project)
            self._ancestors[project] = ancestor
        return ancestor

    def _evens_shares(self, ancestor: Tenant, project: Tenant, usage: Amounts) -> bool:
        """Return whether preempting a gang of `project` that uses `usage` would make two tenants' shares more even.

        The two tenants are the children of `ancestor` that contain the pending gang and the victim. After the
        preemption, the victim's tenant must still have at least the share of the other tenant. The victim can then
        never preempt the gang in return.
        """
        if ancestor is project or ancestor is self._tenant:
            return False
        tenancy = self._state.tenancy
        own_side = _child_of(ancestor, self._tenant)
        victim_side = _child_of(ancestor, project)
        # The last argument adds (1) or subtracts (-1) the given amounts before the share is computed.
        own_share_after = share_with_billionths(tenancy, own_side, self._asked, 1)
        victim_share_after = share_with_billionths(tenancy, victim_side, usage, -1)
        if own_share_after > victim_share_after:
            return False
        victim_share_now = share_with_billionths(tenancy, victim_side, {}, 1)
        return own_share_after < victim_share_now

    def victims(self, priority: int, candidates: ReleaseCandidates, now_ms: int, *, is_local: bool) -> list[Victim]:
        """List the attempts that the gang may preempt. With `is_local`, consider only its own project.

        `priority` is the pending gang's priority, and `candidates` supplies the running attempts to examine.
        """
        state = self._state
        victims: list[Victim] = []
        if state.policy.preempt == "all":
            victims += self._lower_priority_victims(priority, candidates, now_ms)
        if self._may_use_recovery_rule:
            victims += self._recovery_victims(priority, candidates, victims, now_ms)
        if is_local:
            return victims
        for path in state.allocations.tenants():
            project = state.tenancy.tenant(path)
            if project is not self._tenant and self._may_have_victims(project, candidates):
                victims += _unprotected_victims(state, self._with_rules(project, candidates.for_tenant(path)), now_ms)
        return victims

    def _lower_priority_victims(self, priority: int, candidates: ReleaseCandidates, now_ms: int) -> list[Victim]:
        """List the victims in the gang's own project whose priority is below `priority`.

        An attempt that was starving before it started (`rescued`) keeps the priority that it gained by waiting.
        """
        state = self._state
        rescued = state.ready_queue.rescued
        lower: list[tuple[int, AllocationEntry]] = []
        for allocation in candidates.for_tenant(self._tenant.path):
            _, attempt, live = allocation
            victim_priority = live.row.priority
            if attempt in rescued:
                victim_priority += state.policy.aging_points_count
            if victim_priority < priority:
                lower.append((LOWER_PRIORITY, allocation))
        return _unprotected_victims(state, lower, now_ms)

    def _recovery_victims(
        self, priority: int, candidates: ReleaseCandidates, known: list[Victim], now_ms: int
    ) -> list[Victim]:
        """List a recovering gang's victims in its own project that have at most `priority` and are not in `known`."""
        known_ids = {victim_id for _, _, _, _, victim_id in known}  # membership tests only
        peers: list[AllocationEntry] = []
        for allocation in candidates.for_tenant(self._tenant.path):
            _, attempt, live = allocation
            if live.row.priority <= priority and attempt not in known_ids:
                peers.append(allocation)
        return _unprotected_victims(self._state, self._with_rules(self._tenant, peers), now_ms)

    def _may_have_victims(self, project: Tenant, candidates: ReleaseCandidates) -> bool:
        """Check cheaply whether it is worth examining the attempts of another project one by one.

        False means that no rule can apply to them. `candidates` supplies the running attempts.
        """
        ancestor = self._common_ancestor(project)
        if self._may_use_recovery_rule:
            return True
        if not self._claims.get(ancestor) and not self._state.policy.fair_share_preemption:
            return False  # Neither LENT nor FAIR_SHARE can apply.
        if not candidates.is_gpu_only or guarantee_below(ancestor, project, {"gpus": 1}) < FULL:
            return True
        # Quota fully guarantees the project's GPUs, so it has victims only if it borrows some resource.
        return any(level.above_nominal(resource) for level in project.chain() for resource in level.row.quotas)

    def _with_rules(self, project: Tenant, allocations: Iterable[AllocationEntry]) -> list[tuple[int, AllocationEntry]]:
        """Pair each allocation with the rule under which it may be preempted. Omit it if no rule applies."""
        rules: dict[object, int | None] = {}  # Attempts of the same size fall under the same rule.
        found = []
        for allocation in allocations:
            _, attempt, live = allocation
            running = live.tasks[attempt.task].items[attempt.item].live
            if running is None:
                continue
            request = live.tasks[attempt.task].vertex_of(attempt.item).ask
            size = request, len(running.places), running.models
            if size not in rules:
                rules[size] = self.rule_against(project, amounts_on(*size))
            rule = rules[size]
            if rule == RECOVERY and attempt in self._state.ready_queue.rescued:
                continue  # This rule spares an attempt that was starving before it started.
            if rule is not None:
                found.append((rule, allocation))
        return found


def _recovery_mode(state: State, shape: Shape) -> str:
    """Return the `recovery_preemption` setting that applies to a pending gang: "off", "quota" or "all".

    It is "off" unless the gang has a recovery hold, requests GPUs, and needs no more replicas than it had before.
    """
    if shape.owner is None:  # Only a gang with a recovery hold owns its shape.
        return "off"
    hold = state.ready_queue.recovery_holds.get(shape.owner)
    if hold is None or hold.has_grown or "gpus" not in shape.asked:
        return "off"
    return state.policy.recovery_preemption


def _child_of(ancestor: Tenant, project: Tenant) -> Tenant:
    """Return the child of `ancestor` that is `project` or contains it."""
    return next(level for level in project.chain() if level.parent is ancestor)


def _unprotected_victims(state: State, allocations: list[tuple[int, AllocationEntry]], now_ms: int) -> list[Victim]:
    """Turn one project's (rule, allocation) pairs into victims, leaving out the attempts that are protected.

    The cost is the work that the attempt would lose, plus the wait that a multi-node gang would have to repeat.
    `_raise_costs_by_priority` then adjusts it.

    Slurm job scripts are protected, as are the attempts that `preemptible: false` or `min_runtime_ms` covers.
    """
    victims: list[Victim] = []
    protected_by_quota: dict[AttemptId, None] | None = None
    for rule, (sequence, attempt, live) in allocations:
        item = live.tasks[attempt.task].items[attempt.item]
        if item.state == "admitted":
            state.ready_queue.mark_dirty()  # A newly admitted attempt cannot be preempted until the next cycle.
        running = item.live
        if running is None or item.state not in ("launching", "running"):
            continue
        if live.dag.tasks[attempt.task].kind == "sbatch":  # Only Slurm preempts such a job.
            continue
        if not live.dag.tasks[attempt.task].preemptible:
            if protected_by_quota is None:
                protected_by_quota = _non_preemptible(state, live.row.project)
            if attempt in protected_by_quota:
                continue
        if not state.policy.min_runtime_ms or now_ms >= _protected_until_ms(state, running):
            cost = work_lost(live, attempt, running, now_ms)
            if item.longest_wait_ms:  # Otherwise a large gang that has just started would be the cheapest victim.
                cost += item.longest_wait_ms * _size_of(live, attempt, running)
            victims.append((rule, cost, live.row.priority, sequence, attempt))
    _raise_costs_by_priority(victims)
    return victims


def _raise_costs_by_priority(victims: list[Victim]) -> None:
    """Raise the costs in `victims` so that none is cheaper than a victim with a lower priority. This may reorder them.

    Otherwise a high-priority attempt could be preempted first. It would then preempt a low-priority attempt in order to
    restart, and both would lose their work.
    """
    if len({priority for _, _, priority, _, _ in victims}) <= 1:
        return
    max_cost = 0
    by_priority_and_cost = sorted(victims, key=itemgetter(2, 1))
    for index, (rule, cost, priority, sequence, attempt) in enumerate(by_priority_and_cost):
        max_cost = max(max_cost, cost)
        victims[index] = (rule, max_cost, priority, sequence, attempt)


def _non_preemptible(state: State, project: str) -> dict[AttemptId, None]:
    """Return the project's attempts that `preemptible: false` protects.

    The setting protects only as many attempts as fit in the project's nominal quota. Older attempts are counted first.
    """
    tenant = state.tenancy.tenant(project)
    attempts: list[tuple[int, AttemptId, Amounts]] = []
    children = [child for child in tenant.children if project_of(child) == project]  # per-user tenants
    for path in (project, *children):
        for _, attempt, live in state.allocations.of(path):
            task = live.spec_of(attempt.task, attempt.item)
            running = live.tasks[attempt.task].items[attempt.item].live
            if running is not None and not task.preemptible:
                usage = amounts_on(ask_of(task), len(running.places), running.models)
                attempts.append((running.admitted_at_ms, attempt, usage))
    covered: dict[AttemptId, None] = {}
    used: Amounts = {}
    for _, attempt, usage in sorted(attempts):
        if covers(tenant, used, usage):
            covered[attempt] = None
            add_amounts(used, usage, 1)
    return covered


def _protected_until_ms(state: State, running: Attempt) -> int:
    return (running.running_at_ms or running.admitted_at_ms) + state.policy.min_runtime_ms


def next_unprotected_ms(state: State, now_ms: int) -> int:
    """Return the next time at which an attempt reaches `min_runtime_ms`, or 0 if all have reached it."""
    if not state.policy.min_runtime_ms:
        return 0
    times = (_protected_until_ms(state, running) for _, running, _ in state.active_attempts())
    return min((at_ms for at_ms in times if at_ms > now_ms), default=0)


def work_lost(live: LiveWorkflow, attempt: AttemptId, running: Attempt, now_ms: int) -> int:
    """Estimate the work that an attempt would lose if it were preempted now.

    The result is the milliseconds since its start or last checkpoint, multiplied by its size (see `_size_of`).
    """
    unsaved_since_ms = max(running.running_at_ms or now_ms, running.saved_at_ms)
    lost_ms = max(0, now_ms - unsaved_since_ms)
    return lost_ms * _size_of(live, attempt, running)


def _size_of(live: LiveWorkflow, attempt: AttemptId, running: Attempt) -> int:
    """Return an attempt's size in thousandths of a GPU, or in CPUs if it has no GPUs. The size is at least 1."""
    request = live.tasks[attempt.task].vertex_of(attempt.item).ask
    if type(request) is RoleRequest:
        totals = amounts(request, len(running.places))
        return totals.get("gpus") or totals.get("cpus", 0) // 1_000 or 1
    if request.mig_count:  # slices of a GPU (MIG)
        gpu_millis = amounts(request, 1)["gpus"]
    else:
        gpu_millis = request.gpu_count * request.gpu_millis
    replica_size = gpu_millis or request.cpu_millis // 1_000 or 1
    return replica_size * len(running.places)


def quota_models(state: State, shape: Shape, tenant: Tenant) -> tuple[str, ...]:
    """Return the GPU models that a gang could use, or nothing if its quotas treat all models alike."""
    if shape.ask.gpu_count and any(resource.startswith(MODEL_PREFIX) for resource in tenant.quota_resources):
        requests = parts_of(shape.ask, 1)  # one request per gang role; the replica count does not matter
        by_part = [state.tenancy.models_for(request) for request, _ in requests if request.gpu_count]
        if len(by_part) == 1:
            return by_part[0]
        models = [model for part in by_part for model in part]
        return tuple(dict.fromkeys(models))
    return ()


def best_claims(state: State, shape: Shape, tenant: Tenant, replicas: int = 0) -> Claims:
    """Return a pending gang's claims, taking for each ancestor the strongest guarantee on any usable GPU model.

    `replicas` is the size of the gang. With 0, use the smallest size that the gang currently accepts.
    """
    replicas = replicas or shape.sizes()[-1]
    best: Claims = {}
    for usage in possible_usages(state.tenancy, shape.ask, replicas, quota_models(state, shape, tenant)):
        for level, strength in claims_of(tenant, usage).items():
            best[level] = max(strength, best.get(level, NONE))
    return best
