"""Fair share: compute a tenant's weighted dominant share for dominant resource fairness (DRF).

    share(t) = max over resources r of usage(t, r) / capacity(r), divided by weight(t)

For example, a tenant with weight 2 that uses 50% of the cluster's GPUs and 10% of its CPUs has a share of 25%. Shares
are integers in billionths, so they are identical on every machine. The `workflows` resource has no capacity and is
ignored.

All GPUs count as one resource, so that using a rare model does not cost a tenant its share of the others. A GPU counts
as 1 unless `scheduling.gpu_weights` gives its model another weight.

If `scheduling.usage_half_life_ms` is set, the formula uses the larger of the current usage and the decayed usage (see
`quota.usage_decay`). Both past and present heavy users then yield to light users. Otherwise shares do not depend on
time.

See Ghodsi et al., "Dominant Resource Fairness", NSDI 2011. For the extension to a tenant tree, see Bhattacharya et al.,
"Hierarchical Scheduling for Diverse Datacenter Workloads", SoCC 2013.
"""

from typing import Final

from ffd.core.quota.tenant_tree import Tenant, TenantTree
from ffd.core.resources import MODEL_PREFIX, Amounts, add_amounts

BILLION: Final = 1_000_000_000


def share_billionths(tenancy: TenantTree, tenant: Tenant) -> int:
    """Return the tenant's share of the cluster in billionths, or 0 if it has no usage.

    The share is the largest fraction of any one resource that the tenant uses, divided by the tenant's weight.

    If the tenant uses a resource that no node provides anymore, it counts as using 100% of that resource.
    """
    return _dominant(tenancy, _effective_usage(tenancy, tenant))[1] * 1_000 // tenant.row.weight_millis


def own_share_billionths(tenancy: TenantTree, tenant: Tenant) -> int:
    """Return the tenant's weighted share of the cluster in billionths, excluding the usage of its descendants."""
    own = dict(_effective_usage(tenancy, tenant))
    for child in tenant.children.values():
        for resource, used in _effective_usage(tenancy, child).items():
            own[resource] = own.get(resource, 0) - used
    return _dominant(tenancy, own)[1] * 1_000 // tenant.row.weight_millis


def share_with_billionths(tenancy: TenantTree, tenant: Tenant, change: Amounts, sign: int) -> int:
    """Return the share that a tenant would have with `change` added, or removed if `sign` is -1. Ignore past usage."""
    usage = dict(tenant.usage)
    add_amounts(usage, change, sign)
    return _dominant(tenancy, usage)[1] * 1_000 // tenant.row.weight_millis


def dominant_share_billionths(tenancy: TenantTree, usage: Amounts) -> int:
    """Return the largest fraction of any one resource that `usage` takes, in billionths."""
    return _dominant(tenancy, usage)[1]


def dominant_resource(tenancy: TenantTree, tenant: Tenant) -> str:
    """Return the resource of which the tenant uses the largest fraction, or "" if it has no usage."""
    return _dominant(tenancy, _effective_usage(tenancy, tenant))[0]


def _effective_usage(tenancy: TenantTree, tenant: Tenant) -> Amounts:
    """Return, for each resource, the tenant's current usage or its recent average usage, whichever is larger."""
    usage = tenant.usage
    past = tenancy.decayed_usage_of(tenant) if tenancy.half_life_ms else None
    return {name: max(usage.get(name, 0), past.get(name, 0)) for name in {**past, **usage}} if past else usage


def _dominant(tenancy: TenantTree, usage: Amounts) -> tuple[str, int]:
    capacity, dominant, largest = tenancy.capacity, "", 0
    for resource, used in usage.items():
        total = capacity.get(resource, 0)
        if resource.startswith(MODEL_PREFIX) or (not total and resource == "workflows"):
            continue
        if tenancy.gpu_weights and resource == "gpus":
            used, total = _weighted_gpus(tenancy, usage), _weighted_gpus(tenancy, capacity)
        fraction = used * BILLION // total if total else BILLION
        if fraction > largest or (fraction == largest and (not dominant or resource < dominant)):
            dominant, largest = resource, fraction
    return dominant, largest


def _weighted_gpus(tenancy: TenantTree, amounts: Amounts) -> int:
    """Return the GPUs in `amounts`, each multiplied by the weight of its model."""
    total = amounts.get("gpus", 0) * 1_000
    for model in tenancy.models:
        total += amounts.get(MODEL_PREFIX + model, 0) * (tenancy.gpu_weights.get(model, 1_000) - 1_000)
    return total
