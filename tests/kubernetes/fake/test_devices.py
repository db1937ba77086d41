"""Test the inventory, the pods and `ffd doctor` for DRA drivers and several GPU vendors, on the fake cluster."""

import asyncio
import itertools
import random
from collections import Counter
from typing import Any

import msgspec
import pytest
from support.kubernetes import dra_objects as dra
from support.kubernetes import fake_api
from support.kubernetes.device_claims import (
    CLIQUE,
    GPU_QUOTA,
    NAMESPACED,
    add_claim,
    install,
    order_on,
    pod_of,
    requests_of,
    until_node,
)
from support.kubernetes.doctor_findings import findings_of
from support.kubernetes.dra_objects import AMD, DOMAINS, DRANET, NVIDIA, ROOT, Json, add_node
from support.kubernetes.kubernetes_world import KubernetesWorld, in_cluster, with_settings
from support.kubernetes.pod_settings import settings_of

from ffd.core.effects import RoleLaunch, Waiting
from ffd.core.reports import LaunchFailed, NvlinkUnavailable
from ffd.core.spec import Gang, Resources
from ffd.errors import Refusal, Unavailable
from ffd.plugins.runtime.kubernetes.capacity.autoscaling import placeholder_pod
from ffd.plugins.runtime.kubernetes.client import optional_watch
from ffd.plugins.runtime.kubernetes.device_kinds import DeviceKind
from ffd.plugins.runtime.kubernetes.devices.alignment import choose_roots
from ffd.plugins.runtime.kubernetes.inventory.nodes import pool_node
from ffd.plugins.runtime.kubernetes.settings import PodTemplate
from ffd.testing.conformance.runtime import attempt_of, opened

pytestmark = pytest.mark.process


@in_cluster
async def test_inventory_follows_slices_and_claims(world: KubernetesWorld) -> None:
    await install(world)
    devices = dra.gpus(8)
    devices[6]["taints"], devices[7]["taints"] = (
        [{"key": "x", "effect": "None"}],
        [{"key": "x", "effect": "NoSchedule"}],
    )
    name = await add_node(world.nodes, 4, {NVIDIA: devices}, **{"nvidia.com/gpu.replicas": "4"})
    await add_claim(world, "shared", name, "gpu-0", "gpu-1")
    await add_claim(world, "again", name, "gpu-1", "gpu-7")
    await add_claim(world, "monitor", name, "gpu-2", adminAccess=True)
    await add_claim(world, "own", name, "gpu-3", owner="ffd")
    foreign = {"nodeName": name, "containers": [{"resources": {"requests": {"nvidia.com/gpu": "2"}}}]}
    world.api.objects["/api/v1/namespaces/x/pods/extended"] = {"metadata": {"name": "extended"}, "spec": foreign}
    async with opened(world) as watched:
        node = (await watched.runtime.inventory())[4]
        assert (node.gpu_type, node.gpu_count, node.gpu_memory_bytes, node.mig) == ("H100", 7, 81559 << 20, {})
        assert (node.others.gpu_count, node.assigns_gpus, node.labels["nvidia.com/gpu.replicas"]) == (2, True, "4")
        assert [(problem.kind, problem.gpu_count) for problem in node.problems] == [("gpu-withdrawn", 1)]
        assert "ffd/cpu-only" not in node.labels
        await world.nodes.call("DELETE", f"{NAMESPACED}/resourceclaims/shared")
        await until_node(watched, name, lambda node: node.others.gpu_count == 1)
        newer = dra.resource_slice(name, NVIDIA, [*dra.gpus(2, dra.A100, "40Gi"), *dra.mig_devices(7)], generation=2)
        await world.nodes.call("POST", f"{ROOT}/resourceslices", newer)
        await until_node(watched, name, lambda n: (n.gpu_type, n.gpu_count, n.mig) == ("A100", 2, {"1g.5gb": 7}))
        await world.nodes.call("DELETE", f"{ROOT}/deviceclasses/{NVIDIA}")
        await until_node(watched, name, lambda node: (node.gpu_count, node.mig) == (0, {"1g.5gb": 7}))


