"""Test that the Kubernetes runtime reports why each rank of a failing gang ended, and that an outage ends none."""

import asyncio
import contextlib
import json
from pathlib import Path
from typing import Any

import anyio
import msgspec
import pytest
from aiohttp import web
from support.e2e.harness import RealDaemon
from support.kubernetes.daemon_runs import config_of, until_succeeded
from support.kubernetes.fake_api import error_response, merged
from support.kubernetes.fake_nodes import MERGE, STRATEGIC, Life, _ready
from support.kubernetes.fake_sidecars import sending_logs
from support.kubernetes.kubernetes_world import A, KubernetesWorld, fake_world, in_cluster, with_settings
from support.kubernetes.pod_failures import CRASHES, STUBBORN, end_of, script

from ffd.core.reports import InventoryReported, LaunchFailed
from ffd.plugins.runtime.kubernetes.client.objects import Pod
from ffd.plugins.runtime.kubernetes.lifecycle import late_starts
from ffd.plugins.runtime.kubernetes.pod_status import classify_pod
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.testing.conformance.runtime import Watched, Wish, launched_waiting, opened

pytestmark = pytest.mark.process

PODS = "/api/v1/namespaces/ffd/pods"
LOST_MS = 50


async def set_ready(world: KubernetesWorld, status: str, *numbers: int) -> None:
    """Change the status of nodes, which keep running their pods."""
    for number in numbers:
        change = {"status": {"conditions": [_ready(status)]}}
        await world.nodes.call("PATCH", f"/api/v1/nodes/node-{number:04d}/status", change, STRATEGIC)


async def checks_pass(world: KubernetesWorld, count: int) -> None:
    """Wait until the runtime has considered `count` more times whether a node is lost."""
    for _ in range(count):
        checked = asyncio.Event()

        async def note(request: web.Request, checked: asyncio.Event = checked) -> None:
            checked.set()

        world.api.on_request("GET", "/version", note)
        with anyio.fail_after(60):
            await checked.wait()


# ------------------------------------------------------------------------------------------------ interrupted programs

SHUTDOWN = {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet"}]}
DRAINED = {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"}]}
DELETED_LATER = {"deletionTimestamp": "2026-01-01T01:00:00Z", "deletionGracePeriodSeconds": 0}


@pytest.mark.parametrize("is_asked", [False, True])
@pytest.mark.parametrize(
    ("status", "metadata", "kind"),
    [
        (SHUTDOWN, {}, "evicted"),
        (SHUTDOWN, DELETED_LATER, "evicted"),
        ({"reason": "Evicted"}, DELETED_LATER, "evicted"),
        ({"reason": "Terminated"}, {}, "node-lost"),
        ({"reason": "DeadlineExceeded"}, {}, "timeout"),
        (DRAINED, DELETED_LATER | {"deletionGracePeriodSeconds": 30}, "evicted"),
        (DRAINED, DELETED_LATER, ""),
        ({}, {}, ""),
    ],
)
def test_exit_code_0_is_a_success_only_without_an_interruption(
    status: dict[str, Any], metadata: dict[str, Any], kind: str, is_asked: bool
) -> None:
    containers = [{"name": "task", "state": {"terminated": {"exitCode": 0, "finishedAt": "2026-01-01T00:00:00Z"}}}]
    pod = {"metadata": metadata, "status": {"phase": "Succeeded", "containerStatuses": containers, **status}}
    assert classify_pod(msgspec.convert(pod, Pod), is_asked).kind == kind


@pytest.mark.parametrize(("status", "kind"), [(SHUTDOWN, "evicted"), (DRAINED, "evicted"), ({}, "oom")])
def test_running_out_of_memory_does_not_hide_an_interruption(status: dict[str, Any], kind: str) -> None:
    containers = [{"name": "task", "state": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}}]
    pod = {"metadata": {}, "status": {"phase": "Failed", "containerStatuses": containers, **status}}
    assert classify_pod(msgspec.convert(pod, Pod), False).kind == kind


# ------------------------------------------------------------------------------------------------- who stopped a rank


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("event", "kind"), [("nothing", ""), ("deleted", "evicted"), ("lost", "node-lost")])
def test_a_stop_neither_hides_nor_imitates_an_interruption(
    event: str, kind: str, restarts: bool, tmp_path: Path
) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path, lost_ms=600_000) as world, contextlib.AsyncExitStack() as stack:
            script(world, CRASHES, STUBBORN)
            watched = await stack.enter_async_context(opened(world))
            await launched_waiting(watched, world, A, 2)
            if event == "deleted":
                world.api.delete(f"{PODS}/{world.name(A, 1)}", 600)
            await world.nodes.finish(world.name(A, 0))
            assert (await end_of(watched, 0)).kind == ""
            await watched.runtime.stop(A, 2, 600_000, "error")
            if restarts:
                await stack.aclose()
            await (world.nodes.lose("node-0001") if event == "lost" else world.nodes.finish(world.name(A, 1)))
            if restarts:
                watched = await stack.enter_async_context(opened(world))
            assert (await end_of(watched, 1)).kind == kind

    asyncio.run(scenario())


