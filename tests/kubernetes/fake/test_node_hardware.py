"""Test how nodes with the labels of real clusters are understood, scheduled, explained and shown by `ffd doctor`."""

from collections import Counter
from typing import Any

import pytest
from support.kubernetes.kubernetes_world import KubernetesWorld, in_cluster
from support.kubernetes.pod_settings import settings_of

from ffd.cli.authoring.fit_check import verdict
from ffd.core.cluster.capacity import could_host
from ffd.core.events import ItemAdmitted
from ffd.core.model import Node, Use
from ffd.core.pages import Explain
from ffd.errors import FfdError
from ffd.plugins.runtime.kubernetes.checks.doctor import check_cluster
from ffd.plugins.runtime.kubernetes.checks.node_report import MAX_GROUPS, node_findings
from ffd.plugins.runtime.kubernetes.client.objects import Condition, KubeNode, Meta, NodeSpec, NodeStatus
from ffd.plugins.runtime.kubernetes.inventory.nodes import node_of, sum_uses, use_of
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.testing.builders import from_yaml, gpus, spec, submit, task
from ffd.testing.cluster import Cluster
from ffd.views.cluster import node_pages
from ffd.views.why import explain

pytestmark = pytest.mark.process

PRODUCT, MEMORY, GKE = "nvidia.com/gpu.product", "nvidia.com/gpu.memory", "cloud.google.com/gke-accelerator"
ZONE, LAYER, EFA = "topology.kubernetes.io/zone", "topology.k8s.aws/network-node-layer-", "vpc.amazonaws.com/efa"
DEFAULTS = KubernetesSettings()
A40, A80 = {PRODUCT: "NVIDIA-A100-SXM4-40GB", MEMORY: "40960"}, {PRODUCT: "NVIDIA-A100-SXM4-80GB", MEMORY: "81920"}
H100, PCIE = {PRODUCT: "NVIDIA-H100-80GB-HBM3", MEMORY: "81559"}, {PRODUCT: "NVIDIA-H100-PCIe", MEMORY: "81559"}
QUADRO = {PRODUCT: "Quadro-RTX-6000", MEMORY: "24576"}
BLACKWELL = {PRODUCT: "NVIDIA-RTX-PRO-6000-Blackwell-Server-Edition", MEMORY: "97887"}


def nodes_of(
    *labels: dict[str, str], settings: KubernetesSettings = DEFAULTS, rdma: int = 0, busy: tuple[int, ...] = ()
) -> tuple[Node, ...]:
    """Convert nodes with 8 GPUs and these labels. Other workloads fill the nodes whose numbers are in `busy`."""
    allocatable = {"cpu": "96", "pods": "110", "nvidia.com/gpu": "8", settings.rdma_resource: str(rdma)}
    status = NodeStatus(allocatable, (Condition("Ready", "True"),))
    return tuple(
        node_of(KubeNode(Meta(f"n{k}", labels=each), NodeSpec(), status), Use(gpu_count=8 * (k in busy)), settings)
        for k, each in enumerate(labels)
    )


def run(nodes: tuple[Node, ...], fields: str) -> tuple[list[str], Explain]:
    """Submit a task. Return the nodes on which it starts at once, and the answer of `ffd why`."""
    cluster = Cluster(nodes)
    cluster.send(submit(from_yaml(f"tasks:\n  t: {{run: work, {fields}}}")))
    names = [place.node for event in cluster.of(ItemAdmitted) for place in event.places]
    return sorted(names), explain(cluster.state, 1, "t", -1, 0)


def reasons(page: Explain) -> str:
    return " ".join(check.detail for check in page.checks)


