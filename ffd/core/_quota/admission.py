"""Admission control: check a request against hierarchical quotas with borrowing and lending limits.

Two rules apply to each resource, at every level from the requesting tenant up to the root:

1. If the tenant has a quota, its usage plus the request must not exceed `nominal + borrow_max`.
2. A tenant that exceeds its nominal quota, or has no quota, borrows from its parent's quota (the pool). A borrower
   cannot use the idle quota that its siblings do not lend (`nominal - lend_max - usage`). A request within the nominal
   quota is exempt from this rule.

For example, `research` has a limit of 64 GPUs, and its children `llm` and `vision` each have a nominal quota of 32.
`vision` is idle and lends at most 16. If `llm` uses 40 GPUs, it can borrow 8 more, because 40 + 8 + 16 withheld = 64.

This model follows Kueue's hierarchical cohorts (https://kueue.sigs.k8s.io/docs/concepts/cohort), with one difference.
The size of a pool is the parent's own quota, not the sum of its children's quotas. A parent without a quota is an
unlimited pool.

In function arguments, `ask` is the resource request of each replica. If a gang's roles need different resources
(unequal roles), it is a `RoleRequest`, which describes all roles. GPU amounts are in thousandths of a GPU (millis).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from typing import Final

import msgspec

from ffd.core._quota.tenant_tree import Tenant, TenantTree
from ffd.core._resources import MODEL_PREFIX, Amounts, amount_text, amounts, amounts_on
from ffd.core._role_request import ModelLimits, RoleRequest, groups_of
from ffd.core.spec import Resources

_MAX_OTHER_MODELS: Final = 16  # combinations of GPU models that a gang with unequal roles tries instead
_MAX_MODEL_COMBINATIONS: Final = 256


class QuotaBlock(msgspec.Struct, frozen=True):
    """A description of the quota that blocks a request.

    Attributes:
        tenant: The path of the tenant that has the quota, or "" for the root.
        resource: The resource that the quota limits.
        used: The tenant's current usage.
        nominal: The amount that the tenant may use without borrowing.
        bound: The tenant's limit, including borrowing.
        ask: The requested amount.
        kept: The idle quota that the request cannot use, because the tenant's descendants do not lend it.
        is_pool: True if the requester is within its own limit and is blocked by an ancestor's quota.
    """

    tenant: str
    resource: str
    used: int
    nominal: int
    bound: int
    ask: int
    kept: int = 0
    is_pool: bool = False

    @property
    def is_full(self) -> bool:
        """Whether the usage plus the request exceeds the quota, even ignoring amounts reserved for child tenants."""
        return self.used + self.ask > self.bound

    @property
    def is_permanent(self) -> bool:
        """Whether the request would exceed the quota even at zero usage."""
        return self.ask > self.bound

    def text(self) -> str:
        """Describe the blocking quota, e.g. `tenant research uses 60 of its quota of 64 gpus, and the task needs 8`."""
        used, bound, ask = (amount_text(self.resource, n) for n in (self.used, self.bound, self.ask))
        kept = ""
        if self.kept:
            kept = f" (another {amount_text(self.resource, self.kept)} reserved for child tenants)"
        owner = f"tenant {self.tenant}" if self.tenant else "the root tenant"
        if self.is_permanent:
            return f"{owner} has a quota of {bound} {self.resource}, and the task needs {ask}"
        return f"{owner} uses {used} of its quota of {bound} {self.resource}{kept}, and the task needs {ask}"


def check_quota(tenant: Tenant, asked: Amounts) -> QuotaBlock | None:
    """Return the first quota that prevents `tenant` from allocating `asked`, or None if all quotas allow it."""
    if not tenant.has_quota:
        return None
    for resource, ask in asked.items():
        block = _check_resource(tenant, resource, ask)
        if block is not None:
            return block
    return None


def _check_resource(tenant: Tenant, resource: str, requested: int) -> QuotaBlock | None:
    """Return the first quota, from the tenant up to the root, that has no room for the `requested` amount.

    Withheld quota is idle quota that a tenant does not lend, and a tenant's `reserve` is the total that its children
    withhold. The reserve counts as used only if the request comes through a child that would borrow.
    """
    if resource not in tenant.quota_resources:
        return None
    # Both values describe the child visited before: whether it would borrow, and how much its withheld quota would
    # change if the request were admitted.
    borrows = True
    withheld_change = 0
    for node in tenant.chain():
        used = node.usage.get(resource, 0)
        quota = node.row.quotas.get(resource)
        reserve = node.reserve.get(resource, 0) + withheld_change
        if quota is None:
            borrows = True
            withheld_change = reserve - node.withheld(resource)
            continue
        bound = quota.bound  # the nominal quota plus the borrowing limit, or None for no limit
        withheld = reserve if borrows else 0
        if bound is not None and used + requested + withheld > bound:
            return QuotaBlock(
                node.path, resource, used, quota.nominal, bound, requested, withheld, is_pool=node is not tenant
            )
        borrows = used + requested > quota.nominal
        # A tenant withholds its own idle unlent quota or its children's total, whichever is larger.
        withheld_change = max(reserve, quota.unlent - used - requested) - node.withheld(resource)
    return None


def allowed_models(tenancy: TenantTree, tenant: Tenant, ask: Resources, replicas: int) -> tuple[str, ...] | None:
    """Return the GPU models for which the tenant has enough quota for the whole gang, in order of preference.

    The gang may be spread across any of these models. None means that quotas do not restrict the choice. An empty tuple
    means that every model is blocked, and `model_block` gives the reason.

    For a gang with unequal roles, which may use a different model in each role, the result is a `ModelLimits`.
    """
    if not ask.gpu_count or not tenant.has_quota:
        return None
    if type(ask) is RoleRequest:
        return _model_limits(tenancy, tenant, ask, replicas)
    listed = tenancy.models_for(ask)
    allowed = tuple(model for model in listed if model_block(tenant, ask, replicas, model) is None)
    return None if allowed == listed else allowed


def _model_limits(tenancy: TenantTree, tenant: Tenant, ask: Resources, replicas: int) -> ModelLimits | None:
    """Return how much of each GPU model a gang with roles may use, or None if no model's quota restricts it."""
    groups = [group for group in groups_of(ask, replicas) if group.ask.gpu_count]
    total = sum([group.ask.held_gpu_millis * len(group.ranks) for group in groups])
    models = dict.fromkeys([model for group in groups for model in tenancy.models_for(group.ask)])
    limits = {model: _quota_left(tenant, MODEL_PREFIX + model, total) for model in models}
    if all(millis == total for millis in limits.values()):
        return None
    return ModelLimits(limits)


