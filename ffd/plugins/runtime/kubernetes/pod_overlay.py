"""Check a template's `pod` table (the overlay), and merge it into a pod's manifest.

    ffd's manifest   containers: [{name: task, env: [A=1, B=2]}]        initContainers: [ffd-sidecar]
    the overlay      containers: [{name: task, env: [B=3]}, {name: net}]
    the result       containers: [{name: task, env: [A=1, B=3]}]        initContainers: [net, ffd-sidecar]

An extra container becomes a native sidecar, so the kubelet stops it when the task ends, even if no daemon is running.
The kubelet stops sidecars in reverse order. ffd's own comes last in the list, so no other can delay the end of the log.
"""

import copy
import itertools
import posixpath
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Annotated, Any

import msgspec

from ffd.errors import Refusal
from ffd.plugins.runtime.kubernetes.client.objects import quantity
from ffd.plugins.runtime.kubernetes.pod_status import CONTAINER, SIDECAR
from ffd.portable.checkpoint_dir import is_inside

Json = dict[str, Any]

SCRATCH_VOLUME = "ffd-scratch-{number}"  # the name of each scratch volume in a pod, counted from 0
MERGED_BY_NAME = ("containers", "initContainers", "volumes", "env")
HAS_ONE_SOURCE = ("volumes", "env")  # For example, a variable's `valueFrom` must replace its `value`.
ENTRY_KEYS = {**dict.fromkeys(MERGED_BY_NAME, "name"), "volumeMounts": "mountPath"}  # They name an entry in a path.

_TASK, _SIDECAR = rf"spec\.containers\[{CONTAINER}\]", rf"spec\.initContainers\[{SIDECAR}\]"
_OWN = rf"({_TASK}|{_SIDECAR})"
_GANG_VARIABLES = r"MASTER_(ADDR|PORT)|RANK|WORLD_SIZE|(PET_)?(NODE_RANK|NNODES|NPROC_PER_NODE)|PET_MASTER_\w+"
# The paths of the fields that ffd depends on, and what the operator can do instead. The first match applies.
PROTECTED = {
    r"metadata\.(name|generateName|namespace)": "set kubernetes.name or kubernetes.namespace",
    r"metadata\.(labels|annotations)\.ffd/.*": "choose a name that does not start with ffd/",
    r"spec\.(nodeName|nodeSelector|affinity)": "set the template's node_selector",
    r"spec\.(schedulerName|schedulingGates|schedulingGroup)": "set kubernetes.gang_backend",
    r"spec\.hostNetwork": "set the template's host_network",
    r"spec\.resourceClaims": "set the template's resource_claims",
    r"spec\.(restartPolicy|terminationGracePeriodSeconds|shareProcessNamespace|hostPID)": "remove it",
    r"spec\.(hostname|hostnameOverride|subdomain|setHostnameAsFQDN)": "remove it",
    rf"(spec|{_OWN})\.securityContext\.runAsUser": "set the template's user_id",
    r"spec\.volumes\[(sdk|identity|checkpoints|envs|run|gang|sidecar|sidecar-log|claim-\d+)\]": "choose another name",
    r"spec\.volumes\[home\]\.(?!name$|emptyDir$|ephemeral$)\w+": "use emptyDir or ephemeral, or choose another name",
    rf"spec\.(containers\[{SIDECAR}\]|initContainers\[{CONTAINER}\])": "choose another name",
    rf"{_SIDECAR}\.(image|resources)": "use the kubernetes.sidecar_* settings",
    rf"{_TASK}\.(image|workingDir)": "set it in the task",
    rf"(spec|{_TASK})\.(resources|overhead)": "set `resources` in the task or the template",
    r"spec\.\w+\[[^]]+\]\.resources\.(requests|limits)\.(?!(cpu|memory|ephemeral-storage)$).+": (
        "request devices and huge pages for the task, with the template's `resources`"
    ),
    rf"{_OWN}\.(command|args|tty|restartPolicy\w*|terminationMessage\w+)": "remove it",
    rf"{_TASK}\.lifecycle\.(preStop|stopSignal)|{_SIDECAR}\.lifecycle": "remove it",
    r"spec\.containers\[[^]]+\]\.restartPolicy": "remove it, or move the container to initContainers",
    rf"{_OWN}\.env\[(FFD_.*|{_GANG_VARIABLES})\]": "remove it",
    rf"{_OWN}\.volumeMounts\[/ffd(/.*)?\]": "choose a path outside /ffd",
    rf"{_TASK}\.volumeMounts\[/dev/shm/?\]": "remove it, or change the volume named shm",
}


# These structs declare only the fields that ffd reads or merges. The API server checks the others.
class _Named(msgspec.Struct, rename="camel"):
    name: str


class _Variable(_Named):
    value: str = ""


class _Mount(_Named):
    mount_path: str


_Amount = (
    Annotated[str, msgspec.Meta(pattern=r"^[0-9]+(\.[0-9]+)?([mkMGT]|[KMGT]i)?$")]
    | Annotated[float, msgspec.Meta(ge=0, le=1e15)]
)


class _Resources(msgspec.Struct):
    requests: dict[str, _Amount] = {}
    limits: dict[str, _Amount] = {}


class _Container(_Named):
    env: list[_Variable] = []
    volume_mounts: list[_Mount] = []
    resources: _Resources | None = None
    ports: list[Json] = []
    lifecycle: Json = {}
    security_context: Json = {}


