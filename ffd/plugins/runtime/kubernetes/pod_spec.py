"""The pod of a replica, built from nothing but its order and the settings: no field of it is the user's to write. What
a `template` adds is the operator's, and of a few kinds (`settings.PodTemplate`).

    $FFD_OUTPUT          /ffd/output, the container's termination message: the kubelet reads it (4 KiB) in any image,
                         or the last lines of the log (2 KiB) when a program fails and wrote nothing there
    $HOME, the spool     /ffd/home, goes with the pod
    $FFD_CHECKPOINT_DIR  /ffd/checkpoint: a folder of the volume claim, else it goes with the pod, too
    $FFD_TOKEN_FILE      /ffd/identity/token, with kubernetes.pod_tokens: who has it may act for the task
    $FFD_RUN_DIR         /ffd/run: a folder of the volume claim for it, if there is one
    the SDK              /ffd/sdk (`sdk_volume`), added to the PYTHONPATH that the image has
    volumes              claims by name, of those that the project may use: never a path of the node

A pod is named by attempt and rank, so that it can be made only once. Its finalizer keeps it, and how it ended, until
that is durable. It is valid where a namespace enforces the Pod Security level `restricted` (kubernetes.user_id > 0).
Called by `runtime`. Raises Unstartable when the document must change. Never here: calls.
"""

from __future__ import annotations

import hashlib
import math
import re
import shlex
from typing import Any

import msgspec

from ffd.core.effects import Launch
from ffd.core.model import AttemptId
from ffd.core.spec import WHOLE_MILLIS
from ffd.errors import Refusal
from ffd.plugins import tenant_policy
from ffd.plugins.ports import TASK_AUDIENCE
from ffd.plugins.runtime.artifacts import registering
from ffd.plugins.runtime.kubernetes.pod_status import BARRED, CONTAINER
from ffd.plugins.runtime.kubernetes.sdk_volume import SDK_DIR, sdk_map
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings, PodTemplate
from ffd.plugins.runtime.launch import SHELL_WAITS, Unstartable, grace_env

OWNER, WORKFLOW, REPLICA, RUN = "ffd/owner", "ffd/workflow", "ffd/replica", "ffd/run"
GATE, FINALIZER = "ffd/gang", "ffd/exit"
NAME_CHARS = 63  # of a host name
PORT = 29_500  # each pod has an address of its own
NODE_PORTS = range(15_000, 29_000)  # on the network of a node: one for each attempt, as good as never the same
GRACE_S = 30  # Kubernetes' default
NO_TEMPLATE = PodTemplate()
HOME, OUTPUT, CHECKPOINTS = "/ffd/home", "/ffd/output", "/ffd/checkpoint"
RUN_DIR, IDENTITY = "/ffd/run", "/ffd/identity"
TOKEN, TOKEN_S = "token", 3_600  # its file, and how long it is good; the kubelet brings the next one in time
OUTPUT_BYTES = 4096  # the kubelet reads so much of it
ARTIFACT_BYTES = 100  # of it that one takes beside its name and path: size, checksum and what is around them
FILE_BYTES = 128 << 10  # one variable or argument; Linux takes no longer one
MIG = "nvidia.com/mig-"
SHELL = 'if command -v bash >/dev/null; then exec bash -euo pipefail -c "$1"; else exec sh -eu -c "$1"; fi'
# Only a program in the container knows the image's PYTHONPATH: a shell extends it, or Python where there may be none.
SDK_BY_SHELL = f'export PYTHONPATH="${{PYTHONPATH:+$PYTHONPATH:}}{SDK_DIR}"\n'
SDK_BY_PYTHON = (
    "import os, sys; "
    f"os.environ['PYTHONPATH'] = ':'.join(filter(None, [os.getenv('PYTHONPATH'), '{SDK_DIR}'])); "
    "os.execvp(sys.argv[1], sys.argv[1:])"
)
SHELLS = ("sh", "bash", "/bin/sh", "/bin/bash")
PYTHON = re.compile(r"(.*/)?python[\d.]*")
BASE_ENV = {"PYTHONUNBUFFERED": "1", "HOME": HOME, "LOGNAME": "ffd"}

Key = tuple[AttemptId, int]


