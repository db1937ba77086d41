"""The pure parts: what a pod's status means, the pod of an order, a node's inventory, where a log goes on."""

from __future__ import annotations

import json
import subprocess
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Place, Use
from ffd.core.spec import Resources, Volume
from ffd.errors import Refusal
from ffd.plugins.ports import Offer
from ffd.plugins.runtime.exit_report import Outputs, parse_outputs
from ffd.plugins.runtime.kubernetes.api import Refused
from ffd.plugins.runtime.kubernetes.api_errors import NoQuota, classify_error
from ffd.plugins.runtime.kubernetes.gang_ffd import FfdGangs
from ffd.plugins.runtime.kubernetes.log_resume import (
    GAP,
    MIN_ROTATION_BYTES,
    MIN_ROTATION_INTERVAL_NS,
    PART_BYTES,
    LineReader,
    Position,
    missing_tail,
)
from ffd.plugins.runtime.kubernetes.nodes import node_of, quantity, use_of
from ffd.plugins.runtime.kubernetes.objects import KubeNode, Pod
from ffd.plugins.runtime.kubernetes.pod_spec import key_of, name_of, pod_of, tombstone_pod
from ffd.plugins.runtime.kubernetes.pod_status import PodOutcome, classify_pod
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins.runtime.launch import Unstartable
from ffd.settings import build, load