@in_cluster
async def test_devices_that_overlap_or_differ_are_not_counted_twice(world: KubernetesWorld) -> None:
    await install(world)
    whole, parts = dra.gpus(2, dra.A100), dra.mig_devices(7)
    for each, counters in zip((*whole, *parts), ("b", *["a"] * 8), strict=True):
        each["consumesCounters"] = [{"counterSet": counters}]
    dynamic = await add_node(world.nodes, 4, {NVIDIA: whole + parts})
    await add_claim(world, "slice", dynamic, parts[0]["name"])
    await add_node(world.nodes, 5, {NVIDIA: dra.gpus(1, "Tesla T4", "15Gi") + dra.gpus(4, first=1)})
    await world.nodes.call("POST", f"{ROOT}/resourceslices", dra.resource_slice("node-0000", NVIDIA, dra.gpus(2)))
    async with opened(world) as watched:
        nodes = await watched.runtime.inventory()
        assert (nodes[4].gpu_count, nodes[4].mig, nodes[4].others.gpu_count) == (2, {}, 1)
        assert (nodes[5].gpu_type, nodes[5].gpu_count, nodes[5].gpu_memory_bytes) == ("H100", 4, 81559 << 20)
        assert nodes[0].gpu_count == 8  # Its device plugin takes precedence.
    assert "ignores Tesla T4" in (await findings_of(world))["dra-devices"].detail


@in_cluster
async def test_each_pod_gets_the_request_that_its_node_needs(world: KubernetesWorld) -> None:
    await install(world)
    nvidia = await add_node(world.nodes, 4, {NVIDIA: dra.gpus(8)})
    amd = await add_node(world.nodes, 5, {AMD: dra.gpus(8, dra.MI300X, "192Gi")})
    amd_plugin = await dra.add_amd_plugin_node(world.nodes, 6)
    sliced = await add_node(world.nodes, 7, {NVIDIA: dra.mig_devices(40)})
    async with opened(world) as watched:  # An upgrade must not send CUDA programs to AMD's GPUs.
        assert [node.gpu_count for node in await watched.runtime.inventory()][4:] == [8, 0, 0, 0]
    assert (await findings_of(world))["gpu-resource"][1:] == (
        "warn", "ffd ignores the GPUs of amd.com/gpu, gpu.amd.com", 'add "amd" to kubernetes.devices'
    )  # fmt: skip
    with_settings(world, devices=("amd",), templates={"fpga": PodTemplate(resource_claims={"card": "one-fpga"})})
    assert {finding.verdict for finding in (await findings_of(world)).values()} == {"ok"}
    async with opened(world) as watched:
        found = [(node.gpu_type, node.gpu_count) for node in await watched.runtime.inventory()]
        assert found[3:] == [("H100", 8), ("H100", 8), ("MI300X", 8), ("MI300X", 8), ("A100", 0)]
        nodes = ("node-0000", amd_plugin, nvidia, amd, nvidia)
        await watched.launch(order_on(world, "a", *nodes, gpu_count=2, gpu_memory_bytes=1 << 30))
        await watched.launch(order_on(world, "mig", sliced, mig_profile="1g.5gb", mig_count=33))
        await watched.launch(msgspec.structs.replace(order_on(world, "cpu", nvidia), template="fpga"))
    resources = [pod_of(world, "a", rank)["spec"]["containers"][0]["resources"] for rank in range(4)]
    assert [each["limits"] for each in resources] == [{"nvidia.com/gpu": "2"}, {"amd.com/gpu": "2"}, {}, {}]
    assert [each["requests"] for each in resources] == [each["limits"] for each in resources]
    assert [each.get("claims") for each in resources] == [None, None, *[[{"name": "ffd-gpus-0"}]] * 2]
    ((name, count, selector),) = requests_of(world, "a", 2)
    assert (name, count) == (NVIDIA, 2) and f'== "{dra.H100}"' in selector and 'quantity("1073741824")' in selector
    assert requests_of(world, "a", 3)[0][:2] == (AMD, 2)
    assert pod_of(world, "a", 2)["spec"]["resourceClaims"] == pod_of(world, "a", 4)["spec"]["resourceClaims"]
    assert [each[:2] for each in requests_of(world, "mig")] == [("mig.nvidia.com", 32), ("mig.nvidia.com", 1)]
    assert pod_of(world, "cpu")["spec"]["resourceClaims"] == [{"name": "card", "resourceClaimTemplateName": "one-fpga"}]