@in_cluster
async def test_a_node_that_was_deleted_while_no_daemon_ran_is_lost(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await launched_waiting(watched, world, A, 2)
    world.api.delete("/api/v1/nodes/node-0001")
    async with opened(world) as watched:
        assert (await end_of(watched, 1)).kind == "node-lost"


# --------------------------------------------------------------------------------------------------------- late ranks


@pytest.mark.parametrize(("fault", "kind"), [("ContainerCreating", "launch"), ("ErrImagePull", "image-pull")])
def test_a_rank_that_never_started_fails_its_launch(
    fault: str, kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(late_starts, "SKEW_S", 0)

    async def scenario() -> None:
        async with fake_world(tmp_path) as world:
            script(world, CRASHES, Life(fault=fault))
            async with opened(world) as watched:
                await watched.launch(world.order(A, Wish(), 2))
                await watched.started(A)
                await world.api.until(lambda: fault in json.dumps(list(world.api.pods())))
                await world.nodes.finish(world.name(A, 0))
                late = await end_of(watched, 1)
            assert late.kind == kind
            assert late.message.startswith("the pod had not started when rank 0 failed with exit code 1: the ")
            async with opened(world) as watched:
                again = await end_of(watched, 1)
            assert (again.kind, again.message) == (late.kind, late.message)

    asyncio.run(scenario())


@pytest.mark.parametrize(("started_at", "kind"), [("00:00:05", ""), ("00:05:00", "launch")])
def test_a_crash_is_charged_to_the_program_unless_another_rank_started_late(
    started_at: str, kind: str, tmp_path: Path
) -> None:
    def finish(world: KubernetesWorld, rank: int, start: str) -> None:
        path, at = f"{PODS}/{world.name(A, rank)}", f"2100-01-01T{start}Z"
        state = {"terminated": {"exitCode": 1, "startedAt": at, "finishedAt": at}}
        status = {"phase": "Failed", "containerStatuses": [{"name": "task", "state": state}]}
        world.api.change(path, merged(world.api.objects[path], {"status": status}))

    async def scenario() -> None:
        async with fake_world(tmp_path) as world, opened(world) as watched:
            world.api.is_full = True  # Keeps the fake nodes away from the pods.
            await watched.launch(world.order(A, Wish(), 2))
            finish(world, 0, "00:00:00")
            finish(world, 1, started_at)
            assert [(await end_of(watched, rank)).kind for rank in range(2)] == ["", kind]

    asyncio.run(scenario())


@in_cluster
async def test_an_early_crash_is_reported_once_the_other_ranks_have_started(world: KubernetesWorld) -> None:
    script(world, CRASHES, Life(fault="ContainerCreating"))
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish(), 2))
        await watched.started(A)
        await world.api.until(lambda: "ContainerCreating" in json.dumps(list(world.api.pods())))
        await world.nodes.finish(world.name(A, 0))
        path = f"{PODS}/{world.name(A, 1)}"
        running = {"phase": "Running", "containerStatuses": [{"name": "task", "state": {"running": {}}}]}
        world.api.change(path, world.api.objects[path] | {"status": running})
        await end_of(watched, 0)
        assert not world.api.objects[path]["metadata"].get("deletionTimestamp")


# ------------------------------------------------------------------------------------------------------------ outages


