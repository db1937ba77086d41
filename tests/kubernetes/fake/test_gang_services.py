"""Test that every host name of a gang has a Service, and that deleted Services and ConfigMaps return."""

import asyncio
from pathlib import Path

import pytest
from aiohttp import web
from support.kubernetes.fake_api import Json, error_response
from support.kubernetes.fake_nodes import Life
from support.kubernetes.gang_role_checks import launch, reinforcement_learning
from support.kubernetes.host_names import resolved_hosts, start_gangs
from support.kubernetes.kubernetes_world import A, KubernetesWorld, add_backend, fake_world, in_cluster, with_settings
from support.kubernetes.outages import Outage
from support.waiting import eventually_async

from ffd.errors import Unavailable
from ffd.plugins.runtime.kubernetes import pod_client
from ffd.plugins.runtime.kubernetes.lifecycle import object_repair
from ffd.plugins.runtime.kubernetes.lifecycle.host_maps import MAX_INLINE_COUNT
from ffd.plugins.runtime.kubernetes.manifest.sdk_volume import sdk_map
from ffd.testing.conformance.runtime import Wish, attempt_of, launched_waiting, opened

pytestmark = [pytest.mark.process, pytest.mark.slow]

ROOT = "/api/v1/namespaces/ffd"
SHARED = f"{ROOT}/services/ffd"
B = attempt_of("b")
REFUSALS = {"none": "nothing", "late": r'POST \S+/services .*"name":"ffd-', "early": r'POST \S+/services.*"name":"ffd-'}


def subdomains(world: KubernetesWorld) -> set[str]:
    """Check that all gangs' host names resolve, and return their suffixes."""
    return {host.partition(".")[2] for host in resolved_hosts(list(world.api.objects.values()))}


@in_cluster
async def test_the_shared_service_has_a_port_and_selects_only_gangs(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await launched_waiting(watched, world, A, 2)
        await launched_waiting(watched, world, B)
    spec = world.api.objects[SHARED]["spec"]
    selected = [pod for pod in world.api.pods() if spec["selector"].items() <= pod["metadata"]["labels"].items()]
    assert {pod["metadata"]["name"] for pod in selected} == {world.name(A, 0), world.name(A, 1)}
    assert spec["ports"]
    assert subdomains(world) == {"ffd"}


@in_cluster
async def test_services_are_hidden_from_istio(world: KubernetesWorld) -> None:
    with_settings(world, gang_services=True)
    async with opened(world) as watched:
        await launched_waiting(watched, world, A, 2)
    services = [each for path, each in world.api.objects.items() if "/services/" in path]
    assert [each["metadata"]["annotations"] for each in services] == [{"networking.istio.io/exportTo": "~"}] * 2


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("refusal", REFUSALS)
@pytest.mark.parametrize("backend", ["ffd", "kueue", "volcano", "podgroup"])
def test_a_gang_gets_its_own_service_or_else_the_shared_one(tmp_path: Path, backend: str, refusal: str) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path, gang_backend=backend, gang_services=True) as world:
            add_backend(world)
            Outage(world).start(REFUSALS[refusal], "policy")
            launch = reinforcement_learning()
            async with opened(world) as watched:
                await start_gangs(watched, launch)
            (subdomain,) = subdomains(world)
            assert (subdomain == "ffd") == (refusal != "none")
            assert next(path for path in world.api.objects if "/services/" in path) == SHARED
            assert list(world.nodes.started.values()) == [1] * len(launch.places)
            assert (world.api.calls.count(f"POST {ROOT}/pods") > len(launch.places)) == (refusal == "late")

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("was_on", "is_on", "failing", "loses_owner"),
    [
        (True, False, REFUSALS["late"], False),
        (True, False, r'POST \S+/pods .*"hostname":"[^"]*-2"', False),
        (False, True, r'POST \S+/pods .*"hostname":"[^"]*-2"', False),
        (True, True, r'POST \S+/pods .*"hostname":"[^"]*-2"', True),
    ],
    ids=["before-service", "turned-off", "turned-on", "lost-owner"],
)
def test_the_next_leader_reads_the_subdomain_from_the_pods(
    tmp_path: Path, was_on: bool, is_on: bool, failing: str, loses_owner: bool
) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path, gang_services=was_on) as world:
            gang, outage = world.order(A, Wish(waits=True), 3), Outage(world)
            outage.start(failing, "500")
            async with opened(world) as watched:
                with pytest.raises(Unavailable):
                    await launch(watched, gang)
            outage.remaining = 0
            before = next(world.api.pods())["spec"]["subdomain"]
            if loses_owner:
                del world.api.objects[f"{ROOT}/pods/{world.name(A)}"]
            with_settings(world, gang_services=is_on)
            async with opened(world) as watched:
                await start_gangs(watched, gang)
            (after,) = subdomains(world)
            assert (after != before) == loses_owner

    asyncio.run(scenario())


