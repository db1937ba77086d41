"""Apply the events about tenants and quotas. `_state.apply` dispatches to these methods."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from ffd.core import events as ev
from ffd.core._quota.tenant_rules import TENANT_RULES, max_run_ms
from ffd.core._quota.tenant_tree import UNDECLARED, Tenant
from ffd.core._state.apply_nodes import NodeState

_encode = msgspec.msgpack.Encoder().encode


class TenantState(NodeState):
    """The part of `State` that applies tenant events."""

    def _tenant_changed(self, e: ev.TenantChanged, at_ms: int) -> None:
        self._update_tenant(e.tenant, weight_millis=e.weight_millis, enabled=e.enabled)

    def _tenant_rules_changed(self, e: ev.TenantRulesChanged, at_ms: int) -> None:
        self._update_tenant(e.tenant, **{name: getattr(e, name) for name in TENANT_RULES})

    def _tenant_moved(self, e: ev.TenantMoved, at_ms: int) -> None:
        self._update_tenant(e.tenant, parent=e.parent)

    def _tenant_removed(self, e: ev.TenantRemoved, at_ms: int) -> None:
        self._update_tenant(e.tenant, **asdict(UNDECLARED))
        self.tenancy.forget(e.tenant)
        self.ready_queue.rebuild()  # the queue must not refer to the removed tenant
        self._dirty_meta[f"tenant/{e.tenant}"] = _encode(None)  # a tombstone marks the tenant as removed

    def _quota_changed(self, e: ev.QuotaChanged, at_ms: int) -> None:
        quotas = dict(self.tenancy.tenant(e.tenant).row.quotas)
        if e.quota is None:
            quotas.pop(e.resource, None)
        else:
            quotas[e.resource] = e.quota
        self._update_tenant(e.tenant, quotas=dict(sorted(quotas.items())))

    def _usage_noted(self, e: ev.UsageNoted, at_ms: int) -> None:
        self.tenancy.load_decay_snapshot(e.now_ms, e.past)
        self._dirty_meta["past"] = _encode((e.now_ms, e.past))

    def _update_tenant(self, path: str, **changed: Any) -> None:
        """Update a tenant's configuration, and make the scheduler reconsider pending tasks that it may unblock.

        `changed` holds the new values of fields in the tenant's row.
        """
        disabled = [name for name, node in self.tenancy.nodes.items() if not node.is_open]
        row = replace(self.tenancy.tenant(path).row, **changed)
        old_limits: dict[Tenant, int] = {}
        if "max_run_ms" in changed or "parent" in changed:
            old_limits = {live.tenant: max_run_ms(live.tenant) for live in self.workflows.values()}
        self.tenancy.declare({path: row})
        self._dirty_meta[f"tenant/{path}"] = _encode(row)
        if "parent" in changed:
            self.ready_queue.rebuild()
        self._requeue_affected_workflows(disabled, old_limits)
        self.ready_queue.recheck_preemption()
        self.ready_queue.unblock()
        self.ready_queue.mark_dirty()

    def _requeue_affected_workflows(self, disabled_before: list[str], old_limits: dict[Tenant, int]) -> None:
        """Rebuild the queue entries of the workflows whose tenant was just enabled or got a new maximum run time.

        `disabled_before` lists the paths of the tenants that were disabled before the change. `old_limits` holds the
        previous maximum run times, and is empty if they cannot have changed.
        """
        enabled = {name for name in disabled_before if self.tenancy.nodes[name].is_open}  # for membership tests only
        if not enabled and not old_limits:
            return
        for live in self.workflows.values():
            # A disabled tenant has no queue entries, and a task's lane depends on its maximum run time.
            if live.tenant.path in enabled or (old_limits and old_limits[live.tenant] != max_run_ms(live.tenant)):
                self._requeue(live)