A = AttemptId(42, "train_all", 3, 2)
SETTINGS = KubernetesSettings(image="python")
WITH_DATA = KubernetesSettings(image="python", claims=("data",))
DYING = {"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 30}
ENDED = {"startedAt": "2026-01-01T00:00:00Z", "finishedAt": "2026-01-01T00:00:01Z"}


def order_of(replicas: int = 1, **more: Any) -> Launch:
    given = {"argv": ("true",), **more}
    return msgspec.structs.replace(Launch(A, "llm.7", "team", tuple(Place(f"n{k}") for k in range(replicas))), **given)


# --------------------------------------------------------------------------------------------------------------- fate


def seen(
    phase: str, state: dict[str, Any], about: dict[str, Any] | None = None, node: str = "n", **status: Any
) -> PodOutcome:
    containers = [{"name": "task", "state": state}] if state else []
    told = {"phase": phase, "containerStatuses": containers, **status}
    pod = {"metadata": {"name": "x", **(about or {})}, "spec": {"nodeName": node}, "status": told}
    return classify_pod(msgspec.json.decode(json.dumps(pod), type=Pod), is_asked=False)


def disrupted(reason: str) -> dict[str, Any]:
    return {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": reason, "message": "said"}]}


def exited(code: int, **more: Any) -> dict[str, Any]:
    return {"terminated": {"exitCode": code, "reason": "Error", **ENDED, **more}}


def unseen(said: str) -> dict[str, Any]:
    return {"terminated": {"exitCode": 137, "reason": "ContainerStatusUnknown", "message": said, "startedAt": None}}


@pytest.mark.parametrize(
    ("fate", "stage", "exit_code", "signal", "kind", "message"),
    [
        (seen("Pending", {}), "waiting", -1, 0, "", ""),
        (seen("Running", {"running": {"startedAt": "2026-01-01T00:00:00Z"}}), "running", -1, 0, "", ""),
        (seen("Succeeded", exited(0)), "ended", 0, 0, "", ""),
        (seen("Failed", exited(3)), "ended", 3, 0, "", ""),
        (seen("Failed", exited(143)), "ended", -1, 15, "", ""),
        (seen("Failed", exited(255)), "ended", 255, 0, "", ""),
        (seen("Failed", exited(0), **disrupted("EvictionByEvictionAPI")), "ended", 0, 0, "evicted",
         "it was evicted, as when a node is drained: said"),
        (seen("Failed", exited(143), **disrupted("PreemptionByScheduler")), "ended", -1, 15, "preempted",
         "Kubernetes gave its room to a pod of higher priority: said"),
        (seen("Failed", {}, **disrupted("DeletionByPodGC")), "ended", -1, 0, "node-lost", "its node is gone: said"),
        (seen("Failed", exited(137), reason="Evicted", message="low on memory"), "ended", -1, 9, "evicted",
         "its node needed what it used: low on memory"),
        (seen("Failed", exited(137), reason="DeadlineExceeded"), "ended", -1, 9, "timeout",
         "it ran longer than its pod may"),
        (seen("Failed", {}, reason="OutOfnvidia.com/gpu", message="no GPU"), "ended", -1, 0, "launch",
         "its node did not let it in: OutOfnvidia.com/gpu: no GPU"),
        (seen("Pending", {"waiting": {"reason": "CreateContainerConfigError", "message": "runs as root"}}), "waiting",
         -1, 0, "error", "its container cannot be made: CreateContainerConfigError: runs as root"),
        (seen("Failed", unseen("The container used to be Running")), "ended", -1, 0, "node-lost",
         "its node lost track of it, as after a restart"),
        (seen("Failed", unseen("could not be located"), DYING), "ended", -1, 0, "evicted",
         "somebody deleted its pod before it started"),
        (seen("Running", {"running": {}}, DYING), "running", -1, 0, "", ""),
        (seen("Pending", {}, DYING), "waiting", -1, 0, "", ""),
        (seen("Pending", {}, DYING, node=""), "ended", -1, 0, "evicted", "somebody deleted its pod before it started"),
    ],
)  # fmt: skip
def test_what_a_status_means(
    fate: PodOutcome, stage: str, exit_code: int, signal: int, kind: str, message: str
) -> None:
    assert (fate.stage, fate.exit_code, fate.signal, fate.kind, fate.message) == (
        stage,
        exit_code,
        signal,
        kind,
        message,
    )


OTHERS = "3 node(s) didn't satisfy plugin(s) [NodeAffinity]. no new claims to deallocate, preemption: 0/4 nodes"


@pytest.mark.parametrize(
    ("said", "message"),
    [
        (f"1 Insufficient cpu, 1 Insufficient memory, {OTHERS}",
         "too little cpu is free on it, too little memory is free on it"),
        (f"1 node(s) were unschedulable, {OTHERS}", "it is closed to new pods"),
        (f"1 node(s) had untolerated taint(s), {OTHERS}", "it has a taint that the task does not tolerate"),
        ("4 node(s) didn't match Pod's node affinity/selector. preemption: 0/4", "it is no longer in the cluster"),
        ('persistentvolumeclaim "shared" not found. not found', 'there is no persistentvolumeclaim "shared"'),
        (f"1 never heard of, {OTHERS}", "never heard of"),
    ],
)  # fmt: skip
def test_what_a_node_lacks_is_told_in_words(said: str, message: str) -> None:
    condition = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}
    fate = seen("Pending", {}, conditions=[{**condition, "message": f"0/4 nodes are available: {said}"}])
    kind = "error" if "persistentvolumeclaim" in said else "launch"  # another node lacks it, too
    assert (fate.kind, fate.message) == (kind, f"its node cannot take it: {message}")


@pytest.mark.parametrize(
    ("said", "kind"),
    [
        ('Back-off pulling image "x:1": ErrImagePull: failed to resolve reference "r/x:1": r/x:1: not found', "error"),
        ('failed to resolve reference "r/x:1": dial tcp: lookup r: no such host', "image-pull"),
        ("", "image-pull"),
    ],
)
def test_an_image_that_the_registry_does_not_have_is_the_fault_of_the_document(said: str, kind: str) -> None:
    assert seen("Pending", {"waiting": {"reason": "ImagePullBackOff", "message": said}}).kind == kind


@pytest.mark.parametrize(
    ("limited", "kind", "message"),
    [
        ("requests.cpu=3,pods=9", NoQuota, "the quota of its namespace is used up: "),
        ("requests.cpu=1500m,pods=9", Refused,
         "it asks for 2 of requests.cpu, and the quota few of its namespace is 1500m"),
    ],
)  # fmt: skip
def test_a_quota_is_waited_for_unless_it_never_suffices(limited: str, kind: type[Exception], message: str) -> None:
    said = f"exceeded quota: few, requested: pods=1,requests.cpu=2, used: pods=0, limited: {limited}"
    found = classify_error(Refused(403, "Forbidden", f'pods "x" is forbidden: {said}'))
    assert type(found) is kind and message in str(found)


# ---------------------------------------------------------------------------------------------------------------- pod


def test_a_pod_is_named_by_what_it_is() -> None:
    assert name_of(SETTINGS, (A, 5)) == "ffd-42-train-all-3-2-5"
    long = AttemptId(10**12, "a" * 63, 99_999, 12)
    names = {name_of(SETTINGS, (msgspec.structs.replace(long, task=f"{'a' * 62}{end}"), 1_000)) for end in "ab"}
    assert len(names) == 2 and max(map(len, names)) <= 63
    assert key_of(pod_of(SETTINGS, order_of(2), 1, {})["metadata"]["annotations"]) == (A, 1)
    assert key_of({}) is None


@pytest.mark.parametrize("settings", [SETTINGS, KubernetesSettings(image="x", user_id=0)])
def test_a_pod_asks_for_no_more_than_it_needs(settings: KubernetesSettings) -> None:
    """What the Pod Security level `restricted` wants, unless the image says who runs it."""
    for pod in (pod_of(settings, order_of(), 0, {}), tombstone_pod(settings, (A, 0), "stopped")):
        (container,) = pod["spec"]["containers"]
        inner, outer = container["securityContext"], pod["spec"]["securityContext"]
        assert inner["allowPrivilegeEscalation"] is False and outer["seccompProfile"] == {"type": "RuntimeDefault"}
        assert (
            (inner.get("capabilities") == {"drop": ["ALL"]})
            == (outer.get("runAsNonRoot") is True)
            == bool(settings.user_id)
        )
        assert pod["spec"]["automountServiceAccountToken"] is False
        assert "hostNetwork" not in pod["spec"] and "nodeName" not in pod["spec"]


def test_resources_are_those_of_the_order() -> None:
    ask = Resources(
        gpu_count=8, cpu_millis=1500, memory_bytes=1 << 30, shm_bytes=1 << 20, rdma=True, tolerate=("mine",)
    )  # fmt: skip
    pod = pod_of(SETTINGS, order_of(resources=ask), 0, {})
    (container,) = pod["spec"]["containers"]
    bound = {"memory": str((1 << 30) + (1 << 20)), "nvidia.com/gpu": "8", "rdma/hca": "1"}
    assert container["resources"] == {"requests": {"cpu": "1500m", **bound}, "limits": bound}
    assert [one["key"] for one in pod["spec"]["tolerations"]] == ["nvidia.com/gpu", "mine"]
    assert {one["mountPath"] for one in container["volumeMounts"]} == {"/ffd/home", "/ffd/sdk", "/dev/shm"}


def test_a_token_can_be_where_others_do_not_see_it() -> None:
    given = {"FFD_ADDRESS": "grpc://a:1", "FFD_TOKEN": "secret"}
    pod = pod_of(KubernetesSettings(image="x", pod_tokens=True), order_of(), 0, given)
    assert "secret" not in json.dumps(pod) and "secret" in json.dumps(pod_of(SETTINGS, order_of(), 0, given))
    (container,) = pod["spec"]["containers"]
    env = {one["name"]: one["value"] for one in container["env"]}
    assert (env["FFD_ADDRESS"], env["FFD_TOKEN_FILE"]) == ("grpc://a:1", "/ffd/identity/token")
    assert {"name": "identity", "mountPath": "/ffd/identity", "readOnly": True} in container["volumeMounts"]


def test_volumes_are_claims_that_the_project_may_use() -> None:
    settings = KubernetesSettings(image="x", claims=("datasets", "{tenant}.*"), checkpoint_claim="saved")
    volumes = (Volume("datasets", "/data", "c4", True), Volume("team.x", "/x"), Volume("datasets", "/all"))
    pod = pod_of(settings, order_of(volumes=volumes, keeps_checkpoint=True), 0, {})
    (container,) = pod["spec"]["containers"]
    assert container["volumeMounts"][3:] == [
        {"name": "claim-0", "mountPath": "/data", "readOnly": True, "subPath": "c4"},
        {"name": "claim-1", "mountPath": "/x", "readOnly": False},
        {"name": "claim-0", "mountPath": "/all", "readOnly": False},
    ]
    claims = {one["name"]: one.get("persistentVolumeClaim", {}).get("claimName") for one in pod["spec"]["volumes"]}
    assert claims == {"home": None, "sdk": None, "checkpoints": "saved", "claim-0": "datasets", "claim-1": "team.x"}
    with pytest.raises(Unstartable, match="the project team may not use the volume claim saved"):
        pod_of(settings, order_of(volumes=(Volume("saved", "/x"),)), 0, {})


def test_tasks_of_a_workflow_share_a_directory_where_there_is_a_claim_for_it() -> None:
    pod = pod_of(KubernetesSettings(image="x", run_claim="runs"), order_of(), 0, {})
    (container,) = pod["spec"]["containers"]
    assert {"name": "FFD_RUN_DIR", "value": "/ffd/run"} in container["env"]
    assert container["volumeMounts"][-1] == {"name": "run", "mountPath": "/ffd/run", "subPath": "42/run"}
    assert pod["spec"]["volumes"][-1] == {"name": "run", "persistentVolumeClaim": {"claimName": "runs"}}


def test_secrets_are_for_kubernetes_to_fill_in() -> None:
    settings = KubernetesSettings(image="x", secrets=("hugging", "{tenant}.*"))
    pod = pod_of(settings, order_of(secrets={"KEY": "team.wandb/api-key", "HF": "hugging/HF"}), 0, {})
    assert pod["spec"]["containers"][0]["env"][-2:] == [
        {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "team.wandb", "key": "api-key"}}},
        {"name": "HF", "valueFrom": {"secretKeyRef": {"name": "hugging", "key": "HF"}}},
    ]
    with pytest.raises(Unstartable, match="the project team may not use the secret ffd-tokens"):
        pod_of(settings, order_of(secrets={"KEY": "ffd-tokens/tokens.toml"}), 0, {})


