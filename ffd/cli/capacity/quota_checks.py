"""Fetch the warnings about quotas, for `ffd doctor` and after a change. `views.quota_warnings` has the rules."""

from typing import TYPE_CHECKING

from ffd.views.quota_warnings import all_quota_warnings, unused_quotas

if TYPE_CHECKING:
    from ffd.client.client import Client


async def fetch_quota_warnings(client: Client, tenant: str = "") -> list[str]:
    pages = await client.quotas()
    gpus = await client.gpus() if unused_quotas(pages, tenant) else []
    return all_quota_warnings(await client.tenants(), pages, [gpu.model for gpu in gpus], tenant)
