"""Test the placeholder pods that request nodes. `test_real_shared_cluster` runs them against a real scheduler."""

from typing import Any

import anyio
import pytest
from support.kubernetes.fake_api import error_response, merged
from support.kubernetes.kubernetes_world import A, KubernetesWorld, in_cluster, with_settings
from support.kubernetes.node_pool import POOL
from support.kubernetes.pod_settings import request_of, settings_of
from support.waiting import eventually_async

from ffd.core.effects import Waiting
from ffd.core.reports import NodePoolsReported
from ffd.core.spec import Gang, Resources
from ffd.errors import Refusal
from ffd.plugins.interfaces import optional
from ffd.plugins.ports import StoreIdentity
from ffd.plugins.runtime.kubernetes.capacity import autoscaling
from ffd.testing.conformance.runtime import Wish, opened

pytestmark = pytest.mark.process


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(autoscaling, "INTERVAL_S", 0.01)
    monkeypatch.setattr(autoscaling, "SETTLE_S", 0.05)


def wanting(count: int, *closed_nodes: str) -> tuple[Waiting, ...]:
    return (Waiting(Resources(gpu_count=8), Gang(), count, 0, "h100", closed_nodes),)


def placeholders(world: KubernetesWorld) -> dict[str, dict[str, Any]]:
    return {path: pod for path, pod in world.api.objects.items() if "/ffd-autoscaling/pods/" in path}


async def until_on_nodes(world: KubernetesWorld, *nodes: str) -> None:
    """Wait until the placeholders are on these nodes, where "" stands for an unscheduled placeholder."""
    await eventually_async(
        lambda: sorted(pod["spec"].get("nodeName", "") for pod in placeholders(world).values()) == [*nodes]
    )


def bind(world: KubernetesWorld, node: str) -> None:
    path, pod = [entry for entry in placeholders(world).items() if "nodeName" not in entry[1]["spec"]][-1]
    world.api.change(path, merged(pod, {"spec": {"nodeName": node}}))


def test_a_placeholder_requests_what_the_replicas_of_one_node_need() -> None:
    settings = settings_of(f'templates.efa.resources = {{"vpc.amazonaws.com/efa" = 4}}\n{POOL}')
    request = request_of(settings, template="efa", resources=Resources(2, cpu_millis=1_500, tolerate=("spot",)))
    spec = autoscaling.placeholder_pod(settings, Waiting(request, Gang(3), 1, 0, "h100"))["spec"]
    devices = {"nvidia.com/gpu": "6", "vpc.amazonaws.com/efa": "12", "memory": str(3 * 128 << 20)}  # for the sidecars
    assert spec["containers"][0]["resources"] == {"requests": {"cpu": "4.500", **devices}, "limits": devices}
    assert spec["nodeSelector"] == {"pool": "h100"} and "affinity" not in spec
    assert [toleration["key"] for toleration in spec["tolerations"]] == ["nvidia.com/gpu", "spot"]


@in_cluster
async def test_placeholders_follow_the_demand(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        assert optional.demand_of(watched.runtime) is None
    with_settings(world, pools=settings_of(POOL).pools)
    async with opened(world) as watched:
        await watched.runtime.demand(wanting(3))
        await watched.until(lambda reports: any(isinstance(report, NodePoolsReported) for report in reports))
        await until_on_nodes(world, "", "", "")
        bind(world, "node-0000")
        bind(world, "node-0001")
        await watched.runtime.demand(wanting(2))
        await until_on_nodes(world, "node-0000", "node-0001")
        await watched.runtime.demand(wanting(2, "node-0001"))
        await until_on_nodes(world, "", "node-0000", "node-0001")
    uids = {pod["metadata"]["uid"] for pod in placeholders(world).values()}
    async with opened(world) as watched:  # A new leader adopts the placeholders, however late its first demand is.
        await watched.until(lambda reports: any(isinstance(report, NodePoolsReported) for report in reports))
        with anyio.move_on_after(4 * autoscaling.SETTLE_S):
            await until_on_nodes(world)
        await watched.runtime.demand(wanting(3, "node-0001"))
        assert not any(node.others.gpu_count for node in await watched.runtime.inventory())
        await until_on_nodes(world, "", "", "node-0000", "node-0001")
        assert uids < {pod["metadata"]["uid"] for pod in placeholders(world).values()}
        world.api.is_full = True
        await watched.launch(world.order(A, Wish()))  # Its pod waits for node-0000, so that placeholder must go.
        await until_on_nodes(world, "", "", "", "node-0001")
        await watched.runtime.demand(())
        await until_on_nodes(world)


@in_cluster
async def test_a_surplus_placeholder_stays_if_it_has_just_got_a_node(world: KubernetesWorld) -> None:
    async def bind_first(request: Any) -> None:
        world.api.change(request.path, merged(world.api.objects[request.path], {"spec": {"nodeName": "node-0000"}}))

    with_settings(world, pools=settings_of(POOL).pools)
    async with opened(world) as watched:
        await watched.runtime.demand(wanting(2))
        await until_on_nodes(world, "", "")
        world.api.on_request("DELETE", "/ffd-autoscaling/", bind_first)
        await watched.runtime.demand(wanting(1))
        await until_on_nodes(world, "node-0000")


@in_cluster
async def test_daemons_with_the_same_name_keep_each_others_placeholders(world: KubernetesWorld) -> None:
    def stores() -> list[str]:
        return sorted(pod["metadata"]["labels"]["ffd/store"] for pod in placeholders(world).values())

    with_settings(world, pools=settings_of(POOL).pools)
    for store, count, expected in [("a", 2, "aa"), ("b", 1, "aab"), ("a", 0, "b")]:
        runtime = await world.open()
        runtime.set_store(StoreIdentity(store, 1))
        try:
            await runtime.demand(wanting(count) if count else ())
            await eventually_async(lambda expected=expected: stores() == list(expected))
        finally:
            await runtime.close()


@in_cluster
async def test_a_refused_placeholder_is_reported_and_retried(world: KubernetesWorld) -> None:
    async def refuse(request: Any) -> Any:
        return error_response(403, "Forbidden", "no PriorityClass with name ffd-placeholder was found")

    with_settings(world, pools=settings_of(POOL).pools)
    for _ in range(2):
        world.api.on_request("POST", "/ffd-autoscaling/", refuse)
    async with opened(world) as watched:
        await watched.runtime.demand(wanting(1))
        await eventually_async(
            lambda: "cannot request nodes from the autoscaler: no Prio" in watched.runtime.degraded()
        )
        await until_on_nodes(world, "")
        await eventually_async(lambda: not watched.runtime.degraded())


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('{pool = "h100"}', "{}", "node_selector: expected the labels"),
        ("max_nodes_count = 4", "", "max_nodes_count: expected 1 or more"),
        ("cpu = 90, ", "", "allocatable: expected at least cpu and memory"),
        ("1000Gi", "1000 GB", "allocatable: expected an amount"),
    ],
)
def test_invalid_pools_are_rejected(old: str, new: str, message: str) -> None:
    with pytest.raises(Refusal, match=rf"kubernetes\.pools\.h100\.{message}"):
        settings_of(POOL.replace(old, new))