RDMA = """
[kubernetes]
image = "x"
service_account = "plain"
[kubernetes.templates.rdma]
tenants = ["team"]
node_selector = {pool = "ib"}
tolerate = ["ib"]
runtime_class = "nvidia"
priority_class = "high"
labels = {"team/of" = "x"}
annotations = {"k8s.example.com/networks" = "ib0"}
capabilities = ["IPC_LOCK"]
user_id = 0
host_network = true
[kubernetes.templates.plain]
"""


def test_a_template_adds_what_users_may_not() -> None:
    settings = load(RDMA, "x.toml").plugins["kubernetes"]
    assert settings.templates["rdma"].offer() == Offer(("team",), (("pool", "ib"),), ("ib",))
    order = order_of(2, template="rdma")
    pod, plain = pod_of(settings, order, 0, {}), pod_of(settings, order_of(2, template="plain"), 0, {})
    assert plain == pod_of(settings, order_of(2), 0, {})
    (container,) = pod["spec"]["containers"]
    assert container["securityContext"] == {"allowPrivilegeEscalation": False, "capabilities": {"add": ["IPC_LOCK"]}}
    added = {name: value for name, value in pod["spec"].items() if name not in plain["spec"]}
    assert added == {
        "runtimeClassName": "nvidia", "priorityClassName": "high", "hostNetwork": True,
        "dnsPolicy": "ClusterFirstWithHostNet",
    }  # fmt: skip
    assert pod["spec"]["serviceAccountName"] == "plain"
    assert pod["metadata"]["labels"] == {**plain["metadata"]["labels"], "team/of": "x"}
    assert pod["metadata"]["annotations"].items() > plain["metadata"]["annotations"].items()
    env = {one["name"]: one["value"] for one in container["env"]}
    assert env["MASTER_ADDR"] == "ffd-42-train-all-3-2-0.ffd" and 15_000 <= int(env["MASTER_PORT"]) < 29_000
    with pytest.raises(Unstartable, match="there is no template rdma for the project other: there are plain"):
        pod_of(settings, order_of(template="rdma", project="other"), 0, {})


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ('command = ["sh"]', "templates.x.command: unknown setting; known: tenants, node_selector, "),
        ('finalizers = ["x"]', "templates.x.finalizers: unknown setting"),
        ('restart_policy = "Always"', "templates.x.restart_policy: unknown setting"),
        ('labels = {"ffd/owner" = "me"}', "templates.x.labels: names that begin with ffd/ are those of ffd itself"),
        ('capabilities = ["ALL"]', "templates.x.capabilities: expected names such as IPC_LOCK, and neither ALL nor"),
        ('host_network = "yes"', "templates.x.host_network: Expected `bool`, got `str`"),
    ],
)
def test_a_template_cannot_break_what_ffd_needs(line: str, message: str) -> None:
    with pytest.raises(Refusal) as refusal:
        load(f"[kubernetes.templates.x]\n{line}\n", "x.toml")
    assert refusal.value.message.startswith(f"x.toml: kubernetes.{message}")


