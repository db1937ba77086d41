"""Test gangs' Services and the SDK's ConfigMap on a real control plane, with quotas and a tenant's permissions."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest
from support.e2e.releases import ROOT
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.fake_api import Json
from support.kubernetes.host_names import resolved_hosts, start_gangs
from support.kubernetes.kubernetes_world import KubernetesWorld, real_world
from support.kubernetes.plane_fixtures import kubeconfig, plane
from support.waiting import eventually

from ffd.plugins.runtime.kubernetes import pod_client
from ffd.plugins.runtime.kubernetes.client.api import Api
from ffd.testing.conformance.runtime import Watched, Wish, attempt_of, opened

__all__ = ["kubeconfig", "plane"]
pytestmark = [pytest.mark.server, pytest.mark.full]

NAMESPACE = "ml-team--test"


def create_tenant(plane: ControlPlane, directory: Path) -> None:
    """Create a namespace with a tenant's manifests."""
    shutil.copytree(ROOT / "config/kubernetes/tenant", directory, dirs_exist_ok=True)
    settings = directory / "kustomization.yaml"
    settings.write_text(settings.read_text().replace("ml-research--llm", NAMESPACE))
    plane.kubectl("apply", "-k", str(directory))
    plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", NAMESPACE, "serviceaccount/default")


def items(plane: ControlPlane, kinds: str) -> list[Json]:
    return json.loads(plane.kubectl("-n", NAMESPACE, "get", kinds, "-o", "json"))["items"]


def wait_for_quota(plane: ControlPlane, used: int, hard: int) -> None:
    expected = {"hard": {"services": str(hard)}, "used": {"services": str(used)}}
    eventually(lambda: items(plane, "quota")[0]["status"], lambda status: status == expected)


@pytest.mark.timeout(400)
def test_gangs_beyond_the_quota_share_a_service(
    plane: ControlPlane, kubeconfig: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_tenant(plane, tmp_path)
    plane.kubectl("-n", NAMESPACE, "create", "quota", "q", "--hard=services=1")
    wait_for_quota(plane, used=0, hard=1)
    uploads, call = [], Api.call

    async def recording_call(api, method, path, kind, body=None, *others, **options):
        if isinstance(body, bytes) or "binaryData" in (body or ()):  # The SDK is sent as protobuf if possible.
            uploads.append(path)
        return await call(api, method, path, kind, body, *others, **options)

    async def subdomains_after(world: KubernetesWorld, watched: Watched, tasks: str) -> set[str]:
        await start_gangs(watched, *[world.order(attempt_of(task), Wish(waits=True), 2) for task in tasks])
        return {host.partition(".")[2] for host in resolved_hosts(items(plane, "pods,services"))}

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig, namespace="ml-{tenant}", gang_services=True) as world:
            async with opened(world) as watched:
                assert await subdomains_after(world, watched, "abc") == {"ffd"}
                plane.kubectl("-n", NAMESPACE, "delete", "service", "ffd")
                wait_for_quota(plane, used=0, hard=1)
                assert await subdomains_after(world, watched, "d") == {"ffd"}

            monkeypatch.setattr(pod_client, "RECREATE_S", 0)
            async with opened(world) as watched:
                assert await subdomains_after(world, watched, "e") == {"ffd"}
                assert len(uploads) == 1

                plane.kubectl("-n", NAMESPACE, "delete", "configmaps", "-l", "ffd/sdk")
                plane.kubectl("-n", NAMESPACE, "patch", "quota", "q", "-p", '{"spec": {"hard": {"services": "3"}}}')
                wait_for_quota(plane, used=1, hard=3)
                assert len(await subdomains_after(world, watched, "fghij")) == 3
                assert len(uploads) == 2
                assert any("binaryData" in each for each in items(plane, "configmaps"))
            assert list(world.nodes.started.values()) == [1] * 20

    monkeypatch.setattr(Api, "call", recording_call)
    asyncio.run(scenario())
    eventually(lambda: [service["metadata"]["name"] for service in items(plane, "services")] == ["ffd"])
