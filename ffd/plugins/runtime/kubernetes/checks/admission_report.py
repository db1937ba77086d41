"""Report what the cluster's admission control does to a task pod, for `ffd doctor`.

A server-side dry run returns the pod as it would be stored. Comparing that with the pod that ffd sent reveals injected
containers and the defaults of a LimitRange.
"""

from typing import Any

from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Place
from ffd.core.spec import Task
from ffd.plugins.ports import Finding
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.manifest.task_resources import with_defaults
from ffd.plugins.runtime.kubernetes.pod_status import CONTAINER, OUTPUT_BYTES, POD_OUTPUT_BYTES, SIDECAR
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings

Json = dict[str, Any]

# The effect of a default limit and the setting that avoids it, by resource.
DEFAULT_LIMITS = {
    "cpu": (
        "tasks get a CPU limit of {}, and those that request more are rejected",
        "set kubernetes.cpu_limit_percent and kubernetes.cpus_per_gpu_count",
    ),
    "memory": (
        "tasks that do not set `memory` get a memory limit of {}",
        "set `memory` in each task, or kubernetes.memory_per_gpu_bytes",
    ),
    "ephemeral-storage": ("tasks that do not set `disk` get a disk limit of {}", "set `disk` in tasks that need more"),
}
REQUIRED_CPU_LIMIT = "limits.cpu"  # Part of the error from a ResourceQuota that requires CPU limits.
CPU_LIMIT_HINT = "set kubernetes.cpu_limit_percent"


def sample_pod(settings: KubernetesSettings, project: str, template: str = "") -> Json:
    """Build the pod of a task that sets no options besides its template."""
    resources = with_defaults(settings, Task("doctor", "command", template=template), project)
    attempt, image = AttemptId(0, "doctor", 0, 1), settings.image or "none"
    launch = Launch(
        attempt, "doctor.0", project, (Place(""),), argv=("true",), image=image, resources=resources, template=template
    )
    return pod_of(settings, launch, 0, {"FFD_ADDRESS": "grpcs://ffd:7443"})


def admission_findings(sent: Json, admitted: Json, namespace: str) -> list[Finding]:
    """Describe the differences between the spec of a pod that ffd sent and the spec that admission returned."""
    findings = []
    containers = [*admitted.get("initContainers", ()), *admitted["containers"]]
    (before,), after = sent["containers"], next(entry for entry in containers if entry["name"] == CONTAINER)
    for resource, amount in after.get("resources", {}).get("limits", {}).items():
        if resource in DEFAULT_LIMITS and resource not in before["resources"]["limits"]:
            effect, hint = DEFAULT_LIMITS[resource]
            findings.append(Finding(f"{resource}-limit", "warn", f"in {namespace}, {effect.format(amount)}", hint))
    changes = []
    if added := [entry["name"] for entry in containers if entry["name"] not in (CONTAINER, SIDECAR)]:
        changes.append(f"adds the containers {', '.join(added)}")
    if after["image"] != before["image"]:
        changes.append(f"replaces the image with {after['image']}")
    if selector := admitted.get("nodeSelector", {}):
        labels = ", ".join(f"{key}={value}" for key, value in selector.items())
        changes.append(f"restricts pods to nodes with {labels}, which kubernetes.node_selector must include")
    output_bytes = POD_OUTPUT_BYTES // len(containers)
    if output_bytes < OUTPUT_BYTES:
        changes.append(f"leaves only {output_bytes - 1} bytes for $FFD_OUTPUT")
    detail = f"in {namespace}, admission {'; '.join(changes) or 'adds no containers or node selectors to task pods'}"
    return [*findings, Finding("admission", "warn" if output_bytes < OUTPUT_BYTES else "ok", detail)]