@pytest.mark.parametrize("rule", ["", "/srv/data", "{tenant}*", "{tenant}-*", "*x"])
def test_rules_that_let_tenants_meet_are_refused(rule: str) -> None:
    """`{tenant}-*` of the project `a` would be all that `a-b` has."""
    with pytest.raises(Refusal, match=r"here: kubernetes\.claims: expected names such as datasets"):
        build({"kubernetes": {"claims": [rule]}}, "here")


def test_a_gang_is_bound_to_its_nodes_and_waits_for_all() -> None:
    order = order_of(2, resources=Resources(gpu_count=8))
    pods = [pod_of(SETTINGS, order, rank, {}) for rank in range(2)]
    for rank, pod in enumerate(pods):
        FfdGangs().prepare(pod, order, rank)
        assert f'"values": ["n{rank}"]' in json.dumps(pod["spec"]["affinity"])
        assert pod["spec"]["schedulingGates"] and pod["spec"]["subdomain"] == "ffd"
    first, second = ({one["name"]: one["value"] for one in pod["spec"]["containers"][0]["env"]} for pod in pods)
    assert (first["MASTER_ADDR"], second["MASTER_ADDR"]) == ("ffd-42-train-all-3-2-0", "ffd-42-train-all-3-2-0.ffd")
    assert (second["NODE_RANK"], second["WORLD_SIZE"], second["PET_NNODES"]) == ("1", "16", "2")


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"function": "mine:f", "argv": (), "with_": {"a": "é" * 70_000}}, "`with` is over 128 KiB"),
        ({"launcher": "mpi", "places": (Place("a"), Place("b"))}, "use torchrun for more"),
        ({"resources": Resources(gpu_count=1, gpu_millis=500)}, "a part of a GPU cannot be had"),
        ({"argv": ("a\0b",)}, "the command holds a NUL"),
        ({"argv": ()}, "there is no command to run"),
        ({"files": {"../x": ""}}, "is not inside the working directory"),
        ({"env": {"X": "y" * 200_000}}, "more than 128 KiB"),
        ({"env": {f"FFD_ARTIFACT_a{k}": "/data/a" for k in range(40)}}, "more artifacts than a pod can tell of"),
        ({"argv": (), "script": "y" * 200_000}, "the script is longer than Linux takes"),
    ],
    ids=str,
)
def test_what_cannot_run_as_a_pod_says_why(fields: dict[str, Any], message: str) -> None:
    with pytest.raises(Unstartable, match=message):
        pod_of(SETTINGS, order_of(**fields), 0, {})


