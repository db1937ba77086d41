"""Read the daemon's present tenants, quotas, roles and schedules, which `plan` compares and `export` writes."""

from collections import defaultdict
from dataclasses import dataclass

from ffd.api.auth.permissions import ALL
from ffd.api.auth.roles import STORED
from ffd.cli.policy.file import Role
from ffd.cli.policy.limits import ROOT, with_missing, with_value
from ffd.cli.policy.syntax import from_units
from ffd.client.client import Client
from ffd.core.model import Quota, TenantRow
from ffd.core.pages import QuotaPage
from ffd.core.quota.tenant_rules import TENANT_RULES, USER_SEPARATOR
from ffd.core.row_parts.budget import Budget
from ffd.errors import Refusal
from ffd.protocol.schedule_shapes import SchedulePage
from ffd.protocol.shapes import Caller


@dataclass(frozen=True)
class Live:
    """The daemon's policy, by tenant.

    Attributes:
        rows: The settings of all tenants, as in `limits`. A budget has only its amount and `preempts`.
        declared: The tenants that an operator has configured, and the root.
        usage: The daemon's entry for each tenant and resource.
        roles: The roles from `ffd role grant`, or None if the caller may not read them.
        schedules: The schedules by project and name, without their source.
    """

    caller: Caller
    rows: dict[str, TenantRow]
    declared: set[str]
    usage: dict[tuple[str, str], QuotaPage]
    roles: dict[str, set[Role]] | None
    schedules: dict[str, dict[str, SchedulePage]]

    @property
    def configured(self) -> set[str]:
        """The tenants that have anything that a policy file can hold."""
        return {*self.declared, *(self.roles or ()), *self.schedules}


def is_admin(caller: Caller) -> bool:
    """Return whether the caller is an admin of all projects."""
    return "set_tenant" in caller.verbs


async def read_live(client: Client) -> Live:
    """Read the policy. Raise `Refusal` if the daemon would hide some projects from the caller."""
    await client._require_supported()
    caller = await client.whoami()
    if ALL not in caller.projects:
        message = f"`ffd policy` requires the read permission in all projects, which {caller.name} lacks"
        hint = f"ask an admin to run `ffd role grant user:{caller.name} read --project '*'`"
        raise Refusal(message, code="forbidden", hint=hint)

    rows = {}
    declared = {ROOT}
    for tenant in await client.tenants():
        if USER_SEPARATOR not in tenant.tenant:
            rules = {name: getattr(tenant, name) for name in TENANT_RULES}
            rows[tenant.tenant] = TenantRow(tenant.parent, round(tenant.weight * 1_000), tenant.enabled, **rules)
        if tenant.declared:
            declared.add(tenant.tenant)
    usage = {(page.tenant, page.resource): page for page in await client.quotas()}
    for (path, resource), page in usage.items():
        if page.nominal is not None and path in rows:
            rows[path] = with_value(rows[path], resource, _quota_of(page))

    schedules: dict[str, dict[str, SchedulePage]] = defaultdict(dict)
    for schedule in await client.schedules():
        schedules[schedule.project][schedule.name] = schedule
    roles = await _read_roles(client) if is_admin(caller) else None
    rows = with_missing(rows, [*schedules, *(roles or ())])
    return Live(caller, rows, declared, usage, roles, dict(schedules))


def _quota_of(page: QuotaPage) -> Quota | Budget:
    def amount(value: float | None) -> int | None:
        return None if value is None else from_units(page.resource, value)

    nominal = amount(page.nominal) or 0
    if page.period_end_at_ms:
        return Budget(nominal - (amount(page.extra) or 0), page.preempts)
    return Quota(nominal, amount(page.borrow_max), amount(page.lend_max))


async def _read_roles(client: Client) -> dict[str, set[Role]]:
    roles: dict[str, set[Role]] = defaultdict(set)
    for binding in await client.roles():
        if binding.source == STORED:
            roles[ROOT if binding.project == ALL else binding.project].add((binding.role, binding.subject))
    return dict(roles)
