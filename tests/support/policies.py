"""Random policies, and a judge of what each project may use that relies on the scheduler's own admission check."""

import json
import math
from bisect import bisect_left
from collections.abc import Collection, Mapping
from random import Random
from typing import Any

from msgspec.structs import replace

from ffd.cli.policy.file import PolicyFile
from ffd.cli.policy.limits import Rows, chain
from ffd.core.model import TenantRow
from ffd.core.quota import tenant_rules
from ffd.core.quota.admission import check_quota
from ffd.core.quota.budgets import BUDGETS
from ffd.core.quota.tenant_tree import Tenant, TenantTree

TENANTS = ("/", "a", "a/x", "a/y", "a/x/deep", "b", "b/z", "c")
RESOURCES = ("gpus", "gpus/H100")
MOST_MILLIS = 1_000_000  # more than any quota
Allowances = dict[tuple[str, str], float]  # by project and kind of limit


def random_quotas(rng: Random) -> dict[str, Any]:
    entries: dict[str, Any] = {}
    for resource, chance in zip(RESOURCES, (0.7, 0.2), strict=True):
        nominal = rng.choice((0, 2, 4, 8, 16, 32.5))
        if rng.random() > chance:
            continue
        entries[rng.choice((resource, f"{resource}.nominal"))] = nominal
        if rng.random() < 0.4:
            entries[f"{resource}.borrow"] = rng.choice((0, 4, 16, "any"))
        if rng.random() < 0.5:
            entries[f"{resource}.lend"] = rng.choice((0, 0, nominal / 2, "all"))
    for budget in BUDGETS:
        if rng.random() < 0.2:
            entries[budget] = rng.choice((100, 0.125, 20_000))
            entries |= {f"{budget}.preempt": True} if rng.random() < 0.5 else {}
    extras = {"memory": ("512Gi", "1.5T", 12_345), "workflows": (1, 50)}
    return entries | {name: rng.choice(values) for name, values in extras.items() if rng.random() < 0.1}


def random_tenants(rng: Random, move_chance: float = 0.15) -> dict[str, dict[str, Any]]:
    """Return the `tenants` of a policy file, without roles and schedules. Its parents form no cycle by themselves."""
    choices = {
        "weight": (0.5, 2, 3.125),
        "enabled": (True, True, False),
        "max_priority": (0, 300, 700),
        "max_run_time": ("1h30m", "2d"),
        "user_fair_share": (True,),
        "implicit_subprojects": (False,),
    }
    tenants = {}
    for index, tenant in enumerate(TENANTS):
        if rng.random() < 0.8:
            entry = {name: rng.choice(values) for name, values in choices.items() if rng.random() < 0.2}
            if index and rng.random() < move_chance:
                entry["parent"] = rng.choice(TENANTS[:index])
            tenants[tenant] = {**entry, "quota": random_quotas(rng)}
    return tenants


def rows_of(tenants: Mapping[str, Any]) -> dict[str, TenantRow]:
    policy = PolicyFile(json.dumps({"tenants": tenants}).encode(), "policy.json")
    return {tenant: listed.row for tenant, listed in policy.tenants.items()}


def tree_of(rows: Mapping[str, TenantRow], declared: Collection[str]) -> TenantTree:
    tree = TenantTree()
    for tenant in TENANTS:
        tree.tenant(tenant.strip("/"))
    own = {name.strip("/"): replace(rows[name], parent=(rows[name].parent or "").strip("/")) for name in declared}
    tree.declare(own)
    return tree


def largest_request(tenant: Tenant, resource: str) -> float:
    def is_blocked(amount: int) -> bool:
        return check_quota(tenant, {resource: amount}) is not None

    return bisect_left(range(1, MOST_MILLIS), True, key=is_blocked) if is_blocked(MOST_MILLIS) else math.inf


def allowances(rows: Mapping[str, TenantRow], declared: Collection[str]) -> Allowances:
    """Return what each project may use on an idle cluster. A project that accepts no runs has no entries."""
    tree = tree_of(rows, declared)
    allowed: Allowances = {}
    for project in TENANTS[1:]:
        tenant = tree.nodes[project]
        if not tenant.is_open or tenant_rules.forbidding_tenant(tree, project) or check_quota(tenant, {"workflows": 1}):
            continue
        limits = {
            "priority": tenant_rules.max_priority(tenant),
            "run time": tenant_rules.max_run_ms(tenant) or math.inf,
            "sub-projects": not tenant_rules.forbidding_tenant(tree, f"{project}/new"),
            **{resource: largest_request(tenant, resource) for resource in RESOURCES},
        }
        for name in BUDGETS:
            budgets = [level.row.budgets[name] for level in tenant.chain() if name in level.row.budgets]
            limits[name] = min((budget.limit_millis for budget in budgets), default=math.inf)
        allowed |= {(project, kind): amount for kind, amount in limits.items()}
    return allowed


def lifted(old: Allowances, between: Allowances, new: Allowances) -> Allowances:
    """Return the limits that are higher than in both policies."""
    return {key: amount for key, amount in between.items() if amount > max(old.get(key, -1), new.get(key, -1))}


def new_parents(old: Rows, declared: Collection[str], new: Rows, finally_declared: Collection[str]) -> set[str]:
    """Return the projects that were forbidden, and are created above a team that is not.

    Such a project accepts runs from its first request, because blocking it would block the team too.
    """
    tree = tree_of(old, declared)
    working = {project for project in TENANTS[1:] if not tenant_rules.forbidding_tenant(tree, project)}
    above = {level for rows in (old, new) for project in working for level in chain(rows, project)}
    return (above & set(finally_declared)) - working