def test_a_task_without_an_image_says_why() -> None:
    with pytest.raises(Unstartable, match="names no image"):
        pod_of(KubernetesSettings(), order_of(), 0, {})


def expanded(text: str, env: dict[str, str]) -> str:
    """As Kubernetes does with commands and variables."""
    found, rest = "", text
    while rest:
        if rest.startswith("$$"):
            found, rest = f"{found}$", rest[2:]
        elif rest.startswith("$(") and rest[2:].partition(")")[0] in env:
            name, _, rest = rest[2:].partition(")")
            found += env[name]
        else:
            found, rest = found + rest[0], rest[1:]
    return found


def run_here(order: Launch, folder: Path) -> str:
    """What the container's command prints, in a shell of this machine."""
    (container,) = pod_of(SETTINGS, order, 0, {})["spec"]["containers"]
    env: dict[str, str] = {}
    for one in container["env"]:
        env[one["name"]] = expanded(one["value"], env)
    command = [expanded(word, env) for word in container["command"]]
    done = subprocess.run(command, env={"PATH": "/usr/bin:/bin", **env}, cwd=folder, capture_output=True, check=True)
    return done.stdout.decode()


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"argv": ("echo", "$(X) $$ $$(X) ${X}"), "env": {"X": "1"}}, "$(X) $$ $$(X) ${X}\n"),
        ({"script": 'echo "$X $(echo 2)"\nfalse | true; echo no'}, None),
        ({"script": 'echo "$X $(echo 2)" $((1 + 2))', "env": {"X": "$(FFD_TASK)"}}, "$(FFD_TASK) 2 3\n"),
        (
            {"script": 'cat "conf/a b.txt"; echo ${FFD_FILE_0-}', "files": {"conf/a b.txt": "it's $(X)\n"}},
            "it's $(X)\n\n",
        ),
        ({"argv": ("/bin/sh", "-c", "echo $PATH"), "env": {"PATH": "/my bin:$PATH"}}, "/my bin:/usr/bin:/bin\n"),
    ],
    ids=str,
)
def test_commands_reach_the_program_as_they_were_written(
    fields: dict[str, Any], said: str | None, tmp_path: Path
) -> None:
    order = order_of(**({"argv": ()} if "script" in fields else {}), **fields)
    if said is None:
        with pytest.raises(subprocess.CalledProcessError):
            run_here(order, tmp_path)
    else:
        assert run_here(order, tmp_path) == said