@in_cluster
async def test_gang_roles_claim_their_own_devices(world: KubernetesWorld) -> None:
    await install(world)
    node = await add_node(world.nodes, 4, {NVIDIA: dra.gpus(8)})
    roles = tuple(
        RoleLaunch(name=f"r{rank}", first_rank=rank, replicas=1, argv=("true",), resources=Resources(gpu_count=count))
        for rank, count in enumerate((4, 1, 0))
    )
    async with opened(world) as watched:
        await watched.launch(msgspec.structs.replace(order_on(world, "a", node, node, node, gpu_count=4), roles=roles))
    assert [[each[1] for each in requests_of(world, "a", rank)] for rank in range(3)] == [[4], [1], []]


@in_cluster
async def test_pods_that_are_not_scheduled_yet_get_different_roots(world: KubernetesWorld) -> None:
    await install(world)
    node = await add_node(world.nodes, 4, {NVIDIA: dra.gpus(8), DRANET: dra.nics(1, 2, 3, 9)})
    await add_claim(world, "other", node, "gpu-6", "gpu-7")
    with_settings(world, devices=("dranet",))

    def roots(task: str) -> list[tuple[int, int]]:
        return [(count, int(selector[-3:-1], 16)) for _, count, selector in requests_of(world, task)]

    async with opened(world) as watched:
        assert (await watched.runtime.inventory())[4].rdma_count == 4
        await watched.launch(order_on(world, "plain", node, gpu_count=2))
        for task in ("a", "b", "c"):
            await watched.launch(order_on(world, task, node, gpu_count=1, rdma=True))
    assert [roots(task) for task in ("plain", "a", "b")] == [[(2, 0)], [(1, 1), (1, 1)], [(1, 2), (1, 2)]]
    assert roots("c") == [(1, 1), (1, 3)]  # No free GPU has a free NIC on its root.


def test_roots_are_aligned_whenever_the_free_devices_allow_it() -> None:
    """Compare with all possible choices. A pod is aligned if its GPUs and its NICs are on the same set of roots."""
    rng = random.Random(43)

    def choices(free: Counter[str], count: int) -> set[frozenset[str]]:
        return set(map(frozenset, itertools.combinations(free.elements(), count)))

    for _ in range(3_000):
        free_gpus, free_nics = (+Counter({root: rng.randint(0, 3) for root in "abcd"}) for _ in range(2))
        gpu_count, nic_count = rng.randint(0, 5), rng.randint(0, 5)
        chosen = choose_roots(free_gpus, free_nics, gpu_count, nic_count)
        assert (chosen is None) == (gpu_count > free_gpus.total() or nic_count > free_nics.total())
        if chosen is not None:
            gpus, nics = chosen
            assert gpus <= free_gpus and nics <= free_nics and (gpus.total(), nics.total()) == (gpu_count, nic_count)
            if choices(free_gpus, gpu_count) & choices(free_nics, nic_count):
                assert gpus.keys() == nics.keys(), (free_gpus, free_nics, gpu_count, nic_count, chosen)


