"""Occupy a node with a pod that ffd does not manage."""

from support.kubernetes.kubernetes_world import KubernetesWorld


async def take_second_node(world: KubernetesWorld) -> None:
    """Create a higher-priority pod that takes all GPUs on rank 1's node."""
    spec = {
        "nodeSelector": {"kubernetes.io/hostname": "node-0001"}, "priorityClassName": "system-node-critical",
        "containers": [{"name": "other", "image": "any", "resources": {"limits": {"nvidia.com/gpu": "8"}}}],
    }  # fmt: skip
    await world.nodes.call("POST", "/api/v1/namespaces/default/pods", {"metadata": {"name": "other"}, "spec": spec})
