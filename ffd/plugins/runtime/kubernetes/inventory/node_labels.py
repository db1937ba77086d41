"""The node labels that describe GPUs and topology. The operator's settings are tried first, and then these tables."""

import re
from collections.abc import Iterable, Mapping

from ffd.core.spec_rules.gpu_names import matches
from ffd.core.spec_rules.scalars import InvalidScalar, size_bytes
from ffd.plugins.runtime.gpu_models import product_name
from ffd.plugins.runtime.kubernetes import gpu_labels
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings

GKE_PRODUCT = "cloud.google.com/gke-accelerator"
CLOUD_MEMORY_LABELS = ("karpenter.k8s.aws/instance-gpu-memory", "eks.amazonaws.com/instance-gpu-memory")
# GKE has no label for the memory. These are the sizes that `nvidia-smi` reports for its accelerators.
GKE_MEMORY_MIB = {
    "nvidia-tesla-p4": 7_680, "nvidia-tesla-t4": 15_360, "nvidia-tesla-p100": 16_384, "nvidia-tesla-v100": 16_384,
    "nvidia-l4": 23_034, "nvidia-tesla-a100": 40_960, "nvidia-a100-80gb": 81_920, "nvidia-h100-80gb": 81_559,
    "nvidia-h100-mega-80gb": 81_559, "nvidia-rtx-pro-6000": 97_887, "nvidia-h200-141gb": 143_771,
    "nvidia-b200": 183_359,
}  # fmt: skip
ZONE = "topology.kubernetes.io/zone"
LEVELS = {
    "nvlink": ("nvidia.com/gpu.clique", "network.topology.nvidia.com/accelerator", "accelerator.topograph.run/domain"),
    "rack": (
        "topology.kubernetes.io/rack", "network.topology.nvidia.com/leaf", "cloud.google.com/gce-topology-subblock",
        "fabric.topograph.run/tier-0",
    ),
    "block": (
        "topology.kubernetes.io/block", "network.topology.nvidia.com/spine", "cloud.google.com/gce-topology-block",
        "fabric.topograph.run/tier-1",
    ),
    "zone": (ZONE,),
}  # fmt: skip
# AWS numbers its layers from the top, and most instances have three. The last is the rack, and its parent the block.
AWS_LAYER = "topology.k8s.aws/network-node-layer-"
AWS_LAYER_COUNTS = range(9, 3, -1)
EFA = "vpc.amazonaws.com/efa"
ZONAL_CLOUDS = ("topology.k8s.aws/", "cloud.google.com/gke-")  # Label prefixes of clouds whose RDMA stays in a zone.
MAX_MEMORY_BYTES = 1 << 50

_SLICE_SUFFIX = re.compile(r"(-MIG-.+|-SHARED)$")
_NAMED_SIZE = re.compile(r"(?<!GH200)-([0-9]{1,4})GB(-|$)", re.IGNORECASE)  # A GH200 is named for its CPU's memory.


def gpu_identity(labels: Mapping[str, str], settings: KubernetesSettings) -> tuple[str, str, int]:
    """Return the model, product and memory in bytes of the node's GPUs. What is unknown is empty or 0."""
    model = gpu_labels.gpu_model(labels, settings.gpu_product_labels)
    product = product_name(_SLICE_SUFFIX.sub("", gpu_labels.product_label(labels, settings.gpu_product_labels)))
    named_size = _NAMED_SIZE.search(product)
    sizes = (
        *(_memory_bytes(labels.get(key, "")) for key in settings.gpu_memory_labels),
        gpu_labels.gpu_memory_bytes(labels),
        *(_memory_bytes(labels.get(key, "")) for key in CLOUD_MEMORY_LABELS),
        *(size_bytes(size) for name, size in settings.gpu_memory_by_product.items() if matches(name, model, product)),
        GKE_MEMORY_MIB.get(labels.get(GKE_PRODUCT, ""), 0) << 20,
        # A size in a name is rounded. Read as decimal, it is never more than the GPU has.
        10**9 * int(named_size[1]) if named_size else 0,
    )
    return model, product, next((size for size in sizes if 0 < size < MAX_MEMORY_BYTES), 0)


def _memory_bytes(value: str) -> int:
    """Parse a label's value, which is a number of MiB or a size with a unit. Return 0 if it is neither."""
    if not value:
        return 0
    try:
        return size_bytes(f"{value}Mi" if value.isdecimal() else value)
    except InvalidScalar:
        return 0


def level_labels(labels: Mapping[str, str], settings: KubernetesSettings) -> dict[str, str]:
    """Return the label that gives the node's domain at each topology level for which it has one."""
    last = next((count for count in AWS_LAYER_COUNTS if f"{AWS_LAYER}{count}" in labels), 3)
    aws = {"rack": f"{AWS_LAYER}{last}", "block": f"{AWS_LAYER}{last - 1}"}
    found = {
        level: _first(labels, (*settings.topology_labels.get(level, ()), *keys, aws.get(level, "")))
        for level, keys in LEVELS.items()
    }
    return {level: key for level, key in found.items() if key}


def rdma_network(labels: Mapping[str, str], settings: KubernetesSettings) -> str:
    """Return the name of the network that the node's RDMA traffic cannot leave, or "" if no limit is known."""
    if settings.rdma_network_label != "auto":
        return labels.get(settings.rdma_network_label, "")
    is_zonal = settings.rdma_resource == EFA or any(key.startswith(ZONAL_CLOUDS) for key in labels)
    return labels.get(ZONE, "") if is_zonal else ""


def _first(labels: Mapping[str, str], keys: Iterable[str]) -> str:
    return next((key for key in keys if labels.get(key)), "")
