"""Test the operator's defaults for pods and for resource requests."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from support.kubernetes.launches import A, make_launch
from support.kubernetes.pod_settings import GIB, request_of, settings_of

from ffd.core._cluster.node_capacity import could_host
from ffd.core.model import NOTHING_USED
from ffd.core.spec import Checkpoint, Resources, Spec, Task, Volume
from ffd.errors import Refusal
from ffd.plugins._runtime.kubernetes.client.objects import KubeNode
from ffd.plugins._runtime.kubernetes.inventory.nodes import node_of
from ffd.plugins._runtime.kubernetes.manifest.pod_spec import pod_of, tombstone_pod
from ffd.plugins._runtime.kubernetes.runtime import KubernetesRuntime
from ffd.plugins._runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins._support import tenant_policy


def container_of(settings: KubernetesSettings, **fields: Any) -> dict[str, Any]:
    container: dict[str, Any] = pod_of(settings, make_launch(**fields), 0, {})["spec"]["containers"][0]
    return container


def test_without_defaults_the_workflow_is_stored_as_written() -> None:
    spec = Spec("x", (Task("t", "command", resources=Resources(gpu_count=2)),))
    assert tenant_policy.with_adjusted_resources(spec, "team", KubernetesRuntime.capabilities(None)) is spec


def test_labels_and_annotations_reach_task_pods_and_tombstones() -> None:
    settings = settings_of("""
        labels = {team = "{tenant}", tier = "batch"}
        annotations = {"sidecar.istio.io/inject" = "false", "karpenter.sh/do-not-disrupt" = "false"}
        templates.urgent.labels = {tier = "urgent"}
    """)
    pod = pod_of(settings, make_launch(project="research/llm", template="urgent"), 0, {})["metadata"]
    tombstone = tombstone_pod(settings, (A, 0), "stopped", "research/llm")["metadata"]
    assert pod["labels"] == {"team": "research--llm", "tier": "urgent", "ffd/owner": "ffd", "ffd/workflow": "42"}
    assert tombstone["labels"] == {**pod["labels"], "tier": "batch"}
    assert pod["annotations"].items() >= settings.annotations.items()
    assert pod["annotations"]["cluster-autoscaler.kubernetes.io/safe-to-evict"] == "false"


def test_a_task_overrides_or_extends_default_variables() -> None:
    settings = settings_of("""
        env = {A = "default", B = "default", C = "default", D = "default", S = "default"}
        secrets = ["keys"]
        templates.t.env = {B = "template", C = "template"}
    """)
    env = container_of(settings, template="t", env={"C": "task", "D": "task:$D"}, secrets={"S": "keys/s"})["env"]
    assert [(entry["name"], entry.get("value")) for entry in env if len(entry["name"]) == 1] == [
        ("A", "default"), ("B", "template"), ("C", "task"), ("D", "task:default"), ("S", None)
    ]  # fmt: skip


def test_entrypoint_receives_the_command() -> None:
    settings = settings_of("use_entrypoint = true\ntemplates.plain.use_entrypoint = false")
    kept, skipped = container_of(settings), container_of(settings, template="plain")
    assert (kept.get("command"), kept["args"]) == (None, ["true"])
    assert (skipped["command"], skipped.get("args")) == (["true"], None)


@pytest.mark.parametrize(
    ("asked", "cpu", "cpu_limit", "memory"),
    [
        (Resources(gpu_count=8), "12000m", "24000m", str(512 * GIB)),
        (Resources(gpu_count=8, cpu_millis=500, memory_bytes=GIB), "500m", "1000m", str(GIB)),
        (Resources(), "1000m", "2000m", None),
    ],
)
def test_cpu_and_memory_defaults(asked: Resources, cpu: str, cpu_limit: str, memory: str | None) -> None:
    settings = settings_of('cpus_per_gpu_count = 1.5\nmemory_per_gpu_bytes = "64Gi"\ncpu_limit_percent = 200')
    resources = container_of(settings, resources=request_of(settings, resources=asked))["resources"]
    assert (resources["requests"]["cpu"], resources["limits"]["cpu"]) == (cpu, cpu_limit)
    assert resources["limits"].get("memory") == memory


@pytest.mark.parametrize(("ratio", "gpus", "devices"), [(4, 8, "32"), (0.5, 8, "4"), (0.5, 1, "1"), (4, 0, "1")])
def test_rdma_devices_follow_the_gpus(ratio: float, gpus: int, devices: str) -> None:
    container = container_of(
        settings_of(f"rdma_per_gpu_count = {ratio}"), resources=Resources(gpu_count=gpus, rdma=True)
    )
    assert container["resources"]["limits"]["rdma/hca"] == devices


NODES = {  # The labels, allocatable resources and taints of each node.
    "cpu": ({"pool": "ml"}, {}, []),
    "gpu": ({"pool": "ml"}, {"nvidia.com/gpu": "8", "hugepages-2Mi": "1Gi"}, []),
    "huge": ({"pool": "ml"}, {"nvidia.com/gpu": "8", "hugepages-2Mi": "8Gi", "example.com/nic": "2"}, []),
    "starting": ({"pool": "ml"}, {}, [{"key": "nvidia.com/gpu", "effect": "NoSchedule"}]),
    "web": ({"pool": "web"}, {}, []),
}
PLACEMENT = """
    node_selector = {pool = "ml"}
    reserve_gpu_nodes = true
    templates.web.node_selector = {pool = "web"}
    templates.huge.resources = {hugepages-2Mi = "5Gi", "example.com/nic" = 2}
