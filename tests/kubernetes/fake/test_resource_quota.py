"""Test that gangs wait for a ResourceQuota in order and without holding any of it."""

import asyncio
import json
import random
from pathlib import Path

import anyio
import pytest
from support import effort
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.daemon_runs import PATIENCE_S, until_empty, until_succeeded
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import A, KubernetesWorld, add_backend, fake_world, in_cluster, real_world
from support.kubernetes.outages import REQUESTS, Outage, running_daemon, short_delays
from support.kubernetes.plane_fixtures import kubeconfig, plane
from support.waiting import eventually_async

from ffd.core.reports import LaunchFailed
from ffd.errors import Unavailable
from ffd.plugins.runtime.kubernetes.gangs.gang import BACKENDS
from ffd.testing.conformance.runtime import Wish, attempt_of, launched_waiting, opened

pytestmark = pytest.mark.process

__all__ = ["kubeconfig", "plane", "short_delays"]  # fixtures
BLOCKER, B = attempt_of("blocker"), attempt_of("b")
CREATE = "POST /api/v1/namespaces/ffd/pods"


def pod_names(world: KubernetesWorld) -> list[str]:
    return [pod["metadata"]["name"] for pod in world.api.pods()]


@in_cluster
async def test_waiting_gangs_hold_nothing_and_start_in_order(world: KubernetesWorld) -> None:
    world.api.quota = 3
    older, younger, single = world.order(A, Wish(), 3), world.order(B, Wish(), 2), attempt_of("single")
    async with opened(world) as watched:
        await launched_waiting(watched, world, BLOCKER)
        with pytest.raises(Unavailable, match="resource quota is exhausted"):
            await watched.launch(older)
        create_count = world.api.calls.count(CREATE)
        with pytest.raises(Unavailable, match="the gang needs 3 x 1 pods, and 1 of the 3 in quota few are in use"):
            await watched.launch(older)
        with pytest.raises(Unavailable, match="an older gang is waiting"):
            await watched.launch(younger)
        assert pod_names(world) == [world.name(BLOCKER)] and world.api.calls.count(CREATE) == create_count
        assert "older gang" in watched.runtime.obstacles(7)[B] and not watched.runtime.degraded()

        await watched.launch(world.order(single, Wish()))
        await watched.exits(single)
        await world.nodes.finish(world.name(BLOCKER))
        await watched.exits(BLOCKER)
        await watched.runtime.forget([BLOCKER, single])
        for gang in (older, younger):
            await watched.launch(gang)
            assert {report.exit_code for report in await watched.exits(gang.attempt, len(gang.places))} == {0}
            await watched.runtime.forget([gang.attempt])
        assert set(world.nodes.started.values()) == {1} and not watched.runtime.obstacles(7)


@in_cluster
async def test_cancelled_gang_leaves_the_line(world: KubernetesWorld) -> None:
    world.api.quota = 3
    async with opened(world) as watched:
        await launched_waiting(watched, world, BLOCKER)
        with pytest.raises(Unavailable):
            await watched.launch(world.order(A, Wish(), 3))
        await watched.runtime.stop(A, 3, 0, "cancelled")
        await watched.exits(A, 3)
        await watched.runtime.forget([A])
        await launched_waiting(watched, world, B, 2)


@pytest.mark.parametrize(("quota", "gang"), [(3, 3), (1, 1)])
def test_queue_timeout_limits_the_wait(quota: int, gang: int, tmp_path: Path) -> None:
    limited = {"timeout": {"queue": "500ms"}, "retry": 2}

    async def scenario() -> None:
        async with fake_world(tmp_path) as world, running_daemon(world) as (_, client):
            world.api.quota = quota
            await client.submit(json.dumps({"tasks": {"t": {"command": ["serve"]}}}).encode())
            await eventually_async(lambda: world.nodes.started)
            await client.submit(json.dumps({"tasks": {"t": {"command": ["true"], "gang": gang, **limited}}}).encode())
            with anyio.fail_after(PATIENCE_S):
                async for _ in client.watch("2", token="0.0"):
                    pass
            page = await client.get("2")
            assert page.cause and "not scheduled within 500ms: the namespace's resource quota" in page.cause.message
            await eventually_async(lambda: pod_names(world) == list(world.nodes.started) == ["ffd-1-t-0-1-0"])

    asyncio.run(scenario())


