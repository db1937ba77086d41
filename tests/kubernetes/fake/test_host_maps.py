"""Test that the programs of a large gang get the same hosts from a ConfigMap as from their own pods."""

import asyncio
import json
from pathlib import Path

import pytest
from aiohttp import web
from msgspec.structs import replace
from support.kubernetes.fake_api import TOKEN, Json, error_response
from support.kubernetes.gang_role_checks import CREDENTIALS, gang_of, launch
from support.kubernetes.host_names import start_gangs
from support.kubernetes.kubernetes_world import A, KubernetesWorld, add_backend, fake_world, in_cluster
from support.kubernetes.outages import Outage

from ffd.core.effects import Launch
from ffd.core.reports import LaunchFailed, ReplicaExited
from ffd.core.spec import Resources
from ffd.errors import Unavailable
from ffd.plugins.runtime.kubernetes.lifecycle.host_maps import MAX_INLINE_COUNT
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.testing.conformance.runtime import Wish, opened

pytestmark = [pytest.mark.process, pytest.mark.slow]

SIZE = MAX_INLINE_COUNT + 1
ROOT = "/api/v1/namespaces/ffd"
CREATE_MAP = r"POST \S+/configmaps .*-hosts-"


def with_roles() -> Launch:
    return gang_of(
        ("reward", [0] * 2, {"ports": ("http", "admin")}),
        ("trainer", [1] * 3, {"resources": Resources(gpu_count=2)}),
        ("roll_out", [2] * (SIZE - 5), {"ports": ("http",)}),
    )


def host_maps(world: KubernetesWorld) -> dict[str, Json]:
    """Return the data of the ConfigMaps that Kubernetes would keep because their owner exists, by name."""
    uids = {pod["metadata"]["uid"] for pod in world.api.pods()}
    maps = [item for path, item in world.api.objects.items() if "-hosts-" in path]
    kept = [item for item in maps if item["metadata"]["ownerReferences"][0]["uid"] in uids]
    return {item["metadata"]["name"]: item["data"] for item in kept}


def seen_by_program(pod: Json, maps: dict[str, Json]) -> tuple[Json, Json]:
    """Return a pod's variables and the files of its `gang` volume, as a kubelet would provide them."""
    env = {}
    for variable in pod["spec"]["containers"][0]["env"]:
        reference = variable.get("valueFrom", {}).get("configMapKeyRef")
        env[variable["name"]] = maps[reference["name"]][reference["key"]] if reference else variable["value"]
    (volume,) = [each for each in pod["spec"]["volumes"] if each["name"] == "gang"]
    if "downwardAPI" in volume:
        return env, {"hosts": pod["metadata"]["annotations"]["ffd/hostfile"]}
    source = volume["configMap"]
    return env, {item["path"]: maps[source["name"]][item["key"]] for item in source["items"]}


async def start_and_compare(world: KubernetesWorld, launch: Launch, maps_count: int) -> None:
    """Start a gang with a new runtime, and compare each pod with one that has its own lists."""
    async with opened(world) as watched:
        await start_gangs(watched, launch)
    assert not [report for report in watched.reports if isinstance(report, LaunchFailed | ReplicaExited)]
    maps = host_maps(world)
    assert len(maps) == maps_count
    for rank in range(len(launch.places)):
        pod = world.api.objects[f"{ROOT}/pods/{world.name(launch.attempt, rank)}"]
        inline = pod_of(world.settings_table, launch.for_rank(rank), rank, CREDENTIALS)
        assert seen_by_program(pod, maps) == seen_by_program(inline, {})
        if maps:  # Only MASTER_ADDR and PET_MASTER_ADDR still name a host.
            assert json.dumps(pod).count(f".{world.settings_table.name}") <= 2


async def interrupt(world: KubernetesWorld, gang: Launch, created_count: int) -> None:
    """Let a leader create only its first pods and ConfigMaps, without seeing the response for the last one."""
    handle = world.api.handle

    async def answer(request: web.Request) -> web.StreamResponse:
        nonlocal created_count
        is_create = request.method == "POST" and request.headers["Authorization"] == f"Bearer {TOKEN}"
        if not is_create or ("/configmaps" in request.path and b"ffd-sdk-" in await request.read()):
            return await handle(request)
        created_count -= 1
        if created_count > 0:
            return await handle(request)
        if created_count == 0:
            await handle(request)
        return error_response(500, "InternalError", "etcdserver: request timed out")

    world.api.handle = answer
    async with opened(world) as watched:
        with pytest.raises(Unavailable):
            await launch(watched, gang)
    world.api.handle = handle


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("is_refused", [False, True])
@pytest.mark.parametrize("backend", ["ffd", "kueue", "volcano", "podgroup"])
def test_every_role_gets_its_hosts(tmp_path: Path, backend: str, is_refused: bool) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path, gang_backend=backend) as world:
            add_backend(world)
            if is_refused:
                Outage(world).start(CREATE_MAP, "policy")
            await start_and_compare(world, with_roles(), maps_count=0 if is_refused else 1)

    asyncio.run(scenario())


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    ("created_count", "is_refused", "maps_count"), [(1, False, 1), (2, False, 1), (2, True, 0), (5, True, 1)]
)
def test_the_next_leader_completes_a_gang(
    tmp_path: Path, created_count: int, is_refused: bool, maps_count: int
) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path) as world:
            launch = replace(world.order(A, Wish(waits=True), SIZE), env={"FFD_HOSTFILE": "/own"})
            await interrupt(world, launch, created_count)
            if is_refused:  # Kubernetes refuses a request before it notices that the object exists.
                Outage(world).start(CREATE_MAP, "policy")
            await start_and_compare(world, launch, maps_count)

    asyncio.run(scenario())


@in_cluster
async def test_pods_whose_map_has_lost_its_owner_are_created_again(world: KubernetesWorld) -> None:
    await interrupt(world, with_roles(), 5)
    del world.api.objects[f"{ROOT}/pods/{world.name(A)}"]
    await start_and_compare(world, with_roles(), maps_count=1)


@in_cluster
async def test_a_gang_that_began_without_a_map_continues_without_one(world: KubernetesWorld) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ffd.plugins.runtime.kubernetes.lifecycle.pod_creator.MAX_INLINE_COUNT", SIZE)
        await interrupt(world, with_roles(), 5)
    await start_and_compare(world, with_roles(), maps_count=0)


@in_cluster
async def test_a_gang_that_waited_for_quota_gets_a_new_map(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        world.api.quota = SIZE
        await watched.launch(world.order(replace(A, task="other"), Wish(waits=True)))
        with pytest.raises(Unavailable, match="quota"):
            await launch(watched, with_roles())
    assert not host_maps(world)
    world.api.quota += 1
    await start_and_compare(world, with_roles(), maps_count=1)


@in_cluster
async def test_a_map_does_not_take_the_last_room_in_a_quota(world: KubernetesWorld) -> None:
    status = {"hard": {"count/configmaps": "5"}, "used": {"count/configmaps": "4"}}
    world.api.change(f"{ROOT}/resourcequotas/q", {"metadata": {"name": "q", "namespace": "ffd"}, "status": status})
    await start_and_compare(world, with_roles(), maps_count=0)