@pytest.mark.parametrize("argv", [(), ("sh", "-c", 'printf hello > "$FFD_ARTIFACT_m"')])
def test_a_pod_registers_artifacts_that_outlive_it(tmp_path: Path, argv: tuple[str, ...]) -> None:
    """As on any machine, in the 4 KiB that Kubernetes takes along."""
    script = "" if argv else 'printf hello > "$FFD_ARTIFACT_m"; printf loss=1 > "$FFD_OUTPUT"'
    volume = Volume("data", str(tmp_path / "data"))
    (tmp_path / "data").mkdir()
    env = {"FFD_ARTIFACT_m": f"{volume.mount}/$FFD_RUN.bin", "FFD_ARTIFACT_u": "s3://b/$(FFD_RUN)"}
    order = order_of(argv=argv, script=script, env=env, volumes=(volume,))
    told = told_by(order, tmp_path)
    model = {"uri": f"{volume.mount}/llm.7.bin", "size": 5, "sha256": sha256(b"hello").hexdigest()}
    assert told.pairs[:2] == (("m", model), ("u", {"uri": "s3://b/$(FFD_RUN)"})) and not told.lacks
    (container,) = pod_of(WITH_DATA, order, 0, {})["spec"]["containers"]
    assert "preStop" in container["lifecycle"], "a shell waits for the program, which must hear of the end"


def test_an_artifact_that_would_go_with_the_pod_fails_before_its_program_starts(tmp_path: Path) -> None:
    lacks = told_by(order_of(argv=("touch", "started"), env={"FFD_ARTIFACT_m": "out/m.bin"}), tmp_path).lacks
    assert lacks.startswith(f"artifact m: {tmp_path}/out/m.bin would go with its pod: name a `path` in a volume")
    assert not (tmp_path / "started").exists()


def told_by(order: Launch, folder: Path) -> Outputs:
    """What the pod's command leaves in $FFD_OUTPUT, which is a file of this machine here."""
    output = folder / "output"
    (container,) = pod_of(WITH_DATA, order, 0, {})["spec"]["containers"]
    env: dict[str, str] = {}
    for one in container["env"]:
        env[one["name"]] = str(output) if one["name"] == "FFD_OUTPUT" else expanded(one["value"], env)
    command = [expanded(word, env) for word in container["command"]]
    subprocess.run(command, env={"PATH": "/usr/bin:/bin", **env}, cwd=folder, check=False)
    return parse_outputs(output.read_bytes())


# --------------------------------------------------------------------------------------------------------------- nodes


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("96", 96),
        ("500m", 0.5),
        ("1Ti", 1 << 40),
        ("24681188Ki", 24681188 << 10),
        ("2k", 2000),
        ("1e3", 1000),
        ("3E", 3 * 10**18),
    ],
)
def test_quantities_are_read(text: str, value: float) -> None:
    assert quantity(text) == value