def name_of(settings: KubernetesSettings, key: Key) -> str:
    """`ffd-42-train-0-1-3`: workflow, task, item, attempt, rank."""
    attempt, rank = key
    before, after = f"{settings.name}-{attempt.workflow}-", f"-{attempt.item}-{attempt.attempt}-{rank}"
    task, room = attempt.task.replace("_", "-"), NAME_CHARS - len(before) - len(after)
    if len(task) > room:
        digest = hashlib.sha256(task.encode()).hexdigest()[:8]
        task = f"{task[: room - 9]}-{digest}"
    return f"{before}{task}{after}"


def key_of(annotations: dict[str, str]) -> Key | None:
    """Which replica a pod is; None: none of ours."""
    parts = annotations.get(REPLICA, "").split("/")
    if len(parts) != 5:
        return None
    workflow, task, item, attempt, rank = parts
    return AttemptId(int(workflow), task, int(item), int(attempt)), int(rank)


def barred(settings: KubernetesSettings, key: Key, why: str) -> dict[str, Any]:
    """Stands for a replica that must never start. `why` is a key of `fate.BARS`."""
    pod = _frame(settings, key)
    pod["metadata"]["annotations"][BARRED] = why
    pod["spec"] = {
        "restartPolicy": "Never",
        "schedulingGates": [{"name": BARRED}],
        "automountServiceAccountToken": False,
        "containers": [{"name": CONTAINER, "image": "none", "securityContext": _closed(settings.user_id)}],
        "securityContext": _user(settings.user_id),
    }
    return pod


def pod_of(settings: KubernetesSettings, order: Launch, rank: int, credentials: dict[str, str]) -> dict[str, Any]:
    """The whole pod. One of a gang is gated: it starts when all of them are there."""
    image = order.image or settings.image
    if not image:
        raise Unstartable("the task names no image: add `image`, or have kubernetes.image set")
    template = _template(settings, order)
    user_id = settings.user_id if template.user_id is None else template.user_id
    pod = _frame(settings, (order.attempt, rank))
    for kind, own in (("labels", template.labels), ("annotations", {**template.annotations, RUN: order.handle})):
        pod["metadata"][kind] = {**own, **pod["metadata"][kind]}
    container = {
        "name": CONTAINER,
        "image": image,
        "command": _command(settings, order),
        "env": _env(settings, order, rank, credentials),
        "resources": _resources(settings, order),
        "terminationMessagePath": OUTPUT,
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [{"name": name, "mountPath": path, **more} for name, path, more in _mounts(settings, order)],
        "securityContext": _closed(user_id, template.capabilities),
    }
    if order.workdir:
        container["workingDir"] = f"/{order.workdir.lstrip('/')}"
    if order.script or order.artifacts():  # the shell waits for what it runs, which must hear of the end as well
        container["lifecycle"] = {"preStop": {"exec": {"command": ["/bin/sh", "-c", "kill -TERM -1"]}}}
    pod["spec"] = {
        "restartPolicy": "Never",
        "enableServiceLinks": False,
        "automountServiceAccountToken": False,
        "terminationGracePeriodSeconds": max(GRACE_S, math.ceil(order.grace_ms / 1000)),  # when others end it
        "shareProcessNamespace": True,  # else it is process 1, which signals do not end
        "containers": [container],
        "volumes": _volumes(settings, order),
        "securityContext": _user(user_id),
        "tolerations": [{"key": key, "operator": "Exists"} for key in (*settings.tolerate, *order.resources.tolerate)],
        "imagePullSecrets": [{"name": name} for name in settings.pull_secrets],
    }
    special = {
        "serviceAccountName": template.service_account or tenant_policy.filled(settings.service_account, order.project),
        "runtimeClassName": template.runtime_class,
        "priorityClassName": template.priority_class,
        "hostNetwork": template.host_network,
        "dnsPolicy": template.host_network and "ClusterFirstWithHostNet",
    }
    pod["spec"] |= {name: value for name, value in special.items() if value}
    if len(order.places) > 1:
        pod["spec"] |= {"hostname": pod["metadata"]["name"], "subdomain": settings.name}
    return pod


def _template(settings: KubernetesSettings, order: Launch) -> PodTemplate:
    """That of the order. Settings may have changed since it was submitted: what it may use is checked again."""
    offers = {name: template.offer() for name, template in settings.templates.items()}
    try:
        tenant_policy.check_claims([volume.claim for volume in order.volumes], order.project, settings.claims)
        tenant_policy.check_secrets(order.secrets.values(), order.project, settings.secrets)
        if order.template:
            tenant_policy.check_template(order.template, order.project, offers)
    except Refusal as refusal:
        raise Unstartable(refusal.message) from None
    return settings.templates[order.template] if order.template else NO_TEMPLATE


