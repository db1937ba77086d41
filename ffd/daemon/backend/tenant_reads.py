"""The engine's methods that read tenants, quotas and shares."""

from abc import ABC, abstractmethod

from ffd.core.commands import SetQuota
from ffd.core.pages import QuotaPage, SharePage, TenantPage
from ffd.daemon.backend import deferred
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.loaded_term import LoadedTerm
from ffd.views import tenants


class TenantReads(ABC):
    """The part of `DaemonEngine` that describes tenants."""

    _deps: Dependencies

    @abstractmethod
    def require_leader(self) -> LoadedTerm: ...

    async def tenants(self) -> list[TenantPage]:
        return await self.require_leader().reads.cluster(tenants.tenant_pages)

    async def quotas(self) -> list[QuotaPage]:
        now_ms = self._deps.clock.wall_ms()
        return await self.require_leader().reads.cluster(lambda state: tenants.quota_pages(state, now_ms))

    async def preview_quota(self, command: SetQuota) -> tuple[str, ...]:
        now_ms = self._deps.clock.wall_ms()
        return await self.require_leader().reads.cluster(
            lambda state: deferred.quota_preview.preemption_warnings(state, command, now_ms)
        )

    async def shares(self) -> list[SharePage]:
        return await self.require_leader().reads.cluster(tenants.share_pages)
