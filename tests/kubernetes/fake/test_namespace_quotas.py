"""Test that the runtime reports what is left of the ResourceQuotas, for autoscaling."""

from pathlib import Path

import pytest
from support.kubernetes.kubernetes_world import KubernetesWorld, in_cluster, with_settings
from support.kubernetes.node_pool import POOL
from support.kubernetes.pod_settings import settings_of

from ffd.core.effects import Waiting
from ffd.core.model import RuntimeQuota
from ffd.core.reports import NodePoolsReported
from ffd.core.spec import Gang, Resources
from ffd.plugins.runtime.kubernetes.capacity import autoscaling
from ffd.plugins.runtime.kubernetes.capacity.namespace_quotas import free_amounts
from ffd.plugins.runtime.kubernetes.capacity.resource_quota import QuotaStatus
from ffd.testing.conformance.runtime import opened

pytestmark = pytest.mark.process


@pytest.mark.parametrize(
    ("hard", "used", "free"),
    [
        ({"requests.nvidia.com/gpu": "32"}, {"requests.nvidia.com/gpu": "8"}, {"gpu_count": 24}),
        ({"pods": "1k", "count/pods": "10"}, {"count/pods": "12"}, {"replicas": 0}),
        ({"cpu": "8", "limits.cpu": "10"}, {"limits.cpu": "500m"}, {"cpu_millis": 4_750}),
        ({"limits.memory": "2Gi", "services": "0"}, {}, {"memory_bytes": 2 << 30}),
    ],
)
def test_the_tightest_limit_applies(hard: dict[str, str], used: dict[str, str], free: dict[str, int]) -> None:
    assert free_amounts(settings_of("cpu_limit_percent = 200"), QuotaStatus(hard, used)) == free


@pytest.mark.parametrize(("rule", "projects"), [("ml-lab", ()), ("ml-{tenant}", ("lab",))])
def test_quotas_without_scopes_are_reported(
    rule: str, projects: tuple[str, ...], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def scenario(world: KubernetesWorld) -> None:
        with_settings(world, namespace=rule, pools=settings_of(POOL).pools)
        for name, spec in (("all", {}), ("scoped", {"scopes": ["BestEffort"]})):
            quota = {"metadata": {"name": name, "namespace": "ml-lab"}, "spec": spec, "status": {"hard": {"pods": "3"}}}
            world.api.change(f"/api/v1/namespaces/ml-lab/resourcequotas/{name}", quota)
        expected = (RuntimeQuota("the resource quota ml-lab/all", {"replicas": 3}, frozenset(projects)),)
        async with opened(world) as watched:
            await watched.runtime.demand((Waiting(Resources(gpu_count=8), Gang(), 1, pool="h100", project="lab"),))
            await watched.until(
                lambda reports: any(isinstance(one, NodePoolsReported) and one.quotas == expected for one in reports)
            )
            assert not watched.runtime.degraded()

    monkeypatch.setattr(autoscaling, "INTERVAL_S", 0.01)
    in_cluster(scenario)(tmp_path)
