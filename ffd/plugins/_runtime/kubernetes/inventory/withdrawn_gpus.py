"""Find the GPUs that a node has, but that Kubernetes does not offer.

A device plugin reports a GPU as unhealthy, which leaves it in the node's `capacity` but not in `allocatable`. A DRA
driver taints the device instead. Either way, the inventory counts only the remaining GPUs.
"""

from __future__ import annotations

from collections.abc import Collection

from ffd.core._row_parts.node_problem import NodeProblem
from ffd.plugins._runtime.kubernetes import gpu_labels
from ffd.plugins._runtime.kubernetes.client.objects import KubeNode, quantity
from ffd.plugins._runtime.kubernetes.devices.node_devices import NodeDevices
from ffd.plugins._runtime.kubernetes.manifest.pod_spec import MIG


def withdrawn_gpus(node: KubeNode, devices: NodeDevices, gpu_resources: Collection[str]) -> list[NodeProblem]:
    """Return a problem for each GPU resource of which some devices are withdrawn."""
    counts = {  # (offered, total) by resource name
        name: (len(group.roots), len(group.roots) + group.tainted_count)
        for name, group in devices.groups.items()
        if group.kind.provides != "rdma"
    }
    has_dra = bool(counts)  # A device plugin that DRA has replaced leaves its capacity and labels behind.
    if not has_dra:
        counts = {
            name: (int(quantity(node.status.allocatable.get(name, "0"))), int(quantity(total)))
            for name, total in node.status.capacity.items()
            if name in gpu_resources or name.startswith(MIG)
        }
    problems = []
    for name, (offered, total) in sorted(counts.items()):
        if offered < total:
            are_slices = name.startswith(MIG) or (not has_dra and gpu_labels.slice_profile(node.metadata.labels, name))
            unit = f"GPU slices ({name})" if are_slices else "GPUs"
            evidence = f"Kubernetes has withdrawn {total - offered} of {total} {unit}"
            gpu_count = 0 if are_slices else total - offered
            problems.append(NodeProblem("gpu-withdrawn", evidence, key=name, gpu_count=gpu_count))
    return problems