"""


@pytest.mark.parametrize(
    ("fields", "hosts"),
    [
        ({}, ["cpu"]),
        ({"resources": Resources(gpu_count=1)}, ["gpu", "huge"]),
        ({"resources": Resources(tolerate=("nvidia.com/gpu",))}, ["cpu", "gpu", "huge", "starting"]),
        ({"resources": Resources(node_labels=(("pool", "web"),))}, []),
        ({"template": "web"}, ["web"]),
        ({"template": "huge", "resources": Resources(gpu_count=1)}, ["huge"]),
    ],
)
def test_defaults_restrict_placement(fields: dict[str, Any], hosts: list[str]) -> None:
    settings, found = settings_of(PLACEMENT), []
    for name, (labels, resources, taints) in NODES.items():
        status = {"allocatable": {"pods": "9", **resources}, "conditions": [{"type": "Ready", "status": "True"}]}
        node = msgspec.convert({"metadata": {"labels": labels}, "spec": {"taints": taints}, "status": status}, KubeNode)
        found += [name] if could_host(node_of(node, NOTHING_USED, settings), request_of(settings, **fields)) else []
    assert found == hosts


def test_a_template_adds_extended_resources() -> None:
    resources = container_of(settings_of(PLACEMENT), template="huge")["resources"]
    assert resources["requests"] == resources["limits"] == {"hugepages-2Mi": "5Gi", "example.com/nic": "2"}


@pytest.mark.parametrize(("namespace", "prefix"), [("ml", ""), ("ml-{tenant}", "ml-team/")])
def test_the_request_lists_every_mounted_claim(namespace: str, prefix: str) -> None:
    settings = settings_of(f'namespace = "{namespace}"\nrun_claim = "runs"\ncheckpoint_claim = "saved"')
    ask = request_of(settings, volumes=(Volume("data", "/d"),), checkpoint=Checkpoint())
    assert ask.claims == (f"{prefix}data", f"{prefix}runs", f"{prefix}saved")
    assert request_of(settings, checkpoint=Checkpoint(path="/mine")).claims == (f"{prefix}runs",)
    assert request_of(settings, checkpoint=Checkpoint(path="out")).claims == (f"{prefix}runs", f"{prefix}saved")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('labels = {"ffd/owner" = "x"}', "labels: names that start with ffd/ are reserved"),
        ('labels = {team = "a b"}', "labels: expected at most 63 letters"),
        ('annotations = {"a b" = "x"}', "annotations: expected a name"),
        ('env = {FFD_RANK = "1"}', "env: expected a variable name"),
        ("cpu_limit_percent = 50", "cpu_limit_percent: expected 0 .* or at least 100"),
        ("cpus_per_gpu_count = nan", "cpus_per_gpu_count: Expected `float`"),
        ("templates.x.resources = {cpu = 1}", "templates.x.resources: expected a name"),
        ('templates.x.resources = {"a.b/c" = "many"}', "templates.x.resources: expected an amount"),
    ],
)
def test_invalid_defaults_are_rejected(line: str, message: str) -> None:
    with pytest.raises(Refusal, match=rf"x\.toml: kubernetes\.{message}"):
        settings_of(line)
