"""Gang scheduling checks that run against both the fake Kueue and a real one.

The cluster must have four nodes with 8 GPUs each, and a queue named `default` with a quota of 16 GPUs in the `ffd`
namespace. A pod that ffd does not manage competes for the quota.
"""

import msgspec

from ffd.core.effects import Launch
from ffd.core.model import AttemptId
from ffd.core.reports import LaunchFailed
from ffd.core.spec import Resources
from ffd.testing.conformance.runtime import Wish, attempt_of, opened
from support.kubernetes.fake_kueue import GROUP, ROOT
from support.kubernetes.kubernetes_world import KubernetesWorld
from support.waiting import eventually_async

A = attempt_of("a")
PODS = "/api/v1/namespaces/ffd/pods"
WORKLOADS = f"{ROOT}/namespaces/ffd/workloads"


def gang(world: KubernetesWorld, attempt: AttemptId, wish: Wish) -> Launch:
    """Return a launch request for a two-node gang that needs the entire quota."""
    return msgspec.structs.replace(world.order(attempt, wish, 2), resources=Resources(gpu_count=8))


async def create_competing_pod(world: KubernetesWorld, gpus: int, priority: str = "") -> None:
    """Create a competing pod in the same queue, on a node that ffd does not use in these checks."""
    labels = {f"{GROUP}/queue-name": "default", **({f"{GROUP}/priority-class": priority} if priority else {})}
    field = {"key": "metadata.name", "operator": "In", "values": ["node-0003"]}
    affinity = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{"matchFields": [field]}]}}
    container = {"name": "other", "image": "any", "resources": {"limits": {"nvidia.com/gpu": str(gpus)}}}
    security = {"runAsNonRoot": True, "runAsUser": 1, "seccompProfile": {"type": "RuntimeDefault"}}
    container["securityContext"] = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    spec = {"containers": [container], "affinity": {"nodeAffinity": affinity}, "securityContext": security}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "other", "labels": labels}, "spec": spec}
    await world.nodes.call("POST", PODS, pod)


async def names(world: KubernetesWorld, path: str) -> list[str]:
    return [item["metadata"]["name"] for item in (await world.nodes.call("GET", path))["items"]]


async def competing_pod_started(world: KubernetesWorld) -> bool:
    return "other" in world.nodes.started


async def gang_waits_for_quota(world: KubernetesWorld) -> None:
    """Check that each pod starts on the node that ffd chose once the competing pod has finished."""
    await create_competing_pod(world, 8)
    await eventually_async(lambda: competing_pod_started(world))
    async with opened(world) as watched:
        await watched.launch(gang(world, A, Wish(waits=True)))
        expected = {A: "waiting for quota in the Kueue queue default: 8 more nvidia.com/gpu needed"}

        async def is_reported() -> bool:
            return bool(watched.runtime.obstacles(7) == expected)  # type: ignore[attr-defined]

        await eventually_async(is_reported)
        assert list(world.nodes.started) == ["other"]
        await world.nodes.finish("other")
        await watched.started(A, 2)
        assert not watched.runtime.obstacles(7)  # type: ignore[attr-defined]
        for rank in range(2):
            pod = await world.nodes.call("GET", f"{PODS}/{world.name(A, rank)}")
            assert pod["spec"]["nodeName"] == f"node-{rank:04d}"


async def pending_gang_can_be_cancelled(world: KubernetesWorld) -> None:
    """Check that no pod or Workload remains, even though Kueue adds finalizers to grouped pods."""
    await create_competing_pod(world, 8)
    await eventually_async(lambda: competing_pod_started(world))
    async with opened(world) as watched:
        await watched.launch(gang(world, A, Wish()))
        await watched.runtime.stop(A, 2, 0, "cancelled")
        assert [report.message for report in await watched.exits(A, 2)] == [
            "the replica was stopped before it started"
        ] * 2
        await watched.runtime.forget([A])
        await eventually_async(lambda: only_competing_pod_remains(world))
        assert list(world.nodes.started) == ["other"]


async def only_competing_pod_remains(world: KubernetesWorld) -> bool:
    return await names(world, PODS) == ["other"] and len(await names(world, WORKLOADS)) == 1


async def preemption_stops_entire_gang(world: KubernetesWorld) -> None:
    """Check that a higher-priority pod that needs half the quota preempts both replicas, and that a retry runs."""
    retry = attempt_of("a", 2)
    async with opened(world) as watched:
        await watched.launch(gang(world, A, Wish(waits=True)))
        await watched.started(A, 2)
        await create_competing_pod(world, 8, "high")
        exits = await watched.exits(A, 2)
        assert [report.kind for report in exits] == ["preempted"] * 2
        assert (
            exits[0].message
            == "Kueue preempted the task to free quota for another workload: prioritization in the ClusterQueue"
        )
        await watched.runtime.forget([A])
        await watched.launch(gang(world, retry, Wish()))
        await eventually_async(lambda: competing_pod_started(world))
        await world.nodes.finish("other")
        await watched.exits(retry, 2)
        assert world.starts(retry, 0) == world.starts(retry, 1) == 1


async def gang_larger_than_quota_fails(world: KubernetesWorld) -> None:
    """Check that the gang fails instead of holding its nodes forever."""
    async with opened(world) as watched:
        launch = world.order(A, Wish(), 3)
        await watched.launch(msgspec.structs.replace(launch, resources=Resources(gpu_count=8)))
        await watched.until(lambda reports: len(reports) == 3)
        for report in watched.reports:
            assert isinstance(report, LaunchFailed) and report.kind == "error"
            assert report.message.endswith("the task requests 24 nvidia.com/gpu, but the queue allows at most 16")
        await watched.runtime.forget([A])
        assert not world.nodes.started


CHECKS = (
    gang_larger_than_quota_fails,
    gang_waits_for_quota,
    pending_gang_can_be_cancelled,
    preemption_stops_entire_gang,
)
