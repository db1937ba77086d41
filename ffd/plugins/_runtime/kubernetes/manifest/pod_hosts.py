"""Give a gang's pod its $FFD_HOSTFILE, and a launcher the pod's own address.

Both come from the downward API, so they work with any image: the kubelet writes the file from an annotation.
"""

from __future__ import annotations

from typing import Any

from ffd._runner.launchers.options import HOST_VARIABLE

ANNOTATION = "ffd/hostfile"
DIRECTORY, FILE = "/ffd/gang", "hosts"


def add_hosts(pod: dict[str, Any], needs_own_address: bool) -> None:
    """Add the host file to a manifest whose container already has the gang's variables."""
    container = pod["spec"]["containers"][0]
    env = {variable["name"]: variable.get("value", "") for variable in container["env"]}
    lines = (f"{host} slots={env['NPROC_PER_NODE']}\n" for host in env["FFD_HOSTS"].split(","))
    pod["metadata"]["annotations"][ANNOTATION] = "".join(lines)
    source = {"items": [{"path": FILE, "fieldRef": {"fieldPath": f"metadata.annotations['{ANNOTATION}']"}}]}
    pod["spec"]["volumes"].append({"name": "gang", "downwardAPI": source})
    container["volumeMounts"].append({"name": "gang", "mountPath": DIRECTORY, "readOnly": True})
    if "FFD_HOSTFILE" not in env:  # A task could set its own before pods had one.
        container["env"].append({"name": "FFD_HOSTFILE", "value": f"{DIRECTORY}/{FILE}"})
    if needs_own_address:
        container["env"].append({"name": HOST_VARIABLE, "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}})