@in_cluster
async def test_gangs_wait_for_a_quota_on_claims_in_order(world: KubernetesWorld) -> None:
    await install(world)
    nodes = [await add_node(world.nodes, number, {NVIDIA: dra.gpus(8)}) for number in (4, 5)]
    status = {"hard": {GPU_QUOTA: "8"}, "used": {GPU_QUOTA: "2"}}
    world.api.objects["/api/v1/namespaces/ffd/resourcequotas/gpus"] = {"metadata": {"name": "gpus"}, "status": status}
    async with opened(world) as watched:
        await watched.launch(order_on(world, "huge", *nodes, gpu_count=5))
        await watched.until(lambda reports: len(reports) == 2)
        assert all(isinstance(each, LaunchFailed) and "gpus allows only 8" in each.message for each in watched.reports)
        await watched.launch(order_on(world, "first", *nodes, gpu_count=2))
        waiting = [order_on(world, "second", *nodes, gpu_count=2), order_on(world, "small", nodes[0], gpu_count=1)]
        for order in waiting:
            with pytest.raises(Unavailable, match="resource quota is exhausted"):
                await watched.launch(order)
        assert len(list(world.api.pods())) == 2
        assert f"needs 4 {GPU_QUOTA}, and 6 of the 8" in watched.runtime.obstacles(7)[attempt_of("second")]
        await watched.runtime.stop(attempt_of("first"), 2, 0, "cancelled")
        for order in waiting:
            await watched.launch(order)


@in_cluster
async def test_nvlink_gang_of_whole_nodes_gets_a_compute_domain(world: KubernetesWorld) -> None:
    await install(world)
    nodes = [await add_node(world.nodes, n, {NVIDIA: dra.gpus(4), DOMAINS: dra.channel()}, **CLIQUE) for n in (4, 5)]
    nvlink, domains = Gang(2, topology="nvlink"), "/apis/resource.nvidia.com/v1beta1/namespaces/ffd/computedomains"
    assert (await findings_of(world))["nvlink"].verdict == "ok"

    async def deny(_: object) -> Any:
        return fake_api.error_response(403, "Forbidden", "denied")

    async with opened(world) as watched:
        await watched.launch(order_on(world, "a", *nodes, gang=nvlink, gpu_count=4))
        await watched.launch(order_on(world, "half", *nodes, gang=nvlink, gpu_count=2))
        await watched.launch(order_on(world, "local", nodes[0], nodes[0], gang=nvlink, gpu_count=2))
        await watched.launch(order_on(world, "any", *nodes, gang=Gang(2), gpu_count=4))
        await watched.launch(order_on(world, "part", *nodes, gang=Gang(2), gpu_count=2))
        own = order_on(world, "own", *nodes, gang=Gang(2), gpu_count=2)
        await watched.launch(msgspec.structs.replace(own, env={"NCCL_MNNVL_ENABLE": "1"}))
        await watched.launch(order_on(world, "driverless", "node-0000", "node-0001", gang=nvlink, gpu_count=8))
        world.api.on_request("POST", "computedomains", deny)
        await watched.launch(order_on(world, "denied", *nodes, gang=nvlink, gpu_count=4))
        await watched.started(attempt_of("denied"), 2)
        warnings = {each.attempt.task: each.text for each in watched.reports if isinstance(each, NvlinkUnavailable)}
        assert warnings.keys() == {"half", "part", "own", "denied"} and "must request all 4 GPUs" in warnings["half"]
        await world.nodes.call("DELETE", f"{ROOT}/resourceslices/{nodes[1]}-{DOMAINS}-1")
        assert f"no ComputeDomain on {nodes[1]}" in (await findings_of(world))["nvlink"].detail
    async with opened(world) as watched:  # A new leader repeats the launch.
        await watched.launch(order_on(world, "a", *nodes, gang=nvlink, gpu_count=4))
    expected = {"a": [], "any": [], "driverless": [], "own": ["1"]}
    for task, values in (expected | {task: ["0"] for task in ("half", "part", "local", "denied")}).items():
        env = pod_of(world, task)["spec"]["containers"][0]["env"]
        assert [each["value"] for each in env if each["name"] == "NCCL_MNNVL_ENABLE"] == values, task
    domain, _ = [item for path, item in world.api.objects.items() if path.startswith(domains)]
    assert domain["spec"] == {"numNodes": 2, "channel": {"resourceClaimTemplate": {"name": "ffd-7-a-0-1-channel"}}}
    assert domain["metadata"]["ownerReferences"][0]["uid"] == pod_of(world, "a")["metadata"]["uid"]
    claim = {"name": "ffd-channel", "resourceClaimTemplateName": "ffd-7-a-0-1-channel"}
    joined = [pod["metadata"]["name"] for pod in world.api.pods() if "-channel" in str(pod["spec"])]
    assert sorted(joined) == [f"ffd-7-{task}-0-1-{rank}" for task in ("a", "any") for rank in (0, 1)]
    assert claim in pod_of(world, "a")["spec"]["resourceClaims"]