def _quota_left(tenant: Tenant, resource: str, most: int) -> int:
    """Return the largest amount of a resource, up to `most`, that the tenant may allocate."""
    if _check_resource(tenant, resource, most) is None:
        return most
    return bisect_left(range(1, most), True, key=lambda amount: _check_resource(tenant, resource, amount) is not None)


def model_combinations(
    tenancy: TenantTree, ask: Resources, replicas: int, check: Callable[[str, int], QuotaBlock | None] | None = None
) -> tuple[list[dict[str, int]], QuotaBlock | None]:
    """List the ways to choose one GPU model for each group of replicas that have the same resource request.

    Each combination maps models to the amounts used, such as {"h100": 8000, "l4": 1000}. `check(resource, amount)`
    returns the quota that forbids an amount, or None. Forbidden combinations are left out.

    Return (combinations, None), or ([], a blocking quota) if every combination is forbidden.
    """
    found: list[dict[str, int]] = [{}]
    for group in groups_of(ask, replicas):
        if not group.ask.gpu_count:
            continue
        extended: dict[tuple[tuple[str, int], ...], dict[str, int]] = {}
        first_block: QuotaBlock | None = None
        for partial in found:
            for model in tenancy.models_for(group.ask) or ("",):
                millis = {**partial, model: partial.get(model, 0) + group.ask.held_gpu_millis * len(group.ranks)}
                block = check(MODEL_PREFIX + model, millis[model]) if check is not None else None
                first_block = first_block or block
                if block is None:
                    extended[tuple(sorted(millis.items()))] = millis
        if not extended:
            return [], first_block
        found = list(extended.values())[:_MAX_MODEL_COMBINATIONS]
    return found, None


def _usage_with(ask: Resources, replicas: int, millis_by_model: dict[str, int]) -> Amounts:
    """Return a gang's total resources if it uses these amounts of each GPU model."""
    by_model = {MODEL_PREFIX + model: millis for model, millis in millis_by_model.items() if model}
    return {**amounts(ask, replicas), **by_model}


def possible_usages(tenancy: TenantTree, ask: Resources, replicas: int, models: tuple[str, ...]) -> list[Amounts]:
    """List the total resources that a pending gang would use with each choice among the GPU `models`.

    Without `models`, there is one result, which names no model.

    Unequal roles can use several models at once. If `models` is a `ModelLimits`, which gives the allowed amount of each
    model, there is one result with those amounts. Otherwise there is one for each of the `model_combinations`.
    """
    if type(ask) is not RoleRequest or not models:
        return [amounts_on(ask, replicas, (model,)) for model in models or ("",)]
    if isinstance(models, ModelLimits):
        return [_usage_with(ask, replicas, models.millis)]
    combinations, _ = model_combinations(tenancy, ask, replicas)
    return [_usage_with(ask, replicas, millis) for millis in combinations]


