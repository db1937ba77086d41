"""Look up the rules that apply to a project: its maximum priority and run time, and how it is subdivided.

A tenant's rules also bind its descendants, and the strictest value applies.

With the rule `user_fair_share`, each user of the project `lab` gets an implicit child tenant, such as `lab/@ann`, so
that shares go before priority. Project names cannot contain `@`, so nobody can submit to such a tenant or configure it.
Without the rule, shares order only the gangs of equal priority (see `scheduler.user_order`).
"""

from ffd.core.model import Attempt
from ffd.core.quota.tenant_tree import Tenant, TenantTree
from ffd.core.spec import Task

TENANT_RULES = ("max_priority", "max_run_ms", "user_fair_share", "implicit_subprojects")  # fields of `TenantRow`
USER_SEPARATOR = "/@"


def nearest(tenancy: TenantTree, project: str) -> Tenant:
    """Return the project's tenant, or its closest existing ancestor if the tenant does not exist yet."""
    while project not in tenancy.nodes:
        project = project.rpartition("/")[0]
    return tenancy.nodes[project]


def max_priority(tenant: Tenant) -> int:
    return min(level.row.max_priority for level in tenant.chain())


def max_run_ms(tenant: Tenant) -> int:
    """Return the longest time that one of the tenant's attempts may run, or 0 if there is no limit."""
    limit_ms = 0
    for level in tenant.chain():
        if level.row.max_run_ms and (not limit_ms or level.row.max_run_ms < limit_ms):
            limit_ms = level.row.max_run_ms
    return limit_ms


def capped_duration_ms(tenant: Tenant, duration_ms: int) -> int:
    """Limit a duration estimate to the tenant's maximum run time. An unknown duration (0) stays unknown."""
    return min(duration_ms, max_run_ms(tenant) or duration_ms)


def run_timeout_ms(task: Task, attempt: Attempt) -> int:
    """Return how long an attempt may run, given its task's timeout and its project's limit. 0 means indefinitely."""
    own_ms, limit_ms = task.timeouts.run_ms, attempt.max_run_ms
    return min(own_ms, limit_ms) if own_ms and limit_ms else own_ms or limit_ms


def forbidding_tenant(tenancy: TenantTree, project: str) -> Tenant | None:
    """Return the tenant that forbids `project` because no operator has configured it, or None if it is allowed."""
    tenant = nearest(tenancy, project)
    if tenant.path == project and tenant.declared:
        return None
    return next((level for level in tenant.chain() if not level.row.implicit_subprojects), None)


def user_tenant(tenancy: TenantTree, project: str, user: str) -> str:
    """Return the path of the tenant that is charged for a user's new workflow, or "" if it is the project itself."""
    if not any(level.row.user_fair_share for level in nearest(tenancy, project).chain()):
        return ""
    return project + USER_SEPARATOR + user.replace("%", "%25").replace("/", "%2F")


def project_of(path: str) -> str:
    """Return the project that a tenant path belongs to, e.g. `lab` for `lab/@ann`."""
    return path.partition(USER_SEPARATOR)[0]
