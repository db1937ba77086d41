"""Decide how firmly nominal quotas cover a gang, and therefore which gangs may reclaim resources from which.

A tenant covers a gang if it has a quota for a resource that the gang uses, and the tenant's usage with the gang is
within all such nominal quotas. The strength of this guarantee depends on the resource:

    FULL        a GPU quota, or a CPU, memory or storage quota for a gang without GPUs
    SECONDARY   a CPU, memory or storage quota for a gang with GPUs
    PODS        only a quota of pods
    NONE        no quota, or usage above a nominal quota

There is one exception, so that borrowing idle CPUs does not cost a tenant its GPUs. A gang that is within a GPU quota,
but above the nominal quota of another resource, is SECONDARY.

Two gangs are compared where their paths in the tenant tree part. A pending gang may reclaim from a running gang whose
guarantee is strictly weaker there. For example:

    tenant            nominal GPUs   used   guarantee of one more GPU
    research          64             70     NONE against `teaching`
    research/llm      32             8      FULL against `research/vision`
    research/vision   32             62     NONE

A parent without a quota passes on the guarantees of its children.

The strict order prevents most preemption loops (invariant L7). A preemption can itself change a guarantee, so
`scheduler.preemption` has further rules.
"""

from typing import Final

from ffd.core.quota.tenant_tree import Tenant
from ffd.core.resources import Amounts

NONE: Final = 0
PODS: Final = 1
SECONDARY: Final = 2
FULL: Final = 3

# The guarantees of a pending gang. Each key is an ancestor of the gang's project, and the value applies against the
# other work below that ancestor. Guarantees of strength `NONE` are omitted.
Claims = dict[Tenant, int]


def claims_of(project: Tenant, requested: Amounts) -> Claims:
    """Return the guarantees that a pending gang of `project` would have once it had started."""
    claims: Claims = {}
    if not project.has_quota:
        return claims
    strength = NONE
    for level in project.chain():
        strength = _strength_at(project, level, level.usage, requested, strength, is_pending=True)
        if strength and level.parent is not None:
            claims[level.parent] = strength
    return claims


def guarantee_below(ancestor: Tenant | None, project: Tenant, usage: Amounts) -> int:
    """Return the guarantee that the tenants below `ancestor` give to a running gang of `project`."""
    strength = NONE
    for level in project.chain():
        if level is ancestor:
            break
        strength = _strength_at(project, level, level.usage, usage, strength, is_pending=False)
    return strength


def is_fully_guaranteed(project: Tenant, usage: Amounts, *, is_pending: bool) -> bool:
    """Return whether a gang of `project` has the guarantee `FULL` under any ancestor.

    `is_pending` means that the tenants' usage does not include the gang yet.
    """
    if is_pending:
        return FULL in claims_of(project, usage).values()
    return any(guarantee_below(ancestor, project, usage) == FULL for ancestor in project.chain())


def covers(tenant: Tenant, used: Amounts, requested: Amounts) -> bool:
    """Return whether the tenant's own nominal quotas would fully guarantee `requested` on top of `used`."""
    return _strength_at(tenant, tenant, used, requested, NONE, is_pending=True) == FULL


def common_ancestor(first: Tenant, second: Tenant) -> Tenant:
    """Return the lowest tenant that contains both tenants. It can be one of the two."""
    chain = first.chain()
    for level in second.chain():
        if level in chain:
            return level
    raise AssertionError("the tenants have different roots")


def _is_within_gpu_quota(project: Tenant, top: Tenant, usage: Amounts, *, is_pending: bool) -> bool:
    """Return whether a gang that needs the resources `usage` is within nominal GPU quota, ignoring other quotas.

    Check the tenants from `project` up to its ancestor `top`. If both `research/llm` and `research` have a quota for
    the gang's GPUs, only the parent's counts. Return False if no tenant has one.

    `is_pending` means that the tenants' usage does not include the gang yet.
    """
    is_within = False
    for level in project.chain():
        for resource, quota in level.row.quotas.items():
            if not resource.startswith("gpus") or not usage.get(resource):
                continue
            total = level.usage.get(resource, 0)
            if is_pending:
                total += usage[resource]
            is_within = total <= quota.nominal
            if not is_within:
                break
        if level is top:
            break
    return is_within


def _strength_at(
    project: Tenant, level: Tenant, used: Amounts, usage: Amounts, inherited: int, *, is_pending: bool
) -> int:
    """Return the strength, from `NONE` to `FULL`, of the guarantee that the tenant `level` gives to a gang.

    Args:
        project: The tenant that owns the gang.
        level: `project` or one of its ancestors.
        used: The total resources in use by `level`.
        usage: The resources of the gang alone.
        inherited: The result for the level below. It is returned if no quota of `level` applies to the gang.
        is_pending: Whether the gang has yet to start, so that `used` does not include it.
    """
    strength = inherited
    for resource, quota in level.row.quotas.items():
        amount = usage.get(resource, 0)
        if not amount:
            continue
        total = used.get(resource, 0)
        if is_pending:
            total += amount
        is_gpu_quota = resource.startswith("gpus")
        if total > quota.nominal:
            if not is_gpu_quota and _is_within_gpu_quota(project, level, usage, is_pending=is_pending):
                return SECONDARY
            return NONE
        if resource == "pods":
            strength = max(strength, PODS)
        elif is_gpu_quota or "gpus" not in usage:
            strength = FULL
        else:
            strength = max(strength, SECONDARY)
    return strength