def service_of(settings: KubernetesSettings) -> dict[str, Any]:
    """Gives the replicas of gangs their names."""
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": settings.name},
        "spec": {"clusterIP": "None", "publishNotReadyAddresses": True, "selector": {OWNER: settings.name}},
    }


def _frame(settings: KubernetesSettings, key: Key) -> dict[str, Any]:
    attempt, rank = key
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": name_of(settings, key),
            "labels": {OWNER: settings.name, WORKFLOW: str(attempt.workflow)},
            "annotations": {REPLICA: f"{attempt.workflow}/{attempt.task}/{attempt.item}/{attempt.attempt}/{rank}"},
            "finalizers": [FINALIZER],
        },
    }


# ---------------------------------------------------------------------------------------------------------- security


def _user(user_id: int) -> dict[str, Any]:
    found: dict[str, Any] = {"seccompProfile": {"type": "RuntimeDefault"}}
    if user_id:
        found |= {"runAsNonRoot": True, "runAsUser": user_id, "fsGroup": user_id}
        found["fsGroupChangePolicy"] = "OnRootMismatch"  # else each start may walk through all files of a volume
    return found


def _closed(user_id: int, more: tuple[str, ...] = ()) -> dict[str, Any]:
    """Who runs as root keeps the few rights that containers have by default: images of that kind count on them."""
    capabilities = {**({"drop": ["ALL"]} if user_id else {}), **({"add": list(more)} if more else {})}
    return {"allowPrivilegeEscalation": False, **({"capabilities": capabilities} if capabilities else {})}


# ----------------------------------------------------------------------------------------------------------- command


def _command(settings: KubernetesSettings, order: Launch) -> list[str]:
    torchrun = ("torchrun",) if order.launcher == "torchrun" else ()
    if order.launcher == "mpi" and len(order.places) > 1:
        raise Unstartable("`launcher: mpi` runs on one node of Kubernetes only: use torchrun for more")
    if order.script:
        script = " ".join((*torchrun, order.script.lstrip())) if torchrun else order.script
        words: tuple[str, ...] = ("/bin/sh", "-c", SHELL, "sh", SHELL_WAITS + script)
    elif order.function:
        words = (*(torchrun or ("python3",)), "-m", "ffd.sdk.call", order.function)
    else:
        words = (*torchrun, *order.argv)
    if order.launcher == "mpi":
        words = ("mpirun", "-np", str(order.resources.gpu_count or 1), *words)
    if not words or any("\0" in word for word in words):
        raise Unstartable("the command holds a NUL" if words else "there is no command to run")
    artifacts = order.artifacts()
    if _output_bytes(order) <= 0:
        raise Unstartable("these are more artifacts than a pod can tell of (4 KiB): put files into one directory")
    words = registering(words, artifacts, order.idle_ms, _kept(settings, order))
    first = _first(order)
    if first or words[0] in SHELLS:
        words = ("/bin/sh", "-euc", f'{first}{SDK_BY_SHELL}exec "$@"', "sh", *words)
    elif words[0] == "torchrun":
        words = ("python3", "-Sc", SDK_BY_PYTHON, *words)
    elif PYTHON.fullmatch(words[0]):
        words = (words[0], "-Sc", SDK_BY_PYTHON, *words)
    if max(map(len, words)) > FILE_BYTES:
        raise Unstartable("the script is longer than Linux takes (128 KiB): put it into the image")
    return [_literal(word) for word in words]


def _output_bytes(order: Launch) -> int:
    """What the program may write to $FFD_OUTPUT. Its artifacts are added there, and a full file counts as cut."""
    return OUTPUT_BYTES - 1 - sum(len(name) + len(place) + ARTIFACT_BYTES for name, place in order.artifacts().items())


def _kept(settings: KubernetesSettings, order: Launch) -> list[str]:
    """Where files outlive the pod, and later ones find them: each item has a directory of its own for checkpoints."""
    return [*([RUN_DIR] if settings.run_claim else ()), *(volume.mount for volume in order.volumes)]