class _Spec(msgspec.Struct, rename="camel"):
    containers: list[_Container] = []
    init_containers: list[_Container] = []
    volumes: list[_Named] = []
    tolerations: list[Json] = []
    security_context: Json = {}


class _Metadata(msgspec.Struct):
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    finalizers: list[str] = []


class _Overlay(msgspec.Struct, forbid_unknown_fields=True):
    metadata: _Metadata | None = None
    spec: _Spec | None = None


def overlay_errors(overlay: Json) -> list[str]:
    """Return a message for each mistake in an overlay, and for each field that it must not change."""
    try:
        msgspec.convert(overlay, _Overlay)
    except msgspec.ValidationError as error:
        return [f"pod: expected the `metadata` and `spec` of a Kubernetes pod: {error}"]
    errors, extra = list(_protected_fields(overlay, "")), _extra_containers(overlay)
    errors += [
        f"pod: the container {each['name']} has no image; add one, or name it {CONTAINER} to change the task's own"
        for each in extra
        if not each.get("image")
    ]
    names = Counter(each["name"] for each in extra)
    return errors + [
        f"pod: {count} containers are named {name}; rename one" for name, count in names.items() if count > 1
    ]


def _protected_fields(value: Any, path: str) -> Iterator[str]:
    """Yield an error for each protected field at or below a path such as `spec.containers[task].env`."""
    if remedy := next((remedy for pattern, remedy in PROTECTED.items() if re.fullmatch(pattern, path)), ""):
        yield f"pod.{path}: ffd depends on this field; {remedy}"
    elif isinstance(value, dict):
        for name, child in value.items():
            yield from _protected_fields(child, f"{path}.{name}" if path else name)
    elif isinstance(value, list) and (key := ENTRY_KEYS.get(path.rpartition(".")[2])):
        for entry in value:
            if isinstance(entry, dict):
                yield from _protected_fields(entry, f"{path}[{entry.get(key)}]")


def _extra_containers(overlay: Json) -> list[Json]:
    """Return the containers that an overlay adds, as init containers in the order of their start."""
    spec = overlay.get("spec", {})
    sidecars = [{**each, "restartPolicy": "Always"} for each in spec.get("containers", ())]
    return [each for each in (*spec.get("initContainers", ()), *sidecars) if each["name"] not in (CONTAINER, SIDECAR)]


def extra_request(overlay: Json, resource: str) -> Decimal:
    """Add up what the extra containers request of a resource. As in Kubernetes, a request defaults to the limit."""
    total = Decimal(0)
    for container in _extra_containers(overlay):
        resources = container.get("resources", {})
        total += quantity(str((resources.get("limits", {}) | resources.get("requests", {})).get(resource, 0)))
    return total


def check_scratch_dirs(scratch_dirs: Sequence[str], template: str, overlay: Json) -> None:
    """Raise Refusal if a scratch volume is at, inside or around a directory that a template mounts for the task.

    ffd assumes that every path in a scratch volume is deleted with the pod, and a template's volume may outlive it.
    Also refuse a template's volume that has the name of a scratch volume, because the merge would replace that volume.
    """
    volume_names = {volume["name"] for volume in overlay.get("spec", {}).get("volumes", ())}
    for number, scratch in enumerate(scratch_dirs):
        if (name := SCRATCH_VOLUME.format(number=number)) in volume_names:
            message = f"the scratch volume at {scratch} needs the name {name}, which the template {template} uses"
            raise Refusal(message, field="volumes", hint="ask the operator to rename the template's volume")

    containers = [each for each in overlay.get("spec", {}).get("containers", ()) if each["name"] == CONTAINER]
    mounts = [posixpath.join("/", mount["mountPath"]) for each in containers for mount in each.get("volumeMounts", ())]
    for scratch, mount in itertools.product(scratch_dirs, map(posixpath.normpath, mounts)):
        if is_inside(scratch, mount) or is_inside(mount, scratch):
            message = f"the scratch volume at {scratch} overlaps {mount}, which the template {template} mounts"
            raise Refusal(message, field="volumes", hint="remove the scratch volume, or choose another path for it")


def with_overlay(pod: Json, overlay: Json) -> Json:
    """Return a manifest with a valid overlay merged into it. The result shares no object with the overlay."""
    if not overlay:
        return pod
    overlay = copy.deepcopy(overlay)
    extra, spec = _extra_containers(overlay), overlay.get("spec", {})
    for field in spec.keys() & {"containers", "initContainers"}:
        existing = {each["name"] for each in pod["spec"].get(field, ())}
        spec[field] = [each for each in spec[field] if each["name"] in existing]
    merged: Json = _merge(pod, overlay, "")
    if extra:
        merged["spec"]["initContainers"] = [*extra, *merged["spec"].get("initContainers", ())]
    return merged


def _merge(base: Any, change: Any, field: str) -> Any:
    if isinstance(base, dict) and isinstance(change, dict):
        kept = {} if field in HAS_ONE_SOURCE else base
        return kept | {name: _merge(base.get(name), value, name) for name, value in change.items()}
    if not (isinstance(base, list) and isinstance(change, list)):
        return change
    if field not in MERGED_BY_NAME:
        return base + change
    entries = {entry["name"]: entry for entry in base}
    for entry in change:
        entries[entry["name"]] = _merge(entries.get(entry["name"]), entry, field)
    return list(entries.values())
