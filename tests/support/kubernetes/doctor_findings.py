"""Collect the findings of `ffd doctor`."""

from ffd.plugins.ports import Finding
from ffd.plugins.runtime.kubernetes.checks.doctor import check_cluster
from support.kubernetes.kubernetes_world import KubernetesWorld


async def findings_of(world: KubernetesWorld) -> dict[str, Finding]:
    return {finding.check: finding for finding in await check_cluster(world.settings_table)}