@in_cluster
async def test_quota_counts_the_claims_of_channels_and_pod_templates(world: KubernetesWorld) -> None:
    await install(world)
    with_settings(world, templates={"fpga": PodTemplate(resource_claims={"card": "one-fpga"})})
    nodes = [await add_node(world.nodes, n, {NVIDIA: dra.gpus(4), DOMAINS: dra.channel()}, **CLIQUE) for n in (4, 5)]
    claims, channels = (
        "count/resourceclaims.resource.k8s.io",
        GPU_QUOTA.replace("gpu.", "compute-domain-default-channel.", 1),
    )
    quota: Json = {"metadata": {"name": "q"}}
    world.api.objects["/api/v1/namespaces/ffd/resourcequotas/q"] = quota
    nvlink = order_on(world, "a", *nodes, gang=Gang(2, topology="nvlink"), gpu_count=4)
    fpga = msgspec.structs.replace(order_on(world, "b", *nodes), template="fpga")
    async with opened(world) as watched:
        for order, name, needed in ((nvlink, channels, 2), (nvlink, claims, 4), (fpga, claims, 2)):
            quota["status"] = {"hard": {name: "9"}, "used": {name: "8"}}
            with pytest.raises(Unavailable, match=f"needs {needed} {name}"):
                await watched.launch(order)
        quota["status"] = {"hard": {claims: "5"}}
        await watched.launch(nvlink)
        with pytest.raises(Unavailable, match=f"needs 2 {claims}, and 4 of the 5"):
            await watched.launch(fpga)


@in_cluster
async def test_problems_with_claims_are_explained(world: KubernetesWorld) -> None:
    await install(world)
    node = await add_node(world.nodes, 4, {NVIDIA: dra.gpus(8)})
    message = (
        "0/5 nodes are available: 1 cannot allocate all claims, 4 node(s) didn't satisfy plugin(s) [NodeAffinity]."
    )

    async def deny(_: object) -> Any:
        return fake_api.error_response(403, "Forbidden", "denied")

    world.api.webhooks.append(
        lambda pod: pod["status"].update(conditions=[fake_api.UNSCHEDULABLE | {"message": message}])
    )
    async with opened(world) as watched:
        world.api.on_request("POST", "resourceclaimtemplates", deny)
        await watched.launch(order_on(world, "denied", node, gpu_count=1))
        await watched.until(bool)
        assert "rejected the ResourceClaimTemplate for the task's devices: denied" in watched.reports[0].message
        await watched.launch(order_on(world, "a", node, gpu_count=1))
        assert watched.runtime.obstacles(7)[attempt_of("a")].endswith("enough free devices for the pod's claims")


