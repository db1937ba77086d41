"""Create and inspect DRA devices and claims."""

from collections.abc import Callable
from typing import Any

import msgspec

from ffd.core.effects import Launch
from ffd.core.model import Node, Place
from ffd.core.reports import InventoryReported
from ffd.core.spec import Gang, Resources
from ffd.testing.conformance.runtime import Watched, Wish, attempt_of
from support.kubernetes import dra_objects as dra
from support.kubernetes.dra_objects import NVIDIA, ROOT, Json
from support.kubernetes.kubernetes_world import KubernetesWorld

NAMESPACED = f"{ROOT}/namespaces/ffd"
GPU_QUOTA = "gpu.nvidia.com.deviceclass.resource.k8s.io/devices"
CLIQUE = {"nvidia.com/gpu.clique": "a.1"}


async def install(world: KubernetesWorld) -> None:
    world.api.objects[ROOT] = {"metadata": {}}
    await dra.add_classes(world.nodes)


def order_on(world: KubernetesWorld, task: str, *nodes: str, gang: Gang | None = None, **request: Any) -> Launch:
    order = world.order(attempt_of(task), Wish(waits=True))
    return msgspec.structs.replace(order, places=tuple(map(Place, nodes)), resources=Resources(**request), gang=gang)


def pod_of(world: KubernetesWorld, task: str, rank: int = 0) -> Json:
    return world.api.objects[f"/api/v1/namespaces/ffd/pods/{world.name(attempt_of(task), rank)}"]


def requests_of(world: KubernetesWorld, task: str, rank: int = 0) -> list[tuple[str, int, str]]:
    """Return the class, count and selector of each request in the templates of a pod."""
    names = [
        claim["resourceClaimTemplateName"] for claim in pod_of(world, task, rank)["spec"].get("resourceClaims", ())
    ]
    templates = [world.api.objects[f"{NAMESPACED}/resourceclaimtemplates/{name}"] for name in names]
    found = [each["exactly"] for template in templates for each in template["spec"]["spec"]["devices"]["requests"]]
    return [(each["deviceClassName"], each["count"], each["selectors"][0]["cel"]["expression"]) for each in found]


async def add_claim(world: KubernetesWorld, name: str, node: str, *devices: str, owner: str = "", **more: Any) -> None:
    claim = dra.manifest("ResourceClaim", name)
    claim["metadata"]["labels"] = {"ffd/owner": owner} if owner else {}
    results = [{"driver": NVIDIA, "pool": node, "device": each, **more} for each in devices]
    claim["status"] = {"allocation": {"devices": {"results": results}}}
    await world.nodes.call("POST", f"{NAMESPACED}/resourceclaims", claim)


async def until_node(watched: Watched, name: str, condition: Callable[[Node], bool]) -> None:
    def holds(reports: list[Any]) -> bool:
        latest = [report for report in reports if isinstance(report, InventoryReported)][-1:]
        return any(node.name == name and condition(node) for report in latest for node in report.nodes)

    await watched.until(holds)
