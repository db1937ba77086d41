"""Test the operator's defaults for pods and for resource requests."""

import subprocess
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.kubernetes.launches import A, command_of, make_launch
from support.kubernetes.pod_settings import GIB, request_of, settings_of

from ffd.core.cluster.node_capacity import could_host
from ffd.core.model import NOTHING_USED
from ffd.core.spec import Checkpoint, Resources, Spec, Task, Volume
from ffd.errors import Refusal
from ffd.plugins.runtime.kubernetes.client.objects import KubeNode, quantity
from ffd.plugins.runtime.kubernetes.inventory.nodes import node_of
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of, tombstone_pod
from ffd.plugins.runtime.kubernetes.runtime import KubernetesRuntime
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins.runtime.launch import NO_BASH
from ffd.plugins.support import tenant_policy


def container_of(settings: KubernetesSettings, **fields: Any) -> dict[str, Any]:
    container: dict[str, Any] = pod_of(settings, make_launch(**fields), 0, {})["spec"]["containers"][0]
    return container


def test_without_defaults_the_workflow_is_stored_as_written() -> None:
    spec = Spec("x", (Task("t", "command", resources=Resources(gpu_count=2, cpu_millis=1000, memory_bytes=GIB)),))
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
    assert (kept.get("command"), command_of(kept)) == (None, ["true"])
    assert (command_of(skipped), skipped.get("args")) == (["true"], None)


@pytest.mark.parametrize(
    ("resources", "cpu", "cpu_limit", "memory"),
    [
        (Resources(gpu_count=8), "11900m", "24000m", str(512 * GIB)),
        (Resources(gpu_count=8, cpu_millis=500, memory_bytes=GIB), "400m", "1000m", str(GIB)),
        (Resources(), "900m", "2000m", None),
    ],
)
def test_cpu_and_memory_defaults(resources: Resources, cpu: str, cpu_limit: str, memory: str | None) -> None:
    settings = settings_of('cpus_per_gpu_count = 1.5\nmemory_per_gpu_bytes = "64Gi"\ncpu_limit_percent = 200')
    declared = container_of(settings, resources=request_of(settings, resources=resources))["resources"]
    assert (declared["requests"]["cpu"], declared["limits"]["cpu"]) == (cpu, cpu_limit)
    assert declared["limits"].get("memory") == memory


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
        allocatable = {"pods": "9", "cpu": "8", "memory": "8Gi", **resources}
        status = {"allocatable": allocatable, "conditions": [{"type": "Ready", "status": "True"}]}
        node = msgspec.convert({"metadata": {"labels": labels}, "spec": {"taints": taints}, "status": status}, KubeNode)
        found += [name] if could_host(node_of(node, NOTHING_USED, settings), request_of(settings, **fields)) else []
    assert found == hosts


def test_a_template_adds_extended_resources() -> None:
    resources = container_of(settings_of(PLACEMENT), template="huge")["resources"]
    assert resources["requests"] == resources["limits"] == {"hugepages-2Mi": "5Gi", "example.com/nic": "2"}


@pytest.mark.parametrize(("namespace", "prefix"), [("ml", ""), ("ml-{tenant}", "ml-team/")])
def test_the_request_lists_every_mounted_claim(namespace: str, prefix: str) -> None:
    settings = settings_of(f'namespace = "{namespace}"\nrun_claim = "runs"\ncheckpoint_claim = "saved"')
    request = request_of(settings, volumes=(Volume("data", "/d"),), checkpoint=Checkpoint())
    assert request.claims == (f"{prefix}data", f"{prefix}runs", f"{prefix}saved")
    assert request_of(settings, checkpoint=Checkpoint(path="/mine")).claims == (f"{prefix}runs",)
    assert request_of(settings, checkpoint=Checkpoint(path="out")).claims == (f"{prefix}runs", f"{prefix}saved")
    for workdir, uses_claim in (("", True), ("/app", True), ("/d/work", False)):
        request = request_of(
            settings, volumes=(Volume("data", "/d"),), workdir=workdir, checkpoint=Checkpoint(path="out")
        )
        assert (f"{prefix}saved" in request.claims) == uses_claim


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


OVERLAY = """
[kubernetes.templates.t.pod]
metadata.labels = {team = "a"}
spec.securityContext.supplementalGroups = [7]
spec.tolerations = [{key = "spot"}]
spec.volumes = [{name = "shm", emptyDir.sizeLimit = "1Gi"}, {name = "home", ephemeral = {}}, {name = "ca", secret = {}}]
spec.initContainers = [{name = "ffd-sidecar", imagePullPolicy = "Always"}, {name = "install", image = "i"}]
spec.containers = [
  {name = "net", image = "n", resources = {requests.cpu = 1.5, limits = {cpu = 4, memory = "1Gi"}}},
  {name = "task", env = [{name = "B", valueFrom = {}}], volumeMounts = [{name = "ca", mountPath = "/ca"}]},
]
"""
REACHABLE = {"FFD_ADDRESS": "grpcs://ffd:7443"}