@in_cluster
async def test_deleted_objects_of_pending_pods_return_after_a_takeover(world: KubernetesWorld) -> None:
    def contents() -> dict[str, Json]:
        kept = {path: item for path, item in world.api.objects.items() if item.get("kind") in ("Service", "ConfigMap")}
        return {path: {**item, "metadata": item["metadata"].get("ownerReferences")} for path, item in kept.items()}

    with_settings(world, gang_services=True)
    gang = world.order(A, Wish(), MAX_INLINE_COUNT + 1)
    world.lives[A] = Life(fault="ContainerCreating")
    async with opened(world) as watched:
        await launch(watched, gang)
    before = contents()
    assert len(before) == 4
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(object_repair, "CHECK_S", 0.05)
        patch.setattr(pod_client, "RECREATE_S", 0)
        async with opened(world) as watched:
            await launch(watched, gang)
            Outage(world).start("POST", "500", 3)
            for path in before:
                del world.api.objects[path]
            await eventually_async(lambda: contents() == before)
    assert "ffd" not in subdomains(world)


@in_cluster
async def test_the_shared_service_of_a_running_gang_returns_without_a_launch(world: KubernetesWorld) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(object_repair, "CHECK_S", 0.05)
        async with opened(world) as watched:
            await launched_waiting(watched, world, A, 2)
            del world.api.objects[SHARED]
            await eventually_async(lambda: SHARED in world.api.objects)
    assert subdomains(world) == {"ffd"}


@in_cluster
async def test_the_sdk_is_uploaded_only_when_it_is_missing(world: KubernetesWorld) -> None:
    """These pods have no sidecar, so they would start without the SDK instead of staying pending."""
    path = f"{ROOT}/configmaps/{sdk_map()['metadata']['name']}"
    handle, uploads, had_sdk = world.api.handle, [], []

    async def record(request: web.Request) -> web.StreamResponse:
        if "/configmaps" in request.path and (request.content_length or 0) > 1_000:
            uploads.append(request.path)
        return await handle(request)

    async def require_data(request: web.Request) -> web.Response:
        return error_response(400, "BadRequest", 'admission webhook "maps" denied the request: no data')

    world.api.handle = record
    world.api.webhooks.append(lambda pod: had_sdk.append(path in world.api.objects))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pod_client, "RECREATE_S", 0)
        async with opened(world) as watched:
            await launched_waiting(watched, world, A)
            await launched_waiting(watched, world, B)
        async with opened(world) as watched:
            await launched_waiting(watched, world, attempt_of("takeover"))
            assert len(uploads) == 1
            del world.api.objects[path]
            await launched_waiting(watched, world, attempt_of("deleted"))
            del world.api.objects[path]
            world.api.on_request("POST", "/configmaps?dryRun", require_data)
            await launched_waiting(watched, world, attempt_of("policy"))
    assert len(uploads) == 3
    assert had_sdk == [True] * 5
    assert world.api.objects[path]["binaryData"] == sdk_map()["binaryData"]
