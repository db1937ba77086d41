"""Test which finished pods stay while others start, and that each is still removed once."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web
from support.kubernetes.fake_api import Json, error_response, merged
from support.kubernetes.kubernetes_world import A, KubernetesWorld, add_backend, fake_world, in_cluster
from support.waiting import eventually_async

from ffd.errors import Unavailable
from ffd.plugins.runtime.kubernetes.lifecycle import cleanup_delay
from ffd.testing.conformance.runtime import Watched, Wish, attempt_of, opened

pytestmark = pytest.mark.process

SIZE = 3
NEXT = attempt_of("next")
NAMESPACE = "/api/v1/namespaces/ffd"


@pytest.fixture(autouse=True)
def endless_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cleanup_delay, "MANY_PODS_COUNT", SIZE)
    monkeypatch.setattr(cleanup_delay, "MAX_DELAY_S", 1e6)
    monkeypatch.setattr(cleanup_delay, "RETRY_WAIT_S", 1e6)
    monkeypatch.setattr(cleanup_delay, "CHECK_INTERVAL_S", 0.005)


def old_ranks(world: KubernetesWorld) -> list[int]:
    return [rank for rank in range(SIZE) if f"{NAMESPACE}/pods/{world.name(A, rank)}" in world.api.objects]


async def check_postponed(world: KubernetesWorld) -> None:
    await eventually_async(lambda: f"GET {NAMESPACE}/resourcequotas" in world.api.calls)
    await asyncio.sleep(0.05)
    assert old_ranks(world) == [1, 2]  # Rank 0 owns the gang's other objects.


async def check_removed_once(world: KubernetesWorld) -> None:
    await eventually_async(lambda: not old_ranks(world))
    for rank in range(SIZE):
        assert world.api.calls.count(f"PATCH {NAMESPACE}/pods/{world.name(A, rank)}") == 1


@asynccontextmanager
async def hand_over(world: KubernetesWorld) -> AsyncIterator[Watched]:
    """Let a gang succeed, and forget it while the next gang's pods are pending."""
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish(), SIZE))
        await watched.exits(A, SIZE)
        world.api.is_full = True
        await watched.launch(world.order(NEXT, Wish(waits=True), SIZE))
        world.api.calls.clear()
        await watched.runtime.forget([A, A])
        yield watched


def add_quota(world: KubernetesWorld, *names: str) -> None:
    quota = {"metadata": {"name": "team"}, "status": {"hard": dict.fromkeys(names, "100")}}
    world.api.change(f"{NAMESPACE}/resourcequotas/team", quota)


@in_cluster
async def test_finished_pods_stay_until_the_next_gang_runs(world: KubernetesWorld) -> None:
    add_quota(world, "pods", "requests.nvidia.com/gpu", "services", "configmaps")
    async with hand_over(world):
        for rank in range(SIZE):
            await check_postponed(world)
            path = f"{NAMESPACE}/pods/{world.name(NEXT, rank)}"
            world.api.change(path, merged(world.api.objects[path], {"spec": {"nodeName": "node-0000"}}))
        await check_removed_once(world)


@in_cluster
async def test_a_failed_gang_stays_for_its_retry_and_the_next_leader_removes_it(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish(exit_code=1), SIZE))
        await watched.exits(A, SIZE)
        world.api.calls.clear()
        await watched.runtime.forget([A])
        await check_postponed(world)
    async with opened(world) as watched:
        await watched.until(lambda reports: sum(hasattr(each, "exit_code") for each in reports) == SIZE - 1)
        await watched.runtime.forget([A])
        await check_removed_once(world)


@in_cluster
async def test_the_delay_is_limited(world: KubernetesWorld) -> None:
    cleanup_delay.MAX_DELAY_S = 0.05  # The fixture restores it.
    async with hand_over(world):
        await check_removed_once(world)


@in_cluster
async def test_a_quota_refusal_ends_the_delay(world: KubernetesWorld) -> None:
    async with hand_over(world) as watched:
        await check_postponed(world)
        world.api.quota = len(list(world.api.pods()))
        with pytest.raises(Unavailable, match="quota"):
            await watched.launch(world.order(attempt_of("small"), Wish()))
        await check_removed_once(world)


@pytest.mark.parametrize("name", ["count/pods", "secrets", "unreadable"])
def test_pods_do_not_wait_if_a_quota_may_count_them(tmp_path: Path, name: str) -> None:
    async def deny(request: web.Request) -> web.Response:
        return error_response(403, "Forbidden", 'User "ffd" cannot list resourcequotas')

    async def scenario() -> None:
        async with fake_world(tmp_path) as world:
            add_quota(world, name)
            if name == "unreadable":
                world.api.on_request("GET", "/resourcequotas", deny)
            async with hand_over(world):
                await check_removed_once(world)

    asyncio.run(scenario())


HOLDERS = {
    "no final phase": {"spec": {"containers": [{"name": "task", "image": "a"}, {"name": "mesh", "image": "b"}]}},
    "device claim": {"spec": {"resourceClaims": [{"name": "ffd-channel"}]}},
    "implicit device claim": {"status": {"extendedResourceClaimStatus": {"resourceClaimName": "gpus"}}},
    "exclusive volume": {"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "disk"}}]}},
    "ephemeral volume": {"spec": {"volumes": [{"ephemeral": {"volumeClaimTemplate": {}}}]}},
}


@pytest.mark.parametrize("change", HOLDERS.values(), ids=HOLDERS)
def test_a_pod_that_holds_something_does_not_wait(tmp_path: Path, change: Json) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path) as world:
            world.api.webhooks.append(lambda pod: pod.update(merged(pod, change)))
            async with hand_over(world):
                await check_removed_once(world)

    asyncio.run(scenario())


@pytest.mark.parametrize("backend", ["kueue", "volcano"])
def test_pods_do_not_wait_if_a_gang_backend_holds_their_quota(tmp_path: Path, backend: str) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path, gang_backend=backend) as world:
            add_backend(world)
            async with opened(world) as watched:
                await watched.launch(world.order(A, Wish(exit_code=1), SIZE))
                await watched.exits(A, SIZE)
                await watched.runtime.forget([A])
                await eventually_async(lambda: not old_ranks(world))

    asyncio.run(scenario())