@pytest.mark.parametrize("denied", ["deviceclasses", "resourceclaims", "resourceslices"])
def test_daemon_works_without_the_permissions_and_notices_when_it_gets_them(
    denied: str, tmp_path: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_allowed = fake_api.has_permission

    @in_cluster
    async def scenario(world: KubernetesWorld) -> None:
        await install(world)
        node = await add_node(world.nodes, 4, {NVIDIA: dra.gpus(8)})
        assert denied in (await findings_of(world))["dra-rights"].detail
        async with asyncio.timeout(60), opened(world) as watched:
            assert [each.gpu_count for each in await watched.runtime.inventory()] == [8, 8, 8, 8, 0]
            await watched.launch(order_on(world, "a", "node-0000", gpu_count=1))
            await watched.started(attempt_of("a"))
            assert not watched.runtime.degraded()
            monkeypatch.setattr(fake_api, "has_permission", is_allowed)
            await until_node(watched, node, lambda each: each.gpu_count == 8)

    monkeypatch.setattr(optional_watch, "RETRY_S", 0.05)
    monkeypatch.setattr(fake_api, "has_permission", lambda *request: denied not in request and is_allowed(*request))
    scenario(tmp_path)


@in_cluster
async def test_doctor_warns_about_gpus_that_ffd_cannot_use(world: KubernetesWorld) -> None:
    async def warnings() -> dict[str, str]:
        return {name: each.detail for name, each in (await findings_of(world)).items() if each.verdict != "ok"}

    node = await add_node(world.nodes, 4, {}, **{"nvidia.com/gpu.product": "NVIDIA-H100-80GB-HBM3"})
    assert await warnings() == {
        "gpu-missing": f"1 of 5 nodes have GPUs but offer none that ffd can use, such as {node}"
    }
    world.api.objects["/apis/resource.k8s.io/v1beta1"] = {"metadata": {}}
    assert "only a beta version" in (await warnings())["dra"]
    world.api.objects[ROOT] = {"metadata": {}}
    await world.nodes.call("POST", f"{ROOT}/resourceslices", dra.resource_slice(node, NVIDIA, dra.gpus(8)))
    assert (await warnings())["dra-devices"].endswith("without the DeviceClass gpu.nvidia.com")
    await install(world)
    found = await findings_of(world)
    assert not await warnings() and "40 GPUs" in found["nodes"].detail and "8 x gpu.nvidia.com" in found["dra"].detail
    quota = {"metadata": {"name": "q"}, "status": {"hard": {"requests.nvidia.com/gpu": "8"}}}
    world.api.objects["/api/v1/namespaces/ffd/resourcequotas/q"] = quota
    world.api.denied_resources = {"resourceclaimtemplates"}
    await add_node(world.nodes, 5, {"gpu.example.com": [dra.device("card", memory="8Gi", productName="X1")]})
    assert (await warnings()).keys() == {"dra-quota", "dra-rights", "gpu-resource"}
    await world.nodes.call("POST", f"{ROOT}/deviceclasses", dra.manifest("DeviceClass", "gpu.example.com"))
    with_settings(world, device_kinds={"example": DeviceKind(driver="gpu.example.com")})
    assert "41 GPUs" in (await findings_of(world))["nodes"].detail
    for backend in ("kueue", "volcano"):
        with_settings(world, gang_backend=backend)
        assert f"with the {backend} gang backend" in (await warnings())["dra-devices"]
        assert "32 GPUs" in (await findings_of(world))["nodes"].detail


def test_pool_of_another_vendor_gets_placeholders_for_its_gpus() -> None:
    pool = (
        'node_selector = {pool = "a"}, max_nodes_count = 1, allocatable = {cpu = 8, memory = "8Gi", "amd.com/gpu" = 8}'
    )
    settings = settings_of(f'devices = ["amd"]\npools.a = {{{pool}}}')
    assert pool_node(settings.pools["a"], settings).gpu_count == 8
    pod = placeholder_pod(settings, Waiting(Resources(gpu_count=8), Gang(), 1, pool="a"))
    assert pod["spec"]["containers"][0]["resources"]["limits"] == {"amd.com/gpu": "8"}


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('devices = ["intel"]', "devices: expected one of nvidia, amd, dranet, got 'intel'"),
        ("device_kinds.x = {}", "device_kinds.x.driver: expected a DRA driver's name"),
        ('device_kinds.x = {driver = "A B"}', "driver: expected a name such as gpu.example.com"),
        ('device_kinds.x = {driver = "a", attributes = {"a b" = 1}}', "attributes: expected a name"),
        ('device_kinds.x = {provides = "rdma", resource = "a/b"}', "set kubernetes.rdma_resource"),
        ('templates.x.resource_claims = {ffd-gpus-0 = "a"}', "does not start with ffd-"),
        ('templates.x.resource_claims = {a = "B"}', "expected a ResourceClaimTemplate's name"),
        ('gang_backend = "kueue"\ntemplates.x.resource_claims = {a = "b"}', "not supported with gang_backend kueue"),
    ],
)
def test_invalid_settings_are_refused(text: str, error: str) -> None:
    with pytest.raises(Refusal) as refusal:
        settings_of(text)
    assert error in refusal.value.message