def test_a_node_is_told_with_its_gpus_its_place_and_what_others_take() -> None:
    node = {
        "metadata": {
            "name": "a",
            "labels": {
                "nvidia.com/gpu.product": "NVIDIA-A100-SXM4-80GB", "nvidia.com/gpu.memory": "81920", "team": "x",
                "nvidia.com/gpu.clique": "7.1", "cloud.google.com/gce-topology-block": "b2",
            },
        },
        "spec": {
            "taints": [
                {"key": "nvidia.com/gpu", "effect": "NoSchedule"}, {"key": "old", "effect": "PreferNoSchedule"},
                {"key": "mine", "effect": "NoExecute"},
            ]
        },
        "status": {
            "allocatable": {
                "cpu": "95500m", "memory": "1000Gi", "pods": "110", "nvidia.com/gpu": "6",
                "nvidia.com/mig-3g.40gb": "4", "rdma/hca": "1",
            },
            "conditions": [{"type": "Ready", "status": "True"}],
        },
    }  # fmt: skip
    others = use_of(
        [{"cpu": "1", "nvidia.com/gpu": "2"}, {"cpu": "500m", "nvidia.com/mig-3g.40gb": "1"}], "nvidia.com/gpu"
    )
    found = node_of(msgspec.convert(node, KubeNode), others, SETTINGS)
    assert others == Use(cpu_millis=1500, slot_count=1, gpu_count=2, mig={"3g.40gb": 1}) == found.others
    assert (found.gpu_type, found.gpu_count, found.gpu_memory_bytes) == ("A100", 6, 80 << 30)
    assert (found.cpu_millis, found.memory_bytes, found.slot_count, found.rdma) == (95500, 1000 << 30, 110, True)
    assert found.mig == {"3g.40gb": 4} and found.taints == ("mine",)
    assert {"nvlink": "7.1", "block": "b2", "team": "x"}.items() <= found.labels.items() and "rack" not in found.labels
    node["status"]["conditions"] = []
    away = node_of(msgspec.convert(node, KubeNode), others, SETTINGS)
    assert away.taints == ("mine", "node.kubernetes.io/not-ready")
    assert away.conditions == {"node.kubernetes.io/not-ready": "lost: Kubernetes says that it is not ready"}


# ---------------------------------------------------------------------------------------------------------------- logs

LINES = [
    b"2026-01-01T00:00:01.000000001Z one\n", b"2026-01-01T00:00:01.000000002Z two\n",
    b"2026-01-01T00:00:01.000000002Z two\n", b"2026-01-01T01:00:02.5+01:00 three\n", b"2026-01-01T00:00:03Z end",
]  # fmt: skip
TEXT = b"one\ntwo\ntwo\nthree\nend"


@pytest.mark.parametrize("piece_bytes", [1, 7, 1000])
@pytest.mark.parametrize("known_bytes", range(len(TEXT) + 1))
def test_a_log_goes_on_at_any_byte(known_bytes: int, piece_bytes: int) -> None:
    """The position was noted after some line; since then more was written, maybe half a line."""
    data = b"".join(LINES)
    for count in range(len(LINES)):
        before = LineReader(Position(), 0)
        noted = len(before.take(b"".join(LINES[:count])))
        if noted > known_bytes:
            continue
        reader = LineReader(before.position, known_bytes)
        found = b"".join(reader.take(data[k : k + piece_bytes]) for k in range(0, len(data), piece_bytes))
        assert TEXT[:known_bytes] + found + reader.take(b"", is_last=True) == TEXT


def test_a_line_without_an_end_is_given_in_parts() -> None:
    reader, bar = LineReader(Position(), 0), b"\r".join(b"%d%%" % k for k in range(100)) * 1000
    found = (
        reader.take(LINES[-1][:21] + bar[:PART_BYTES]) + reader.take(bar[PART_BYTES:]) + reader.take(b"\n" + LINES[0])
    )
    assert found == bar + b"\none\n" and reader.is_caught_up


@pytest.mark.parametrize(
    "said",
    [
        b"unable to retrieve container logs for containerd://1", b'failed to watch directory "/var/log": no such file',
        b'rpc error: code = NotFound desc = an error occurred when try to find container "1": not found',
    ],
)  # fmt: skip
def test_what_the_kubelet_says_itself_is_no_log(said: bytes) -> None:
    """It may come in the middle of a line."""
    for before in (b"", *LINES):
        reader = LineReader(Position(), 0)
        assert reader.take(before + said, is_last=True) == before[before.find(b" ") + 1 :] and reader.has_kubelet_error


