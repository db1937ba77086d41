"""Whoever sets a nominal quota gets a warning if it cannot be kept."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from ffd.cli.capacity.quota_checks import fetch_quota_warnings
from ffd.cli.capacity.tenants import read_changes
from ffd.core.commands import SetQuota
from ffd.core.resources import parse_amount
from ffd.testing.builders import nodes
from ffd.testing.cluster import Cluster
from ffd.views.cluster import gpu_pages
from ffd.views.quota_warnings import quota_warnings
from ffd.views.tenants import quota_pages, tenant_pages


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        ("org gpus=8; org/a gpus.nominal=4; org/b gpus.nominal=4 gpus.borrow=any", None),
        ("org gpus.nominal=4 gpus.borrow=4; org/a gpus.nominal=8", None),
        ("org gpus=4; org/a gpus.nominal=8", "gpus within org add up to 8, but org is limited to 4"),
        ("org/a/x gpus=3; org/b gpus=3; org gpus=4", "gpus within org add up to 6, but org is limited to 4"),
        ("w gpus=4 gpus/H100.nominal=8", "gpus within w add up to 8, but w is limited to 4"),
        ("lab gpus.nominal=800", "gpus add up to 800, but the cluster has 32"),
        ("a gpus=20; b gpus=20", "gpus add up to 40, but the cluster has 32"),
        ("org gpus=4; org/a gpus.nominal=8; other gpus=1", None),  # not caused by the last change
    ],
)
def test_last_change_causes_a_warning(commands, expected):
    cluster = Cluster(nodes(4, gpu_count=8, gpu_type="H100"))
    for tenant, *words in map(str.split, commands.split(";")):
        changes = {
            resource: {name: value and parse_amount(resource, value) for name, value in fields.items()}
            for resource, fields in read_changes(tuple(words)).items()
        }
        cluster.send(SetQuota(tenant=tenant, changes=changes, by="operator"))
    found = quota_warnings(tenant_pages(cluster.state), quota_pages(cluster.state), tenant)
    assert found == ([f"the nominal quotas of {expected}"] if expected else [])


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("A100-80GB", "quotas count by model; use gpus/A100"),
        ("a100", "quotas count by model; use gpus/A100"),
        ("month", "it names a GPU model; a budget is gpu-hours/month"),
        ("A100", ""),
        ("A10", ""),
    ],
)
def test_quota_for_a_product_or_period_instead_of_a_model_causes_a_warning(name, reason):
    cluster = Cluster(nodes(4, gpu_count=8, gpu_type="A100"))
    cluster.send(SetQuota(tenant="org", changes={f"gpus/{name}": {"nominal": 1_000}}, by="operator"))
    expected = f"the quota gpus/{name} of org limits nothing, because {reason}"
    views = {"tenants": tenant_pages, "quotas": quota_pages, "gpus": gpu_pages}
    client = SimpleNamespace(**{call: AsyncMock(return_value=view(cluster.state)) for call, view in views.items()})
    for changed in ("org", ""):
        assert asyncio.run(fetch_quota_warnings(client, changed)) == [expected] * bool(reason)
    assert not asyncio.run(fetch_quota_warnings(client, "other"))