@pytest.mark.full
@pytest.mark.parametrize("unready", [(0, 1, 2, 3), (0, 1, 2)])
def test_tasks_outlast_an_outage_and_a_node_that_stays_away_is_lost(unready: tuple[int, ...], tmp_path: Path) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path, lost_ms=500) as world:
            async with opened(world) as watched:
                await launched_waiting(watched, world, A, 4)
            await set_ready(world, "Unknown", *unready)
            async with opened(world) as watched:
                await watched.runtime.list()
                await checks_pass(world, len(unready) + 1)
                assert len(await watched.runtime.list()) == 4
                assert f"{len(unready)} of 4 nodes are not ready" in watched.runtime.degraded()
                assert watched.runtime.is_unobserved(A)
                await set_ready(world, "True", *unready[1:])
                assert (await end_of(watched, 0)).kind == "node-lost"
                assert [found.rank for found in await watched.runtime.list()] == [1, 2, 3]
                assert not watched.runtime.degraded() and not watched.runtime.is_unobserved(A)

    asyncio.run(scenario())


@in_cluster
async def test_a_task_on_the_first_unreachable_node_of_an_outage_is_not_idle(world: KubernetesWorld) -> None:
    with_settings(world, lost_ms=600_000)
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        await set_ready(world, "Unknown", 0)
        await watched.until(lambda reports: any(isinstance(report, InventoryReported) for report in reports))
        assert watched.runtime.is_unobserved(A) and not watched.runtime.degraded()


@in_cluster
async def test_no_node_is_lost_while_the_api_server_is_down(world: KubernetesWorld) -> None:
    async def fail(request: web.Request) -> web.Response:
        return error_response(503, "ServiceUnavailable", "restarting")

    with_settings(world, lost_ms=LOST_MS)
    async with opened(world) as watched:
        await launched_waiting(watched, world, A, 2)
        for _ in range(3):
            world.api.on_request("GET", "/version", fail)
        await world.nodes.lose("node-0001")
        await checks_pass(world, 1)
        assert len(await watched.runtime.list()) == 2
        assert (await end_of(watched, 1)).kind == "node-lost"


@in_cluster
async def test_most_nodes_are_lost_after_outage_ms(world: KubernetesWorld) -> None:
    with_settings(world, lost_ms=LOST_MS, outage_ms=2 * LOST_MS)
    async with opened(world) as watched:
        await launched_waiting(watched, world, A, 3)
        await set_ready(world, "Unknown", 0, 1, 2)
        assert [(await end_of(watched, rank)).kind for rank in range(3)] == ["node-lost"] * 3


@in_cluster
async def test_no_launch_times_out_during_an_outage(world: KubernetesWorld) -> None:
    with_settings(world, lost_ms=200, patience_ms=20, pending_ms=20)
    script(world, Life(fault="ErrImagePull"))
    await set_ready(world, "Unknown", 0, 1, 2, 3)
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish()))
        await checks_pass(world, 5)
        assert not any("deletionTimestamp" in pod["metadata"] for pod in world.api.pods())
        await set_ready(world, "True", 0, 1, 2, 3)
        assert isinstance(await end_of(watched, 0), LaunchFailed)


@in_cluster
async def test_a_task_can_be_stopped_during_an_outage(world: KubernetesWorld) -> None:
    with_settings(world, lost_ms=LOST_MS)
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        for number in (3, 2, 1, 0):
            await world.nodes.lose(f"node-{number:04d}")
        await watched.runtime.stop(A, 1, 1_000, "cancelled")
        assert (await end_of(watched, 0)).kind == "node-lost"


# ------------------------------------------------------------------------------------------------------ closed nodes


@pytest.mark.parametrize("is_before_launch", [False, True])
@pytest.mark.parametrize(("change", "kind"), [("deleted", "node-lost"), ("tainted", "evicted")])
def test_a_pod_does_not_wait_for_a_node_that_is_gone(
    change: str, kind: str, is_before_launch: bool, tmp_path: Path
) -> None:
    async def close_node(world: KubernetesWorld, watched: Watched) -> None:
        taints = {"spec": {"taints": [{"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"}]}}
        request = ("DELETE", None) if change == "deleted" else ("PATCH", taints)
        await world.nodes.call(request[0], "/api/v1/nodes/node-0001", request[1], MERGE)
        await watched.until(lambda reports: any(isinstance(report, InventoryReported) for report in reports))

    async def scenario() -> None:
        async with fake_world(tmp_path) as world, opened(world) as watched:
            await watched.runtime.inventory()
            world.api.is_full = True  # No pod is scheduled.
            if is_before_launch:
                await close_node(world, watched)
            await watched.launch(world.order(A, Wish(waits=True), 2))
            if not is_before_launch:
                await close_node(world, watched)
            ended = await end_of(watched, 1)
            assert ended.kind == kind and "node node-0001" in ended.message
            assert [found.rank for found in await watched.runtime.list()] == [0]

    asyncio.run(scenario())


