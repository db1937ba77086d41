"""Start a short-lived pod that mounts one item's checkpoint directory read-only, for `ffd cp` after the task has ended.

The pod has the task's image, user and namespace, so it can read exactly what the task could. It has no GPU, token or
secret, and is not a replica. The daemon deletes it after the copy. If the daemon dies first, the pod exits by itself
once it has been idle for two minutes, and the next copy in that namespace deletes the pod object.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import anyio
import msgspec

from ffd.core.effects import Launch
from ffd.errors import FfdError, Refusal
from ffd.plugins._runtime.kubernetes.client.api import Api, Refused
from ffd.plugins._runtime.kubernetes.client.objects import Pod
from ffd.plugins._runtime.kubernetes.manifest import pod_spec
from ffd.plugins._runtime.kubernetes.manifest.pod_layout import CHECKPOINTS, escape
from ffd.plugins._runtime.kubernetes.manifest.pod_volumes import volumes_and_mounts
from ffd.plugins._runtime.kubernetes.pod_client import API, Pods, collection, path_of
from ffd.plugins._runtime.kubernetes.pod_status import CONTAINER, classify_pod
from ffd.plugins._runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins._runtime.launch import Unstartable
from ffd.plugins._support import tenant_policy

READER = "ffd/checkpoint-reader"  # The label's value is kubernetes.name.
START_TIMEOUT_S, POLL_S, DELETE_TIMEOUT_S = 600.0, 0.5, 5.0  # The node may have to pull the image.
LIFE_S = 12 * 3_600
RESOURCES = {"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"cpu": "1", "memory": "256Mi"}}
# Waits while a command of `exec_shell` runs. The brackets keep the pattern from matching this script.
UNTIL_IDLE = """idle=0
while [ $idle -lt 60 ]; do
  sleep 2
  if grep -qs 'FFD_EXEC_I[D]' /proc/[0-9]*/cmdline; then idle=0; else idle=$((idle + 1)); fi
done"""


class _PodList(msgspec.Struct):
    items: list[Pod] = []


@asynccontextmanager
async def checkpoint_reader(api: Api, pods: Pods, settings: KubernetesSettings, launch: Launch) -> AsyncIterator[Pod]:
    """Yield a running reader pod, and delete it when the block exits."""
    path = collection(API, pods.namespace_of(launch.project), "pods")
    try:
        manifest = reader_pod(settings, launch)
        for old in (await api.call("GET", f"{path}?labelSelector={READER}%3D{settings.name}", _PodList)).items:
            if old.status.phase in ("Succeeded", "Failed"):
                await pods.delete(old, 0)
        with anyio.CancelScope(shield=True):  # Otherwise, a pod could be created and never deleted.
            pod = await api.call("POST", path, Pod, manifest)
    except (Refused, Unstartable) as error:
        raise _cannot_start(settings, launch, getattr(error, "message", str(error))) from None
    try:
        await _wait_until_running(api, pod, settings, launch)
        yield pod
    finally:
        with anyio.move_on_after(DELETE_TIMEOUT_S, shield=True), suppress(FfdError):
            await pods.delete(pod, 1)


async def _wait_until_running(api: Api, pod: Pod, settings: KubernetesSettings, launch: Launch) -> None:
    with anyio.move_on_after(START_TIMEOUT_S):
        while (outcome := classify_pod(pod, False)).stage == "waiting" and not outcome.is_final:
            await anyio.sleep(POLL_S)
            try:
                pod = await api.call("GET", path_of(pod), Pod)
            except Refused as error:
                raise _cannot_start(settings, launch, error.message) from None
    if outcome.stage != "running":
        raise _cannot_start(settings, launch, outcome.message or f"its phase is {pod.status.phase}")


def _cannot_start(settings: KubernetesSettings, launch: Launch, reason: str) -> Refusal:
    hint = (
        f"the files are in the directory {_mount(settings, launch)['subPath']} of the claim {settings.checkpoint_claim}"
    )
    return Refusal(f"cannot start a pod to read the checkpoint directory: {reason}", code="conflict", hint=hint)


def _mount(settings: KubernetesSettings, launch: Launch) -> dict[str, Any]:
    mount = next(each for each in volumes_and_mounts(settings, launch)[1] if each["mountPath"] == CHECKPOINTS)
    return {**mount, "readOnly": True}


def reader_pod(settings: KubernetesSettings, launch: Launch) -> dict[str, Any]:
    """Build the manifest. Raise Unstartable if the project may no longer use the task's template."""
    template, mount = pod_spec.permitted_template(settings, launch), _mount(settings, launch)
    user_id = settings.user_id if template.user_id is None else template.user_id
    pod = pod_spec.base_manifest(settings, (launch.attempt, 0), launch.project, template)
    labels, annotations = pod["metadata"]["labels"], pod["metadata"]["annotations"]
    del labels[pod_spec.OWNER], annotations[pod_spec.REPLICA]
    pod["metadata"] = {
        "name": f"{settings.name}-reader-{secrets.token_hex(6)}",
        "labels": {**labels, READER: settings.name},
        "annotations": annotations,
    }
    container = {
        "name": CONTAINER,
        "image": launch.image or settings.image,
        "command": ["/bin/sh", "-c", escape(UNTIL_IDLE)],
        "env": [{"name": "NVIDIA_VISIBLE_DEVICES", "value": "void"}],
        "resources": RESOURCES,
        "volumeMounts": [mount],
        "securityContext": pod_spec.container_security_context(user_id),
    }
    claim = {"claimName": settings.checkpoint_claim, "readOnly": True}
    pod["spec"] = {
        "restartPolicy": "Never",
        "activeDeadlineSeconds": LIFE_S,
        "enableServiceLinks": False,
        "automountServiceAccountToken": False,
        "containers": [container],
        "volumes": [{"name": mount["name"], "persistentVolumeClaim": claim}],
        "securityContext": pod_spec.pod_security_context(user_id, use_fs_group=settings.use_fs_group),
        "tolerations": [{"key": key, "operator": "Exists"} for key in (*settings.tolerate, *launch.resources.tolerate)],
        "imagePullSecrets": [{"name": name} for name in settings.pull_secrets],
    }
    account = template.service_account or tenant_policy.expand_tenant(settings.service_account, launch.project)
    optional_fields = {"serviceAccountName": account, "runtimeClassName": template.runtime_class}
    pod["spec"] |= {name: value for name, value in optional_fields.items() if value}
    return pod
