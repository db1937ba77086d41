"""Build launches and pod statuses without a cluster."""

import json
import sys
from pathlib import Path
from typing import Any

import msgspec

import ffd
from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Place
from ffd.plugins.runtime.kubernetes.client.objects import Pod
from ffd.plugins.runtime.kubernetes.manifest.sdk_volume import SDK_DIR
from ffd.plugins.runtime.kubernetes.manifest.sidecar import PYTHON, SPOOL
from ffd.plugins.runtime.kubernetes.pod_status import PodOutcome, classify_pod
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings

A = AttemptId(42, "train_all", 3, 2)
SETTINGS = KubernetesSettings(image="python", sidecar_image="ffd")
TERMINATING = {"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 30}
ENDED = {"startedAt": "2026-01-01T00:00:00Z", "finishedAt": "2026-01-01T00:00:01Z"}


def make_launch(replicas: int = 1, **extra: Any) -> Launch:
    fields = {"argv": ("true",), **extra}
    return msgspec.structs.replace(Launch(A, "llm.7", "team", tuple(Place(f"n{k}") for k in range(replicas))), **fields)


def command_of(container: dict[str, Any]) -> list[str]:
    """Return the command that a task's container runs under the relay."""
    words = container.get("args") or container["command"]
    return words[words.index(SPOOL) + 2 :]


def on_this_machine(command: list[str]) -> list[str]:
    """Return a container's command with this Python and this checkout in place of the pod's own."""
    paths = {PYTHON: sys.executable, f"{SDK_DIR}/sdk.zip": str(Path(ffd.__file__).parents[1])}
    return [paths.get(word, word) for word in command]


def classify(
    phase: str, state: dict[str, Any], metadata: dict[str, Any] | None = None, node: str = "n", **status: Any
) -> PodOutcome:
    containers = [{"name": "task", "state": state}] if state else []
    pod_status = {"phase": phase, "containerStatuses": containers, **status}
    pod = {"metadata": {"name": "x", **(metadata or {})}, "spec": {"nodeName": node}, "status": pod_status}
    return classify_pod(msgspec.json.decode(json.dumps(pod), type=Pod), is_asked=False)


def disrupted(reason: str) -> dict[str, Any]:
    return {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": reason, "message": "details"}]}


def exited(code: int, **extra: Any) -> dict[str, Any]:
    return {"terminated": {"exitCode": code, "reason": "Error", **ENDED, **extra}}


def status_unknown(detail: str) -> dict[str, Any]:
    return {"terminated": {"exitCode": 137, "reason": "ContainerStatusUnknown", "message": detail, "startedAt": None}}


def expanded(text: str, env: dict[str, str]) -> str:
    """Expand `$(NAME)` and `$$` as Kubernetes does in commands and environment variables."""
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