@pytest.mark.parametrize(
    ("odd", "equal", "request_"),
    [
        (A40, A80, '"A100:8"'),
        (A40, A80, "8"),
        (PCIE, H100, '"H100:8"'),
        (QUADRO, BLACKWELL, '"6000:8"'),
        ({}, A80, "8"),
    ],
)
def test_a_gang_takes_or_awaits_equal_gpus(odd: dict[str, str], equal: dict[str, str], request_: str) -> None:
    fields = f"gang: 2, resources: {{gpus: {request_}}}"
    assert run(nodes_of(odd, equal, equal), fields)[0] == ["n1", "n2"]
    names, page = run(nodes_of(odd, equal, equal, busy=(2,)), fields)
    assert not names and "waits for equal GPUs, and these free nodes have different or unknown ones: n0" in reasons(
        page
    )
    assert run(nodes_of(odd, equal), fields)[0] == ["n0", "n1"]


@pytest.mark.parametrize(
    ("labels", "accepted", "rejected", "size_gb"),
    [
        (A80, "A100 A100-80GB nvidia-a100-sxm4-80gb", "A10 A100-40GB", 85),
        (BLACKWELL, "6000 RTX-PRO-6000 Blackwell", "Quadro-RTX-6000", 102),
        ({PRODUCT: "NVIDIA-A10G"}, "A10G", "A10 A100", 0),
        ({PRODUCT: "NVIDIA-L40S-SHARED"}, "L40S", "SHARED", 0),
        ({"amd.com/gpu.product-name": "AMD_Instinct_MI300X_OAM", "amd.com/gpu.vram": "192G"}, "MI300X", "MI300", 206),
        ({GKE: "nvidia-h200-141gb"}, "H200 H200-141GB", "H100", 150),
        ({GKE: "nvidia-x1-20gb"}, "X1", "H100", 20),
        ({PRODUCT: "NVIDIA-GH200-480GB"}, "GH200", "H200", 0),
        ({GKE: "nvidia-tesla-a100"}, "A100", "A100-80GB", 42),
        (
            {"eks.amazonaws.com/instance-gpu-name": "l4", "eks.amazonaws.com/instance-gpu-memory": "22888"},
            "L4",
            "L40S",
            23,
        ),
        ({"karpenter.azure.com/sku-gpu-name": "V100", MEMORY: "9" * 60}, "V100", "A100", 0),
    ],
)
def test_labels_identify_the_gpus(labels: dict[str, str], accepted: str, rejected: str, size_gb: int) -> None:
    (node,) = nodes_of(labels)
    whole = Node("n", node.gpu_type, 8, gpu_product=node.gpu_product)
    assert [name for name in f"{accepted} {rejected}".split() if could_host(whole, gpus(1, name))] == accepted.split()
    assert (node.gpu_type, node.gpu_memory_bytes // 10**9) == (accepted.split()[0], size_gb)


@pytest.mark.parametrize(
    ("labels", "resources", "reason"),
    [
        (H100, "gpu_memory: 80Gi", "every node has GPUs with less memory (85.5GB)"),
        (H100, "gpu_memory: 85.5GB", ""),
        ({GKE: "nvidia-h200-141gb"}, "gpu_memory: 100GB", ""),
        ({GKE: "nvidia-tesla-a100"}, "gpu_memory: 40Gi", ""),
        ({"eks.amazonaws.com/instance-gpu-name": "h100"}, "gpu_type: H100", ""),
        ({"eks.amazonaws.com/instance-gpu-name": "h100"}, "gpu_memory: 1GB", "has GPUs whose memory is unknown"),
        ({}, "gpu_type: H100", "every node has GPUs of an unknown model"),
        (A40, "gpu_type: A100-80GB", "every node has NVIDIA-A100-SXM4-40GB"),
    ],
)
def test_why_gives_what_the_node_has(labels: dict[str, str], resources: str, reason: str) -> None:
    names, page = run(nodes_of(labels, labels), f"resources: {{gpus: 1, {resources}}}")
    assert reason in reasons(page) and bool(names) != bool(reason)


@pytest.mark.parametrize(
    "labels", [QUADRO, BLACKWELL, A80, {PRODUCT: "NVIDIA-GeForce-RTX-4090"}, {PRODUCT: "NVIDIA-TITAN-V"}]
)
def test_submit_accepts_the_gpus_that_why_suggests(labels: dict[str, str]) -> None:
    _, page = run(nodes_of(labels), "resources: {gpus: 1, gpu_type: L4}")
    (name,) = (change[9:] for each in page.what_ifs for change in each.changes if change.startswith("gpu_type="))
    for resources in (f"gpus: 1, gpu_type: {name}", f"gpus: '{name}:1'"):
        assert run(nodes_of(labels), f"resources: {{{resources}}}")[0] == ["n0"]


@pytest.mark.parametrize(
    ("rack", "block", "others"),
    [
        (f"{LAYER}4", f"{LAYER}3", {f"{LAYER}2": "x", f"{LAYER}1": "y"}),
        (f"{LAYER}3", f"{LAYER}2", {f"{LAYER}1": "y"}),
        ("fabric.topograph.run/tier-0", "fabric.topograph.run/tier-1", {"fabric.topograph.run/tier-2": "x"}),
        ("example.com/leaf", "topology.kubernetes.io/block", {"topology.kubernetes.io/rack": "x"}),
    ],
)
def test_a_gang_stays_under_one_leaf_switch(rack: str, block: str, others: dict[str, str]) -> None:
    settings = settings_of('topology_labels = {rack = ["example.com/leaf"]}')
    nodes = nodes_of(*({**H100, **others, rack: leaf, block: "spine"} for leaf in "abab"), settings=settings)
    assert run(nodes, "gang: {replicas: 2, topology: same-rack}, resources: {gpus: 8}")[0] == ["n0", "n2"]
    assert {node.labels["block"] for node in nodes} == {"spine"}


def test_messages_name_the_nodes_without_a_topology_label() -> None:
    fields, domain = "gang: {replicas: 2, topology: nvlink}, resources: {gpus: 8}", "accelerator.topograph.run/domain"
    labeled = {**H100, domain: "a"}
    assert run(nodes_of(H100, labeled, labeled), fields)[0] == ["n1", "n2"]
    assert "no node has a topology label for nvlink" in reasons(run(nodes_of(H100, H100), fields)[1])
    for nodes in (nodes_of(H100, labeled), nodes_of(H100, labeled, labeled, busy=(2,))):
        assert "nodes without a topology label for nvlink are separate domains: n0" in reasons(run(nodes, fields)[1])


@pytest.mark.parametrize(
    ("setting", "labels", "is_zonal"),
    [
        (f'rdma_resource = "{EFA}"', {}, True),
        ("", {f"{LAYER}1": "x"}, True),
        ("", {"cloud.google.com/gke-nodepool": "x"}, True),
        (f'rdma_network_label = "{ZONE}"', {}, True),
        ("", {}, False),  # One InfiniBand fabric can span the zones of a data center.
        (f'rdma_resource = "{EFA}"\nrdma_network_label = ""', {}, False),
    ],
)
def test_an_rdma_gang_stays_in_a_zone_where_it_must(setting: str, labels: dict[str, str], is_zonal: bool) -> None:
    def start(zones: str, rdma: str = "true", busy: tuple[int, ...] = ()) -> tuple[list[str], Explain]:
        each = ({**H100, **labels, ZONE: zone} for zone in zones)
        nodes = nodes_of(*each, settings=settings_of(setting), rdma=1, busy=busy)
        return run(nodes, f"gang: 2, resources: {{gpus: 8, rdma: {rdma}}}")

    assert start("abb")[0] == ["n1", "n2"] and start("ab", "false")[0] == ["n0", "n1"]
    for (names, page), reason in (
        (start("ab"), "RDMA cannot cross"),
        (start("abab", busy=(2, 3)), "RDMA cannot reach"),
    ):
        assert (not names, reason in reasons(page)) == (is_zonal, is_zonal)


def test_rdma_devices_are_counted() -> None:
    fields = "foreach: [1, 2, 3, 4], resources: {gpus: 1, rdma: true}"
    names, page = run(nodes_of(H100, H100, rdma=1), fields)
    assert names == ["n0", "n1"] and "has 0 RDMA devices free, 1 needed" in reasons(page)
    settings = settings_of("rdma_per_gpu_count = 4")
    assert Counter(run(nodes_of(H100, rdma=14, settings=settings), fields)[0]) == {"n0": 3}
    assert "too few RDMA devices (1, and a replica takes 4)" in reasons(
        run(nodes_of(H100, rdma=1, settings=settings), fields)[1]
    )
    assert sum_uses([use_of([{"rdma/hca": "2"}], "nvidia.com/gpu", "rdma/hca")] * 2).rdma_count == 4


def test_an_operator_adds_labels_and_sizes() -> None:
    settings = settings_of(
        'gpu_product_labels = ["x/gpu"]\ngpu_memory_labels = ["x/vram"]\ngpu_memory_by_product = {A10 = "24GB"}'
    )
    labels = (
        {"x/gpu": "a10"},
        {"x/gpu": "a10", "x/vram": "12G"},
        {"x/gpu": "a100", "x/vram": "?"},
        {**A40, "x/vram": "1"},
    )
    found = [(node.gpu_type, node.gpu_memory_bytes) for node in nodes_of(*labels, settings=settings)]
    assert found == [("A10", 24 * 10**9), ("A10", 12 * 10**9), ("A100", 0), ("A100", 1 << 20)]


@pytest.mark.parametrize(
    "setting",
    [
        'gpu_product_labels = ["a b"]',
        'gpu_memory_labels = [""]',
        'topology_labels = {row = ["x"]}',
        'gpu_memory_by_product = {A10 = "24"}',
        'rdma_network_label = "a=b"',
    ],
)
def test_wrong_label_settings_are_refused(setting: str) -> None:
    with pytest.raises(FfdError, match=f"{setting.split()[0]}: expected"):
        settings_of(setting)


def test_doctor_groups_the_nodes() -> None:
    racks: list[dict[str, Any]] = [{**H100, f"{LAYER}4": f"leaf{k // 16}"} for k in range(998)]
    findings = node_findings(nodes_of(*racks, {}, {GKE: "nvidia-x1"}, rdma=2), DEFAULTS)
    assert [finding.detail for finding in findings if finding.check != "topology" or finding.verdict != "ok"] == [
        "998 nodes (n0, n1 and 996 more): 8 GPUs, NVIDIA-H100-80GB-HBM3 (model H100), 85.5GB; 2 RDMA devices; "
        f"rack from {LAYER}4",
        "1 node (n999): 8 GPUs, NVIDIA-X1 (model X1), unknown memory; 2 RDMA devices; no topology labels",
        "1 node (n998): 8 GPUs, unknown model, unknown memory; 2 RDMA devices; no topology labels",
        "1 of 1000 nodes have GPUs but no GPU model label",
        "the GPU memory of 1 node (n999) is unknown, so tasks with `gpu_memory` do not run there",
        "there is no rack label on 2 nodes (n998, n999), so each counts as a rack of its own",
    ]
    varied = node_findings(nodes_of(*({**H100, PRODUCT: f"G{k}"} for k in range(100))), DEFAULTS)
    assert len(varied) == MAX_GROUPS + 2


@in_cluster
async def test_doctor_shows_the_clusters_hardware(world: KubernetesWorld) -> None:
    (finding,) = (each for each in await check_cluster(world.settings_table) if each.check == "hardware")
    assert finding.detail.endswith("NVIDIA-H100-80GB-HBM3 (model H100), 85.5GB; rack from topology.kubernetes.io/rack")


def test_the_command_line_knows_the_product() -> None:
    pages = node_pages(Cluster(nodes_of(A80)).state)
    assert (pages[0].gpu_product, pages[0].gpu_memory_bytes) == (A80[PRODUCT], 80 << 30)
    for name, answer in (("A100-80GB", "yes, now"), ("A100-40GB", "never")):
        assert verdict(spec(task("t", resources=gpus(8, name))), pages).startswith(answer)