def test_pod_table_is_merged_into_the_manifest() -> None:
    settings = settings_of(OVERLAY)
    launch = make_launch(template="t", env={"A": "1", "B": "2"}, resources=request_of(settings, template="t"))
    pod = pod_of(settings, launch, 0, REACHABLE)
    spec, (task,) = pod["spec"], pod["spec"]["containers"]
    assert pod["metadata"]["labels"].keys() == {"team", "ffd/owner", "ffd/workflow"}
    assert (spec["securityContext"]["runAsUser"], spec["securityContext"]["supplementalGroups"]) == (1000, [7])
    assert [each["key"] for each in spec["tolerations"]] == ["nvidia.com/gpu", "spot"]
    variables = [each for each in task["env"] if each["name"] in ("A", "B")]
    assert variables == [{"name": "A", "value": "1"}, {"name": "B", "valueFrom": {}}]
    assert {"/ffd/home", "/ca"} < {each["mountPath"] for each in task["volumeMounts"]}
    volumes = {each.pop("name"): each for each in spec["volumes"]}
    assert volumes["shm"] == {"emptyDir": {"medium": "Memory", "sizeLimit": "1Gi"}}
    assert (volumes["home"], volumes["ca"]) == ({"ephemeral": {}}, {"secret": {}})
    policies = [(each["name"], each.get("restartPolicy")) for each in spec["initContainers"]]
    assert policies == [("install", None), ("net", "Always"), ("ffd-sidecar", "Always")]
    assert spec["initContainers"][-1]["imagePullPolicy"] == "Always"
    assert settings == settings_of(OVERLAY), "changing a manifest must not change the settings"


@pytest.mark.parametrize("resources", [Resources(), Resources(cpu_millis=2_000, memory_bytes=GIB, disk_bytes=GIB)])
def test_scheduler_counts_what_kubernetes_reserves_for_extra_containers(resources: Resources) -> None:
    settings = settings_of(OVERLAY)
    stored = request_of(settings, template="t", resources=resources)
    spec = pod_of(settings, make_launch(template="t", resources=stored), 0, REACHABLE)["spec"]
    container_resources = [
        each["resources"] for each in spec["containers"] + spec["initContainers"] if "resources" in each
    ]
    for name, unit, field in (("cpu", 1000, "cpu_millis"), ("memory", 1, "memory_bytes")):
        amounts = [
            quantity(str((each["limits"] | each["requests"]).get(name, 0))) * unit for each in container_resources
        ]
        assert sum(amounts) == getattr(stored, field)
        assert not getattr(resources, field) or amounts[0] + amounts[-1] == getattr(
            resources, field
        )  # the task and ffd's sidecar


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("volumes = []", "unknown field `volumes`"),
        ("spec.containers = [{}]", "missing required field `name`"),
        ("spec.containers.task = {}", "Expected `array`"),
        ('spec.containers = [{name = "main"}]', "name it task"),
        ('spec.containers = [{name = "a"}, {name = "a"}]', "2 containers are named a"),
        ('spec.containers = [{name = "a", resources.requests.cpu = "many"}]', "resources.requests"),
        ('spec.containers = [{name = "a", resources.limits."nvidia.com/gpu" = 1}]', "request devices"),
        ('spec.containers = [{name = "task", command = ["x"]}]', "containers[task].command: ffd depends"),
        ('spec.containers = [{name = "task", env = [{name = "FFD_RANK"}]}]', "env[FFD_RANK]: ffd depends"),
        ('spec.containers = [{name = "task", volumeMounts = [{name = "a", mountPath = "/ffd"}]}]', "outside /ffd"),
        ('spec.volumes = [{name = "checkpoints"}]', "another name"),
        ('spec.volumes = [{name = "home", hostPath = {}}]', "use emptyDir"),
        ('spec.restartPolicy = "Always"', "restartPolicy: ffd depends"),
        ('spec.nodeSelector.pool = "a"', "node_selector"),
        ('metadata.labels."ffd/owner" = "a"', "does not start with ffd/"),
    ],
)
def test_invalid_pod_tables_are_refused_with_the_settings(line: str, message: str) -> None:
    with pytest.raises(Refusal, match=r"kubernetes\.templates\.t\.pod") as raised:
        settings_of(f"templates.t.pod.{line}")
    assert message in raised.value.message


@pytest.mark.process
@pytest.mark.parametrize("has_bash", [True, False])
def test_only_a_script_that_falls_back_to_sh_says_so(tmp_path: Path, has_bash: bool) -> None:
    for name in ("sh", "bash") if has_bash else ("sh",):
        (tmp_path / name).symlink_to(f"/bin/{name}")
    command = command_of(container_of(settings_of(""), script="echo hi"))
    log = subprocess.check_output(command, env={"PATH": str(tmp_path)}, text=True)
    assert log == ("hi\n" if has_bash else f"{NO_BASH}\nhi\n")