def line(at_ms: int, text: str) -> bytes:
    return f"2026-01-01T00:{at_ms // 60_000:02}:{at_ms % 60_000 / 1000:06.3f}Z {text}".encode()


def read_on(before: LineReader, data: bytes, is_read_up: bool = True) -> bytes:
    """By who goes on where that one stopped, with all that he took in the log."""
    known = msgspec.structs.replace(before.position)
    size = known.size_bytes + len(before.take(b"", is_last=True))
    at_ns = before.position.at_ns
    return LineReader(known, size, at_ns if is_read_up else 0, at_ns + 10 * MIN_ROTATION_INTERVAL_NS).take(data)


def test_a_line_may_go_on_in_the_next_file() -> None:
    """As the node leaves it, when it begins a new file while much is written."""
    old = line(0, "one\n") + line(1, "tw")
    for data, is_read_up, wanted in (
        (line(2, "o\n") + line(3, "three\n"), True, b"o\nthree\n"),
        (line(2, "o\n") + line(3, "three\n"), False, GAP + b"o\nthree\n"),
        (line(10_000, "nine\n"), True, GAP + b"nine\n"),
        (line(0, "one\n") + line(1, "two\n"), True, b"o\n"),
    ):
        before = LineReader(Position(), 0)
        assert before.take(old) == b"one\n"
        assert read_on(before, data, is_read_up) == wanted


def test_lines_that_are_stored_in_another_order_than_their_times_come_once() -> None:
    """One was written to stdout, the other to stderr."""
    data = [line(0, "zero\n"), line(3, "three\n"), line(2, "two\n"), line(2, "too\n"), line(4, "four\n")]
    for count in range(len(data)):
        before = LineReader(Position(), 0)
        known = before.take(b"".join(data[:count]))
        assert known + read_on(before, b"".join(data)) == b"zero\nthree\ntwo\ntoo\nfour\n"


def test_who_follows_slowly_gets_a_file_twice_or_misses_one() -> None:
    long = "x" * MIN_ROTATION_BYTES
    reader = LineReader(Position(), 0)
    assert reader.take(line(0, f"{long}\n") + line(1, "one\n")) == f"{long}\none\n".encode()
    again = line(500, "two\n") + line(900, "three\n")
    assert reader.take(again) == b"two\nthree\n" and reader.take(again + line(950, "four\n")) == b"four\n"
    assert reader.take(line(10_000, "nine\n")) == GAP + b"nine\n" and reader.is_caught_up


@pytest.mark.parametrize(
    ("log", "last", "wanted"),
    [
        ("", "one\n", GAP.decode() + "one\n"),
        ("one\ntwo\n", "two\n", ""),
        ("one\n", "one\ntwo\n", "two\n"),
        ("step 1 of this task\nstep 2 of this task\n", "1 of this task\nstep 2 of this task\nend\n", "end\n"),
        ("}\n}\n", "}\nend\n", GAP.decode() + "}\nend\n"),
        ("one\n", "", GAP.decode()),
    ],
)
def test_a_log_without_its_end_has_the_last_lines_that_kubernetes_keeps(log: str, last: str, wanted: str) -> None:
    assert missing_tail(log.encode(), last.encode()).decode() == wanted


@pytest.mark.parametrize("end", [b"\n", b""], ids=["whole", "unfinished"])
def test_last_lines_that_do_not_go_back_far_enough_are_not_taken(end: bytes) -> None:
    before = LineReader(Position(), 0)
    before.take(line(1, "one") + b"\n" + line(2, "two") + b"\n")
    reader = LineReader(before.position, before.position.size_bytes, is_tail=True)
    assert reader.take(line(5, "five") + end) + reader.take(b"", is_last=True) == b""
    assert reader.needs_full_read
    reader = LineReader(before.position, before.position.size_bytes, is_tail=True)
    assert reader.take(line(2, "two") + b"\n" + line(5, "five") + end) + reader.take(b"", is_last=True) == b"five" + end
    assert not reader.needs_full_read