def _first(order: Launch) -> str:
    """What a shell does before: variables that extend one of the image, the arguments of a `call`, and `files`."""
    lines = [f"export {name}={_extended(name, value)}" for name, value in order.env.items() if _extends(name, value)]
    if order.function:
        lines += ['printf %s "$FFD_WITH" > "$FFD_WITH_FILE"', "unset FFD_WITH"]
    if order.files and not order.workdir:
        lines.append('[ -w . ] || cd "$HOME"')  # most images keep their directory from who is not root
    for number, name in enumerate(order.files):
        if name.startswith("/") or ".." in name.split("/") or name.endswith("/"):
            raise Unstartable(f"files: {name} is not inside the working directory")
        path = shlex.quote(f"./{name}")
        variable = f"FFD_FILE_{number}"
        lines += [f'mkdir -p "$(dirname {path})"', f'printf %s "${variable}" > {path}', f"unset {variable}"]
    return "".join(f"{line}\n" for line in lines)


def _extends(name: str, value: str) -> bool:
    return re.search(rf"\$({re.escape(name)}\b|{{{re.escape(name)}}})", value) is not None


def _extended(name: str, value: str) -> str:
    parts = re.split(rf"\$(?:{re.escape(name)}\b|{{{re.escape(name)}}})", value)
    return f'"${{{name}-}}"'.join(shlex.quote(part) if part else "" for part in parts)


def _literal(text: str) -> str:
    """Kubernetes puts variables in place of `$(NAME)`, and one `$` in place of two: not in what users write."""
    return re.sub(r"\$(?=[$(])", "$$", text)


# ------------------------------------------------------------------------------------------------------- environment


def _env(settings: KubernetesSettings, order: Launch, rank: int, credentials: dict[str, str]) -> list[dict[str, Any]]:
    """Those of the order, then our own, which win."""
    found = BASE_ENV | grace_env(order)
    found |= {name: value for name, value in order.env.items() if not _extends(name, value)}
    found |= {f"FFD_FILE_{number}": content for number, content in enumerate(order.files.values())}
    found |= {**order.identity(), **credentials}
    if settings.pod_tokens and found.pop("FFD_TOKEN", ""):
        found["FFD_TOKEN_FILE"] = f"{IDENTITY}/{TOKEN}"
    found |= {"FFD_RANK": str(rank), "FFD_OUTPUT": OUTPUT, "FFD_SPOOL_DIR": HOME}
    found["FFD_OUTPUT_BYTES"] = str(_output_bytes(order))
    if order.function:
        arguments = msgspec.json.encode(order.with_)
        if len(b"FFD_WITH=" + arguments) >= FILE_BYTES:
            raise Unstartable("`with` is over 128 KiB, the limit in a pod: read large values with ffd.get_input")
        found |= {"FFD_WITH": arguments.decode(), "FFD_WITH_FILE": f"{HOME}/.with.json"}
        found["FFD_OUTPUT_NAMES"] = ",".join(order.outputs)
    found["FFD_CHECKPOINT_DIR"] = order.checkpoint_path or CHECKPOINTS
    if settings.run_claim:
        found["FFD_RUN_DIR"] = RUN_DIR
    if len(order.places) > 1 or order.launcher != "none":
        found |= _rendezvous(settings, order, rank)
    for name, value in found.items():
        if "\0" in value or len(value) > FILE_BYTES:
            raise Unstartable(f"the variable {name!r} holds a NUL, or more than 128 KiB, which no environment can")
    return [{"name": name, "value": _literal(value)} for name, value in found.items()] + _secrets(order)


def _secrets(order: Launch) -> list[dict[str, Any]]:
    """Kubernetes puts their values in: ffd never sees them."""
    named = {variable: secret.split("/") for variable, secret in order.secrets.items()}
    return [
        {"name": variable, "valueFrom": {"secretKeyRef": {"name": name, "key": key}}}
        for variable, (name, key) in named.items()
    ]


