"""Test that placement respects volume topology, and that pod events explain a pending pod."""

import asyncio
import json
from pathlib import Path
from typing import Any

import anyio
import msgspec
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.daemon_runs import config_of, until_succeeded
from support.kubernetes.fake_api import error_response
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import A, KubernetesWorld, fake_world, in_cluster, with_settings
from support.kubernetes.volumes import ZONE, zonal_volume
from support.waiting import eventually_async

from ffd.plugins.runtime.kubernetes.inventory.volume_topology import NodeSelector, selects
from ffd.testing.conformance.runtime import Wish, opened

pytestmark = pytest.mark.process


@pytest.mark.parametrize(
    ("terms", "expected"),
    [
        ([[("zone", "In", "a", "b")]], True),
        ([[("zone", "In", "b")]], False),
        ([[("zone", "In", "b")], [("size", "Gt", "3")]], True),
        ([[("zone", "In", "a"), ("size", "Lt", "4")]], False),
        ([[("rack", "NotIn", "r"), ("rack", "DoesNotExist"), ("zone", "Exists")]], True),
        ([[("zone", "Gt", "1")]], False),
        ([[("metadata.name", "In", "n1")]], True),
        ([[("metadata.name", "In", "n2")]], False),
        ([[]], False),
    ],
)
def test_node_selectors(terms: list[list[tuple[str, ...]]], expected: bool) -> None:
    encoded: list[dict[str, list[Any]]] = [{"matchFields": [], "matchExpressions": []} for _ in terms]
    for term, requirements in zip(encoded, terms, strict=True):
        for key, operator, *values in requirements:
            kind = "matchFields" if key == "metadata.name" else "matchExpressions"
            term[kind].append({"key": key, "operator": operator, "values": values})
    selector = msgspec.convert({"nodeSelectorTerms": encoded}, NodeSelector)
    assert selects(selector, "n1", {"zone": "a", "size": "4"}) == expected


@pytest.mark.full
def test_each_project_runs_in_the_zone_of_its_own_volume(tmp_path: Path) -> None:
    task = {
        "command": ["x"],
        "foreach": [1, 2],
        "resources": {"gpus": 8},
        "volumes": [{"claim": "data", "mount": "/d"}],
    }
    used: set[tuple[str, str]] = set()

    def behave(pod: dict[str, Any]) -> Life:
        used.add((pod["metadata"]["namespace"], pod["spec"]["nodeName"]))
        return Life()

    async def scenario() -> None:
        async with fake_world(tmp_path, namespace="ml-{tenant}") as world:
            world.nodes.behave = behave
            for number, zone in ((4, "a"), (5, "b")):
                await world.nodes.add(1, first=number, **{ZONE: zone})
                await world.nodes.call("POST", "/api/v1/persistentvolumes", zonal_volume(f"ml-{zone}", "data", zone))
            config = Path(config_of(world))
            config.write_text(config.read_text() + 'claims = ["data"]\n')
            daemon = RealDaemon(tmp_path / "d", "--config", str(config))
            await daemon.start()
            async with daemon.client() as client:
                for project in "ab":
                    accepted = await client.submit(json.dumps({"tasks": {"t": task}}).encode(), project=project)
                    await until_succeeded(client, str(accepted.workflow))
            await asyncio.to_thread(daemon.stop)

    anyio.run(scenario)
    assert used == {("ml-a", "node-0004"), ("ml-b", "node-0005")}


@in_cluster
async def test_the_inventory_follows_the_volumes(world: KubernetesWorld) -> None:
    with_settings(world, claims=("data", "old"))
    ignored = (
        zonal_volume("other", "data", "b"),
        zonal_volume("ffd", "db", "b"),
        zonal_volume("ffd", "old", "b", "Released"),
    )
    for volume in ignored:
        await world.nodes.call("POST", "/api/v1/persistentvolumes", volume)
    async with opened(world) as watched:
        assert (await watched.runtime.inventory())[0].unreachable_claims == ()
        await world.nodes.call("POST", "/api/v1/persistentvolumes", zonal_volume("ffd", "data", "b"))
        await watched.until(lambda reports: bool(reports))
        assert (await watched.runtime.inventory())[0].unreachable_claims == ("data",)
        await world.nodes.call("DELETE", "/api/v1/persistentvolumes/ffd-data-b")
        await watched.until(lambda reports: len(reports) > 1)
        assert (await watched.runtime.inventory())[0].unreachable_claims == ()


@in_cluster
async def test_warning_events_explain_a_pending_pod(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        launch = world.order(A, Wish())
        world.lives[A] = Life(fault="ContainerCreating")
        await watched.launch(launch)
        await eventually_async(lambda: watched.runtime.obstacles(A.workflow))
        (pod,) = world.api.pods()
        for name, uid, kind, reason in (
            ("a", "earlier-pod", "Warning", "FailedMount"),
            ("b", pod["metadata"]["uid"], "Normal", "Scheduled"),
            ("c", pod["metadata"]["uid"], "Warning", "FailedScheduling"),
            ("d", pod["metadata"]["uid"], "Warning", "FailedAttachVolume"),
        ):
            event = {"type": kind, "reason": reason, "message": "in use", "involvedObject": {"kind": "Pod", "uid": uid}}
            await world.nodes.call("POST", "/api/v1/namespaces/ffd/events", {"metadata": {"name": name}, **event})
        await eventually_async(lambda: "reports" in watched.runtime.obstacles(A.workflow)[A])
        assert watched.runtime.obstacles(A.workflow) == {A: "Kubernetes reports FailedAttachVolume: in use"}


@in_cluster
async def test_missing_rights_lose_only_the_detail(world: KubernetesWorld) -> None:
    denied = []

    async def deny(request: Any) -> Any:
        denied.append(request.path)
        return error_response(403, "Forbidden", 'User "ffd" cannot list resource')

    with_settings(world, claims=("data",))
    world.api.on_request("GET", "/events", deny)
    world.api.on_request("GET", "/persistentvolumes", deny)
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish(waits=True)))
        await watched.started(A)
        await eventually_async(lambda: len(denied) == 2)
        await world.nodes.finish(world.name(A))
        await watched.until(lambda reports: getattr(reports[-1], "exit_code", None) == 0)
