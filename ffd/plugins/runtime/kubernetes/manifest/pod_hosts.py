"""Give a gang's pod its $FFD_HOSTFILE, and a launcher the pod's own address.

Both come from the downward API, so they work with any image: the kubelet writes the file from an annotation. A large
gang takes the file and the variables that list hosts from a ConfigMap instead (see `lifecycle.host_maps`).
"""

from typing import Any

from ffd.core.effects import Launch
from ffd.plugins.runtime.gang_roles import replica_ranks
from ffd.runner.launchers.options import HOST_VARIABLE

ANNOTATION = "ffd/hostfile"
MAP_ANNOTATION = "ffd/host-map"  # The name of the ConfigMap.
DIRECTORY, FILE = "/ffd/gang", "hosts"


def add_hosts(pod: dict[str, Any], needs_own_address: bool) -> None:
    """Add the host file to a manifest whose container already has the gang's variables."""
    container = pod["spec"]["containers"][0]
    env = {variable["name"]: variable.get("value", "") for variable in container["env"]}
    line_end = f" slots={env['NPROC_PER_NODE']}\n"
    pod["metadata"]["annotations"][ANNOTATION] = env["FFD_HOSTS"].replace(",", line_end) + line_end
    source = {"items": [{"path": FILE, "fieldRef": {"fieldPath": f"metadata.annotations['{ANNOTATION}']"}}]}
    pod["spec"]["volumes"].append({"name": "gang", "downwardAPI": source})
    container["volumeMounts"].append({"name": "gang", "mountPath": DIRECTORY, "readOnly": True})
    if "FFD_HOSTFILE" not in env:  # A task could set its own before pods had one.
        container["env"].append({"name": "FFD_HOSTFILE", "value": f"{DIRECTORY}/{FILE}"})
    if needs_own_address:
        container["env"].append({"name": HOST_VARIABLE, "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}})


def move_lists_to_map(pod: dict[str, Any], launch: Launch, map_name: str) -> dict[str, str]:
    """Replace a manifest's host lists by references to a ConfigMap, and return the data that it must have.

    All pods of a gang role need the same data.
    """
    first_rank = replica_ranks(launch).start
    annotations = pod["metadata"]["annotations"]
    annotations[MAP_ANNOTATION] = map_name

    file_key = f"hostfile.{first_rank}"
    data = {file_key: annotations.pop(ANNOTATION)}
    volume = next(volume for volume in pod["spec"]["volumes"] if volume["name"] == "gang")
    del volume["downwardAPI"]
    volume["configMap"] = {"name": map_name, "items": [{"key": file_key, "path": FILE}]}

    addresses = [f"FFD_ADDRS_{role.name}_{port}" for role in launch.roles for port in role.ports]
    keys = {name: name for name in addresses} | {"FFD_HOSTS": f"FFD_HOSTS.{first_rank}"}
    for variable in pod["spec"]["containers"][0]["env"]:
        key = keys.get(variable["name"])
        if key is not None and "value" in variable:
            data[key] = variable.pop("value")
            variable["valueFrom"] = {"configMapKeyRef": {"name": map_name, "key": key}}
    return data
