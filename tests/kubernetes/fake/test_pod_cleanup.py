"""Test that no retry, repeated call or takeover repeats a request that has succeeded."""

import asyncio
import contextlib
import random
from collections import Counter
from pathlib import Path

import pytest
from aiohttp import web
from msgspec.structs import replace
from support.kubernetes.fake_api import TOKEN, error_response
from support.kubernetes.kubernetes_world import A, KubernetesWorld, add_backend, fake_world, in_cluster
from support.kubernetes.outages import REQUESTS, Outage, short_delays
from support.waiting import eventually_async

from ffd.errors import Unavailable
from ffd.plugins.runtime.kubernetes.client.api import MAX_CONCURRENT_REQUESTS
from ffd.testing.conformance.runtime import Wish, attempt_of, opened

pytestmark = pytest.mark.process

__all__ = ["short_delays"]  # fixtures

SIZE = 12


def count_writes(world: KubernetesWorld, failing_share: float = 0) -> Counter[tuple[str, str]]:
    """Fail a share of the runtime's writes, and count the others by method and resource."""
    counts: Counter[tuple[str, str]] = Counter()
    handle = world.api.handle
    chance = random.Random(1)

    async def answer(request: web.Request) -> web.StreamResponse:
        if request.method != "GET" and request.headers["Authorization"] == f"Bearer {TOKEN}":
            if chance.random() < failing_share:
                return error_response(500, "InternalError", "etcdserver: leader changed")
            counts[request.method, request.path.split("/namespaces/")[1].split("/")[1]] += 1
        return await handle(request)

    world.api.handle = answer
    return counts


@pytest.mark.parametrize(("backend", "group"), [("ffd", ""), ("kueue", "workloads"), ("volcano", "podgroups")])
def test_cleanup_does_each_step_once_although_requests_fail(tmp_path: Path, backend: str, group: str) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path, gang_backend=backend) as world:
            add_backend(world)
            async with opened(world) as watched:
                await watched.launch(world.order(A, Wish(), SIZE))
                await watched.exits(A, SIZE)
                writes = count_writes(world, failing_share=0.3)
                await asyncio.gather(watched.runtime.forget([A] * SIZE), watched.runtime.forget([A]))
                await eventually_async(lambda: not list(world.api.pods()))
        assert writes.pop(("DELETE", group), 0) == bool(group)
        assert writes == {("DELETE", "pods"): SIZE, ("PATCH", "pods"): SIZE}

    asyncio.run(scenario())


@in_cluster
async def test_the_next_leader_continues_a_cleanup(world: KubernetesWorld) -> None:
    writes = count_writes(world)
    outage = Outage(world)
    outage.start(REQUESTS["remove finalizer"], "500")
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish(), SIZE))
        await watched.exits(A, SIZE)
        await watched.runtime.forget([A])
    async with opened(world) as watched:
        await watched.exits(A, SIZE)
        outage.remaining = 0
        await watched.runtime.forget([A])
    assert not list(world.api.pods())
    assert writes["DELETE", "pods"] == SIZE


@in_cluster
async def test_a_task_starts_while_every_cleanup_request_hangs(world: KubernetesWorld) -> None:
    size = MAX_CONCURRENT_REQUESTS + 1
    outage = Outage(world)
    outage.start(REQUESTS["delete pod"], "silence")
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish(), size))
        await watched.exits(A, size)
        cleanup = asyncio.create_task(watched.runtime.forget([A]))
        await eventually_async(lambda: outage.hit_count == MAX_CONCURRENT_REQUESTS)
        await watched.launch(world.order(attempt_of("small"), Wish()))
        await watched.exits(attempt_of("small"))
        assert outage.hit_count == MAX_CONCURRENT_REQUESTS  # No request had to time out first.
        cleanup.cancel()


@in_cluster
async def test_a_repeated_launch_creates_each_object_once(world: KubernetesWorld) -> None:
    writes = count_writes(world, failing_share=0.3)
    launch = replace(world.order(A, Wish(), SIZE), secret_values={"KEY": "value"})
    async with opened(world) as watched:
        while True:
            with contextlib.suppress(Unavailable):
                await watched.launch(launch)
                break
        await eventually_async(lambda: len(world.nodes.started) == SIZE)
    assert writes["POST", "pods"] == writes["POST", "secrets"] == writes["PATCH", "pods"] == SIZE


@pytest.mark.parametrize("is_refused", [False, True])
def test_patches_clear_managed_fields_unless_a_policy_refuses(tmp_path: Path, is_refused: bool) -> None:
    clears: list[bool] = []

    async def scenario() -> None:
        async with fake_world(tmp_path) as world:
            handle = world.api.handle

            async def answer(request: web.Request) -> web.StreamResponse:
                if request.method == "PATCH" and request.headers["Authorization"] == f"Bearer {TOKEN}":
                    clears.append((await request.json())["metadata"].get("managedFields") == [{}])
                    if is_refused and clears[-1]:
                        return error_response(403, "Forbidden", 'admission webhook "owners" denied the request')
                return await handle(request)

            world.api.handle = answer
            async with opened(world) as watched:
                for attempt in (A, attempt_of("second")):
                    clears.clear()
                    await watched.launch(world.order(attempt, Wish(), 2))
                    await watched.exits(attempt, 2)
                    await watched.runtime.forget([attempt])
            assert len(world.nodes.started) == 4
            assert not list(world.api.pods())

    asyncio.run(scenario())
    assert clears == [not is_refused] * 4  # A refused form is not tried again.