@pytest.mark.parametrize("backend", BACKENDS)
def test_gang_larger_than_the_quota_fails(backend: str, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path, gang_backend=backend) as world, opened(world) as watched:
            add_backend(world)
            world.api.quota = 2
            await watched.launch(world.order(A, Wish(), 3))
            await watched.until(lambda reports: len(reports) == 3)
            for report in watched.reports:
                assert isinstance(report, LaunchFailed) and report.kind == "error"
                assert report.message == "the gang requests 3 x 1 pods, but the namespace quota few allows only 2"
            assert not pod_names(world)

    asyncio.run(scenario())


@pytest.mark.safety
@effort.each_seed(range(3), fresh=15)
def test_all_gangs_that_fit_alone_run_once(seed: int, tmp_path: Path) -> None:
    """Giving pods back fails at first, and every other seed may not read the quota."""
    rng = random.Random(seed)
    tasks = {f"t{number}": {"command": ["true"], "gang": rng.randint(1, 4)} for number in range(6)}

    async def scenario() -> None:
        async with fake_world(tmp_path) as world, running_daemon(world) as (_, client):
            world.api.quota = 4
            pattern = REQUESTS[rng.choice(["delete pod", "remove finalizer"])]
            Outage(world, seed).start(pattern, "reset", rng.randint(0, 6))
            if seed % 2:
                Outage(world).start(r"GET \S+/resourcequotas", "403")
            await until_succeeded(client, str((await client.submit(json.dumps({"tasks": tasks}).encode())).workflow))
            await eventually_async(lambda: not pod_names(world))
            assert list(world.nodes.started.values()) == [1] * sum(task["gang"] for task in tasks.values())
            assert all(name.split("-")[-2] == "1" for name in world.nodes.started), "waiting must cost no attempt"

    asyncio.run(scenario())


@pytest.mark.full
@pytest.mark.server
def test_gangs_and_a_sweep_share_a_real_quota(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    """The sweep's concurrent pods conflict when the API server updates the quota's usage.

    After a pod is deleted, Kubernetes recomputes the usage from a cache that may lack the newest pods, and then admits
    more than the quota. The gang that is too large therefore comes first, and its first rejection already fails it.
    """
    gangs = {"command": ["true"], "foreach": [1, 2], "gang": 4, "resources": {"gpus": 4}}
    sweep = {"command": ["true"], "foreach": list(range(100))}
    large = {"command": ["true"], "resources": {"gpus": 8}}
    roles = {"foreach": [1, 2], "roles": {"large": large, "small": {**large, "replicas": 3, "resources": {"gpus": 1}}}}
    too_large = {"roles": {"large": large, "small": {**large, "replicas": 5, "resources": {"gpus": 4}}}}

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world, running_daemon(world) as (_, client):
            world.nodes.behave = lambda pod: Life()
            name = str((await client.submit(json.dumps({"tasks": {"t": too_large}}).encode())).workflow)
            with anyio.fail_after(PATIENCE_S):
                async for _ in client.watch(name, token="0.0"):
                    pass
            cause = (await client.get(name)).cause
            assert cause and "requests at least 5 x 4 requests.nvidia.com/gpu, but" in cause.message
            for task in (gangs, roles, sweep):
                document = json.dumps({"tasks": {"t": task}}).encode()
                await until_succeeded(client, str((await client.submit(document)).workflow))
            await until_empty(world)
            assert list(world.nodes.started.values()) == [1] * 116

    plane.kubectl("-n", "ffd", "create", "quota", "q", "--hard=requests.nvidia.com/gpu=16,pods=5000")
    try:
        plane.kubectl("-n", "ffd", "wait", "--for=jsonpath={.status.hard.pods}", "resourcequota/q")
        asyncio.run(scenario())
    finally:
        plane.kubectl("-n", "ffd", "delete", "quota", "q")