@pytest.mark.parametrize("name", ["", "Ready=False", "GpuReady=no", "two words"])
def test_an_invalid_node_condition_is_rejected(name: str) -> None:
    with pytest.raises(ValueError, match="unhealthy_conditions: expected"):
        KubernetesSettings(unhealthy_conditions=(name,))


@pytest.mark.full
def test_a_gang_avoids_unhealthy_nodes_and_is_retried_if_a_survivor_exits_first(tmp_path: Path) -> None:
    async def set_condition(world: KubernetesWorld, number: int, name: str, status: str) -> None:
        change = {"status": {"conditions": [_ready("True"), {"type": name, "status": status, "reason": "Xid79"}]}}
        await world.nodes.call("PATCH", f"/api/v1/nodes/node-{number:04d}/status", change, MERGE)

    async def scenario() -> None:
        async with fake_world(tmp_path) as world:
            await world.nodes.add(1, first=4)
            for number, name, status in [(0, "GpuLost", "True"), (1, "GpuReady", "False"), (2, "GpuLost", "False")]:
                await set_condition(world, number, name, status)
            nodes: dict[str, str] = {}

            def behave(pod: dict[str, Any]) -> Life:
                nodes[pod["metadata"]["name"][-3:]] = pod["spec"]["nodeName"]
                return {"1-0": CRASHES, "1-1": STUBBORN}.get(pod["metadata"]["name"][-3:], Life())

            world.nodes.behave = behave
            config = Path(config_of(world))
            config.write_text(config.read_text() + 'lost_ms = 50\nunhealthy_conditions = ["GpuLost", "GpuReady=False"]')
            daemon = RealDaemon(tmp_path / "d", "--config", str(config))
            await daemon.start()
            checkpoint = {"path": "s3://models/out", "grace": "10m"}
            task = {"command": ["train"], "gang": 2, "resources": {"gpus": 8}, "checkpoint": checkpoint}
            try:
                async with daemon.client() as client:
                    name = str((await client.submit(json.dumps({"tasks": {"t": task}}).encode())).workflow)
                await world.api.until(lambda: len(world.nodes.started) == 2)
                await world.nodes.finish(f"ffd-{name}-t-0-1-0")
                await world.api.until(lambda: any("deletionTimestamp" in pod["metadata"] for pod in world.api.pods()))
                await asyncio.to_thread(daemon.kill)
                await world.nodes.lose(nodes["1-1"])
                await daemon.start()
                async with daemon.client() as client:
                    await until_succeeded(client, name)
            finally:
                await asyncio.to_thread(daemon.stop)
            assert {*nodes.values()} == {"node-0002", "node-0003", "node-0004"}

    anyio.run(scenario)


@pytest.mark.full
def test_an_outage_makes_no_task_time_out_as_idle(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path) as world:
            world.nodes.behave = lambda pod: Life(fault="ContainerCreating")
            config = Path(config_of(world))
            config.write_text(config.read_text() + "lost_ms = 1000")
            daemon = RealDaemon(tmp_path / "d", "--config", str(config))
            await daemon.start()
            source = json.dumps({"tasks": {"t": {"command": ["train"], "timeout": {"idle": "200ms"}}}}).encode()
            try:
                async with daemon.client() as client, sending_logs(world, [daemon]):
                    name = str((await client.submit(source)).workflow)
                    await world.api.until(lambda: "ContainerCreating" in json.dumps(list(world.api.pods())))
                    await set_ready(world, "Unknown", 0, 1, 2, 3)
                    await checks_pass(world, 1)
                    (pod,) = world.api.pods()
                    status = {"phase": "Running", "containerStatuses": [{"name": "task", "state": {"running": {}}}]}
                    world.api.change(f"{PODS}/{pod['metadata']['name']}", pod | {"status": status})
                    await checks_pass(world, 9)  # Two seconds.
                    assert (await client.items(name, "t"))[0].state == "running"
                    await set_ready(world, "True", 0, 1, 2, 3)
                    async for _ in client.events(name, token="0.0"):
                        pass
                    assert (await client.items(name, "t"))[0].cause.kind == "timeout"
            finally:
                await asyncio.to_thread(daemon.stop)

    anyio.run(scenario)