def _rendezvous(settings: KubernetesSettings, order: Launch, rank: int) -> dict[str, str]:
    """How replicas find each other: by the names that the headless service (kubernetes.name) gives them. The PET_ names
    are those that torchrun reads."""
    nodes, per_node = len(order.places), order.resources.gpu_count or 1
    names = [name_of(settings, (order.attempt, number)) for number in range(nodes)]
    is_on_node = order.template != "" and settings.templates[order.template].host_network
    knows_itself = not rank and nodes > 1 and not is_on_node  # by its short name, before the service does
    port = NODE_PORTS[int(hashlib.sha256(names[0].encode()).hexdigest(), 16) % len(NODE_PORTS)] if is_on_node else PORT
    hosts = [f"{name}.{settings.name}" for name in names] if nodes > 1 else ["localhost"]
    common = {
        "MASTER_ADDR": names[0] if knows_itself else hosts[0],
        "MASTER_PORT": str(port),
        "NNODES": str(nodes),
        "NODE_RANK": str(rank),
        "NPROC_PER_NODE": str(per_node),
    }
    found = {**common, **{f"PET_{name}": value for name, value in common.items()}}
    found |= {"WORLD_SIZE": str(nodes * per_node), "FFD_HOSTS": ",".join(hosts)}
    if order.launcher == "none" and per_node == 1:
        found |= {"RANK": str(rank), "LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "1"}
    return found


# --------------------------------------------------------------------------------------------------------- resources


def _resources(settings: KubernetesSettings, order: Launch) -> dict[str, Any]:
    """Memory and devices are limits, too. A processor that lies idle may be used."""
    ask = order.resources
    if ask.gpu_count and ask.gpu_millis < WHOLE_MILLIS:
        raise Unstartable("a part of a GPU cannot be had on Kubernetes: ask for whole ones, or for a MIG profile")
    memory = {"memory": str(ask.held_memory_bytes)} if ask.held_memory_bytes else {}
    bound = {**memory, **({"ephemeral-storage": str(ask.disk_bytes)} if ask.disk_bytes else {})}
    if ask.gpu_count:
        bound[settings.gpu_resource] = str(ask.gpu_count)
    if ask.mig_count:
        bound[f"{MIG}{ask.mig_profile}"] = str(ask.mig_count)
    if ask.rdma:
        bound[settings.rdma_resource] = "1"
    cpu = {"cpu": f"{ask.cpu_millis}m"} if ask.cpu_millis else {}
    return {"requests": {**cpu, **bound}, "limits": bound}


def _mounts(settings: KubernetesSettings, order: Launch) -> list[tuple[str, str, dict[str, Any]]]:
    found: list[tuple[str, str, dict[str, Any]]] = [("home", HOME, {}), ("sdk", SDK_DIR, {"readOnly": True})]
    if settings.pod_tokens:
        found.append(("identity", IDENTITY, {"readOnly": True}))
    attempt = order.attempt
    if order.keeps_checkpoint and not order.checkpoint_path:
        since = f".{order.forgotten_count}" if order.forgotten_count else ""
        folder = f"{attempt.workflow}/{attempt.task}.{attempt.item}.checkpoint{since}"
        found.append(("checkpoints", CHECKPOINTS, {"subPath": folder} if settings.checkpoint_claim else {}))
    if settings.run_claim:
        found.append(("run", RUN_DIR, {"subPath": f"{attempt.workflow}/run"}))
    if order.resources.shm_bytes:
        found.append(("shm", "/dev/shm", {}))
    claims = _claims(order)
    for volume in order.volumes:
        more = {"readOnly": volume.read_only, **({"subPath": volume.sub_path} if volume.sub_path else {})}
        found.append((claims[volume.claim], volume.mount, more))
    return found


def _claims(order: Launch) -> dict[str, str]:
    """What the pod calls the claims of its task: their own names may be too long for that."""
    return {claim: f"claim-{number}" for number, claim in enumerate({volume.claim: 0 for volume in order.volumes})}


def _volumes(settings: KubernetesSettings, order: Launch) -> list[dict[str, Any]]:
    sources: dict[str, dict[str, Any]] = {
        "home": {"emptyDir": {}},
        "sdk": {"configMap": {"name": sdk_map()["metadata"]["name"], "optional": True}},  # most tasks run without it
        "shm": {"emptyDir": {"medium": "Memory", "sizeLimit": str(order.resources.shm_bytes)}},
        "checkpoints": {"emptyDir": {}},
        "identity": {
            "projected": {
                "sources": [
                    {"serviceAccountToken": {"audience": TASK_AUDIENCE, "expirationSeconds": TOKEN_S, "path": TOKEN}}
                ]
            }
        },
        "run": {"persistentVolumeClaim": {"claimName": settings.run_claim}},
    }
    if settings.checkpoint_claim:
        sources["checkpoints"] = {"persistentVolumeClaim": {"claimName": settings.checkpoint_claim}}
    sources |= {name: {"persistentVolumeClaim": {"claimName": claim}} for claim, name in _claims(order).items()}
    return [{"name": name, **sources[name]} for name in dict.fromkeys(name for name, _, _ in _mounts(settings, order))]
