"""Test DRA while drivers, operators and daemons change the cluster under running and starting tasks."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from support.kubernetes import dra_objects as dra
from support.kubernetes.device_claims import NAMESPACED, add_claim, install, order_on, pod_of, requests_of, until_node
from support.kubernetes.doctor_findings import findings_of
from support.kubernetes.dra_objects import DRANET, NVIDIA, ROOT, Json, add_node
from support.kubernetes.fake_nodes import MERGE
from support.kubernetes.kubernetes_world import KubernetesWorld, in_cluster, with_settings

from ffd.errors import Unavailable
from ffd.plugins.runtime.kubernetes import runtime
from ffd.testing.conformance.runtime import opened

pytestmark = pytest.mark.process


def limits_of(world: KubernetesWorld, task: str) -> Json:
    return pod_of(world, task)["spec"]["containers"][0]["resources"]["limits"]


def roots_of(world: KubernetesWorld, task: str) -> list[str]:
    return [selector[-3:-1] for _, _, selector in requests_of(world, task)]


async def publish(world: KubernetesWorld, node: str, driver: str, devices: list[Json]) -> None:
    await world.nodes.call("PATCH", f"{ROOT}/resourceslices/{node}-{driver}-1", {"spec": {"devices": devices}}, MERGE)


@in_cluster
async def test_nics_that_tasks_hold_stay_counted(world: KubernetesWorld) -> None:
    """DRANET drops a NIC that is in a pod, or lists it without RDMA."""
    await install(world)
    with_settings(world, devices=("dranet",))
    nics = dra.nics(0, 1, 2, 3)
    node = await add_node(world.nodes, 4, {NVIDIA: dra.gpus(8), DRANET: nics})
    await add_claim(world, "own", node, "nic-0", "nic-1", owner="ffd", driver=DRANET, request="rdma-0")
    await add_claim(world, "other", node, "nic-2", driver=DRANET, request="rdma-0")
    moved = [nics[0], dra.device("nic-1", 1, **{"dra.net/rdma": False}), nics[4]]
    async with opened(world) as watched:
        assert (await watched.runtime.inventory())[4].others.rdma_count == 1
        await publish(world, node, DRANET, moved)
        await until_node(watched, node, lambda each: not each.others.rdma_count)
        assert (await watched.runtime.inventory())[4].rdma_count == 3
        await watched.launch(order_on(world, "next", node, gpu_count=1, rdma=True))
        assert roots_of(world, "next") == ["00", "00"]  # The NIC is on its way back from a pod that has ended.
    async with opened(world) as watched:
        assert (await watched.runtime.inventory())[4].rdma_count == 3
        await world.nodes.call("DELETE", f"{NAMESPACED}/resourceclaims/own")
        await add_claim(world, "marker", node, "gpu-0")
        await until_node(watched, node, lambda each: each.others.gpu_count == 1)
        await publish(world, node, DRANET, nics[:2])
        await until_node(watched, node, lambda each: each.rdma_count == 1)


@in_cluster
async def test_pod_requests_the_right_devices_while_their_driver_restarts(world: KubernetesWorld) -> None:
    await install(world)
    with_settings(world, devices=("amd",))
    node, amd = await add_node(world.nodes, 4, {NVIDIA: dra.gpus(8)}), await dra.add_amd_plugin_node(world.nodes, 5)

    async def offer(name: str, resource: str, count: int) -> None:
        await world.nodes.call(
            "PATCH", f"/api/v1/nodes/{name}/status", {"status": {"allocatable": {resource: str(count)}}}, MERGE
        )

    async with opened(world) as watched:
        await watched.runtime.inventory()
        await world.nodes.call("DELETE", f"{ROOT}/resourceslices/{node}-{NVIDIA}-1")
        await offer(amd, "amd.com/gpu", 0)
        for task, name in (("dra", node), ("amd", amd)):
            await until_node(watched, name, lambda each: not each.gpu_count)
            await watched.launch(order_on(world, task, name, gpu_count=2))
        await offer(node, "nvidia.com/gpu", 8)
        await until_node(watched, node, lambda each: each.gpu_count == 8)
        await watched.launch(order_on(world, "plugin", node, gpu_count=2))
    limits = [limits_of(world, task) for task in ("dra", "amd", "plugin")]
    assert limits == [{}, {"amd.com/gpu": "2"}, {"nvidia.com/gpu": "2"}]
    assert [len(requests_of(world, task)) for task in ("dra", "amd", "plugin")] == [1, 0, 0]


def test_pod_is_not_created_before_the_slices_are_listed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    @in_cluster
    async def scenario(world: KubernetesWorld) -> None:
        await install(world)
        node, may_answer = await add_node(world.nodes, 4, {NVIDIA: dra.gpus(8)}), asyncio.Event()

        async def delay(_: object) -> Any:
            await may_answer.wait()

        world.api.on_request("GET", "resourceslices", delay)
        async with opened(world) as watched:
            await watched.launch(order_on(world, "plugin", "node-0000", gpu_count=1))
            with pytest.raises(Unavailable, match="not been listed"):
                await watched.launch(order_on(world, "a", node, gpu_count=1))
            may_answer.set()
            await until_node(watched, node, lambda each: each.gpu_count == 8)
            await watched.launch(order_on(world, "a", node, gpu_count=1))
        assert len(requests_of(world, "a")) == 1

    monkeypatch.setattr(runtime, "FOREIGN_PODS_TIMEOUT_S", 0.05)
    scenario(tmp_path)


@in_cluster
async def test_deleted_template_is_created_again(world: KubernetesWorld) -> None:
    await install(world)
    node = await add_node(world.nodes, 4, {NVIDIA: dra.gpus(8)})
    async with opened(world) as watched:
        for task in ("a", "b"):
            await watched.launch(order_on(world, task, node, gpu_count=1))
            (claim,) = pod_of(world, task)["spec"]["resourceClaims"]
            assert world.api.objects.pop(f"{NAMESPACED}/resourceclaimtemplates/{claim['resourceClaimTemplateName']}")


@in_cluster
async def test_new_daemon_leaves_a_waiting_pod_its_roots(world: KubernetesWorld) -> None:
    await install(world)
    with_settings(world, devices=("dranet",))
    node = await add_node(world.nodes, 4, {NVIDIA: dra.gpus(8), DRANET: dra.nics(0, 1, 2, 3)})
    for task in ("a", "b"):
        async with opened(world) as watched:
            await watched.launch(order_on(world, task, node, gpu_count=2, rdma=True))
    assert [roots_of(world, task) for task in ("a", "b")] == [["00", "00"], ["01", "01"]]


@in_cluster
async def test_mig_requests_mean_the_same_as_with_the_device_plugin(world: KubernetesWorld) -> None:
    await install(world)
    large = dra.device("large", 0, "20Gi", type="mig", profile="3g.20gb", productName=dra.A100)
    media = dra.device("media", 0, "4864Mi", type="mig", profile="1g.5gb+me", productName=dra.A100)
    labels = {"nvidia.com/gpu.product": "NVIDIA-A100-SXM4-40GB-MIG-1g.5gb"}
    name = await add_node(world.nodes, 4, {NVIDIA: [large, media, *dra.mig_devices(2)]}, **labels)
    await add_claim(world, "other", name, "media")
    async with opened(world) as watched:
        node = (await watched.runtime.inventory())[4]
        assert (node.mig, node.others.mig) == ({"3g.20gb": 1, "1g.5gb.me": 1, "1g.5gb": 2}, {"1g.5gb.me": 1})
        assert node.gpu_memory_bytes == 20 << 30
        for task, profile in (("small", "1g.5gb"), ("media", "1g.5gb.me")):
            await watched.launch(order_on(world, task, name, mig_profile=profile, mig_count=1))
    assert limits_of(world, "small") == limits_of(world, "media") == {}
    assert '== "1g.5gb+me"' in requests_of(world, "media")[0][2]


@in_cluster
async def test_quota_on_a_classes_extended_resource_limits_claims(world: KubernetesWorld) -> None:
    await install(world)
    await world.nodes.call(
        "PATCH", f"{ROOT}/deviceclasses/{NVIDIA}", {"spec": {"extendedResourceName": "nvidia.com/gpu"}}, MERGE
    )
    node = await add_node(world.nodes, 4, {NVIDIA: dra.gpus(8)})
    for name, spec, most in (("all", {}, "6"), ("scoped", {"scopes": ["Terminating"]}, "0")):
        quota = {"metadata": {"name": name}, "spec": spec, "status": {"hard": {"requests.nvidia.com/gpu": most}}}
        world.api.objects[f"/api/v1/namespaces/ffd/resourcequotas/{name}"] = quota
    assert "dra-quota" not in await findings_of(world)
    async with opened(world) as watched:
        await watched.launch(order_on(world, "a", node, node, gpu_count=2))
        with pytest.raises(Unavailable, match=r"needs 4 requests\.nvidia\.com/gpu, and 4 of the 6"):
            await watched.launch(order_on(world, "b", node, node, gpu_count=2))