def model_block(tenant: Tenant, ask: Resources, replicas: int, model: str) -> QuotaBlock | None:
    """Return the quota that prevents all of these equal replicas from using this GPU model, or None."""
    return _check_resource(tenant, MODEL_PREFIX + model, amounts(ask, replicas)["gpus"])


def check_gang(tenancy: TenantTree, tenant: Tenant, ask: Resources, replicas: int) -> QuotaBlock | None:
    """Return a quota that blocks the gang regardless of its placement, or None.

    A gang is blocked if it exceeds a resource quota, or the quota of every GPU model that it could use.
    """
    block = check_quota(tenant, amounts(ask, replicas))
    if block is not None:
        return block
    if type(ask) is RoleRequest and tenant.has_quota:
        _, block = model_combinations(tenancy, ask, replicas, lambda name, n: _check_resource(tenant, name, n))
        return block
    is_every_model_blocked = allowed_models(tenancy, tenant, ask, replicas) == ()
    if not is_every_model_blocked:
        return None
    blocks = [model_block(tenant, ask, replicas, model) for model in tenancy.models_for(ask)]
    return next((candidate for candidate in blocks if candidate is not None), None)


def permanent_quota_block(tenancy: TenantTree, tenant: Tenant, ask: Resources, replicas: int) -> QuotaBlock | None:
    """Return a quota that would block the gang even at zero usage, or None."""
    if not tenant.has_quota:
        return None
    requested = amounts(ask, replicas)
    for resource in requested:
        block = exceeded_limit(tenant, resource, requested[resource])
        if block is not None:
            return block
    if type(ask) is RoleRequest:
        _, block = model_combinations(tenancy, ask, replicas, lambda name, n: exceeded_limit(tenant, name, n))
        return block
    if not ask.gpu_count:
        return None
    blocks = [exceeded_limit(tenant, MODEL_PREFIX + model, requested["gpus"]) for model in tenancy.models_for(ask)]
    if blocks and all(blocks):  # Every GPU model that the gang could use is blocked.
        return blocks[0]
    return None


def exceeded_limit(tenant: Tenant, resource: str, requested: int) -> QuotaBlock | None:
    """Return a quota of the tenant or an ancestor that `requested` would exceed even at zero usage, or None.

    A quota's `bound` is its nominal amount plus its borrowing limit. Quota that other tenants do not lend (`kept`) is
    ignored here.
    """
    for node in tenant.chain():
        quota = node.row.quotas.get(resource)
        if quota is not None and quota.bound is not None and requested > quota.bound:
            used = node.usage.get(resource, 0)
            return QuotaBlock(
                node.path, resource, used, quota.nominal, quota.bound, requested, kept=0, is_pool=node is not tenant
            )
    return None


def disabled_by(tenant: Tenant) -> Tenant | None:
    """Return the tenant that keeps `tenant` from running work: itself if disabled, or its nearest disabled ancestor.

    Return None if there is none. The tenant may then submit workflows and start tasks (invariant S17).
    """
    if tenant.is_open:
        return None
    return next(node for node in tenant.chain() if not node.row.enabled)


def other_models(
    tenancy: TenantTree, ask: Resources, allowed: tuple[str, ...] | None, blocked: str
) -> list[tuple[str, ...]]:
    """List the GPU models to try next for a gang that could not get quota for the model `blocked`.

    `allowed` is the result of `allowed_models`. Each entry of the list is a `models` argument for one placement search.
    A gang with unequal roles may still use some of `blocked`, and the entries that use the least come first.
    """
    if type(ask) is not RoleRequest:
        return [(model,) for model in allowed or tenancy.models_for(ask) if model != blocked]
    limits = allowed.millis if isinstance(allowed, ModelLimits) else None
    replicas = sum([count for _, count in ask.parts])
    combinations = model_combinations(tenancy, ask, replicas)[0]  # each maps GPU models to amounts
    choices: list[tuple[str, ...]] = [
        ModelLimits(millis)
        for millis in sorted(combinations, key=lambda millis: millis.get(blocked, 0))
        if limits is None or all(amount <= limits.get(model, 0) for model, amount in millis.items())
    ]
    return choices[:_MAX_OTHER_MODELS]
