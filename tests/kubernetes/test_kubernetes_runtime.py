"""What happens to pods in a cluster, and what the API server does to its callers, on the fake one."""

from __future__ import annotations

import asyncio
from pathlib import Path

import anyio.lowlevel
import msgspec
import pytest
from aiohttp import web
from fake_api import merged, refusal
from fake_nodes import Life
from kubernetes_world import A, KubernetesWorld, end_of, fake_world, in_cluster, with_settings

from ffd.core.reports import InventoryReported, LaunchFailed, ReplicaExited, ReplicaStarted
from ffd.errors import PluginError, Unavailable, WrongSettings
from ffd.plugins.runtime.kubernetes import reflector
from ffd.plugins.runtime.kubernetes.objects import Pod
from ffd.plugins.runtime.kubernetes.pod_status import classify_pod
from ffd.testing.conformance.runtime import Wish, attempt_of, exits_of, launched_waiting, opened

PODS = "/api/v1/namespaces/ffd/pods"


# ------------------------------------------------------------------------------------------------------------- causes


@pytest.mark.parametrize(
    ("life", "kind", "message"),
    [
        (Life(137, fault="OOMKilled"), "oom", "it used more memory than it asked for"),
        (Life(fault="StartError"), "error", "its command cannot be started: no such file"),
        (Life(fault="InvalidImageName"), "error", "its image has no valid name: InvalidImageName: so"),
        (Life(fault="ImagePullBackOff"), "image-pull", "its image cannot be pulled: ImagePullBackOff: so"),
    ],
)  # fmt: skip
def test_each_cause_is_told_in_words(life: Life, kind: str, message: str, tmp_path: Path) -> None:
    async def whole() -> None:
        async with fake_world(tmp_path, patience_ms=50) as world, opened(world) as watched:
            told = await end_of(watched, world, life)
            assert (told.kind, told.message) == (kind, message)
            assert isinstance(told, LaunchFailed) == (kind != "oom")

    asyncio.run(whole())


PREEMPTED = {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}]}


@pytest.mark.parametrize(
    ("deleted_at", "grace_s", "status", "kind"),
    [
        ("12:05:00", 600, {}, "evicted"),
        ("12:05:00", 600, PREEMPTED, "preempted"),
        ("12:00:02", 0, {}, "evicted"),  # as the kubelet leaves it
        ("12:05:00", 0, {}, ""),  # cleaned up after it had finished
        ("", -1, {"phase": "Failed", "reason": "Evicted"}, "evicted"),
        ("", -1, PREEMPTED, ""),  # announced, and never done
    ],
)
def test_exit_code_0_is_no_success_after_an_eviction(deleted_at: str, grace_s: int, status: dict, kind: str) -> None:
    container = {"name": "task", "state": {"terminated": {"exitCode": 0, "finishedAt": "2026-01-01T12:00:00Z"}}}
    about = {"deletionTimestamp": deleted_at and f"2026-01-01T{deleted_at}Z", "deletionGracePeriodSeconds": grace_s}
    pod = {"metadata": about, "status": {"phase": "Succeeded", "containerStatuses": [container], **status}}
    assert classify_pod(msgspec.convert(pod, Pod), is_asked=False).kind == kind


@in_cluster
async def test_a_node_without_room_is_given_up(world: KubernetesWorld) -> None:
    with_settings(world, patience_ms=50)
    world.api.is_full = True
    async with opened(world) as watched:
        told = await end_of(watched, world, Life())
        assert isinstance(told, LaunchFailed) and told.kind == "launch"
        assert told.message == "its node cannot take it: too little nvidia.com/gpu is free on it"
    assert not world.nodes.started


@in_cluster
async def test_a_pod_that_stays_pending_without_a_fault_is_given_up(world: KubernetesWorld) -> None:
    with_settings(world, pending_ms=50)
    async with opened(world) as watched:
        told = await end_of(watched, world, Life(fault="ContainerCreating"))
    assert isinstance(told, LaunchFailed) and told.kind == "launch"
    assert told.message.startswith("its pod was pending for longer than kubernetes.pending_ms: its node ")


@in_cluster
async def test_the_service_of_gangs_is_created_after_a_failed_try(world: KubernetesWorld) -> None:
    async def refuse(request: web.Request) -> web.Response:
        return refusal(503, "ServiceUnavailable", "not now")

    async with opened(world) as watched:
        world.api.on_request("POST", "/services", refuse)
        with pytest.raises(Unavailable):
            await watched.launch(world.order(A, Wish(waits=True), 2))
        await launched_waiting(watched, world, A, 2)
    assert "/api/v1/namespaces/ffd/services/ffd" in world.api.objects


@in_cluster
async def test_the_first_inventory_counts_the_peak_of_foreign_pods(world: KubernetesWorld) -> None:
    async def refuse(request: web.Request) -> web.Response:
        return refusal(503, "ServiceUnavailable", "not now")

    def asks(cpu: str, gpus: str = "0", **more: str) -> dict[str, object]:
        return {"name": "c", "image": "any", "resources": {"requests": {"cpu": cpu, "nvidia.com/gpu": gpus}}, **more}

    spec = {
        "nodeName": "node-0000", "initContainers": [asks("1", restartPolicy="Always"), asks("500m", gpus="4")],
        "containers": [asks("2", gpus="1")], "overhead": {"cpu": "250m"}, "resources": {"requests": {"memory": "1Gi"}},
    }  # fmt: skip
    await world.nodes.call("POST", PODS, {"metadata": {"name": "other"}, "spec": spec})
    world.api.on_request("GET", "Succeeded", refuse)  # the list of foreign pods comes after that of the nodes
    async with opened(world) as watched:
        taken = (await watched.runtime.inventory())[0].others
    assert (taken.cpu_millis, taken.gpu_count, taken.memory_bytes) == (3_250, 4, 1 << 30)


@in_cluster
async def test_what_a_pod_waits_for_can_be_asked(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        order = world.order(A, Wish())
        world.lives[A] = Life(fault="ImagePullBackOff")
        await watched.launch(order)
        while not (found := watched.runtime.obstacles(7)):  # type: ignore[attr-defined]
            await anyio.lowlevel.checkpoint()
        assert found == {A: "its image cannot be pulled: ImagePullBackOff: so"}


@in_cluster
async def test_what_runs_on_a_lost_node_is_lost_with_it(world: KubernetesWorld) -> None:
    with_settings(world, lost_ms=50)
    async with opened(world) as watched:
        await launched_waiting(watched, world, A, 2)
        await world.nodes.lose("node-0001")
        (exited,) = await watched.exits(A)
        assert (exited.rank, exited.kind, exited.message) == (1, "node-lost", "node-0001 does not answer")
        pod = world.api.objects[f"{PODS}/{world.name(A, 1)}"]
        assert pod["metadata"]["deletionTimestamp"], "its kubelet must end it, should it come back"
        assert [found.rank for found in await watched.runtime.list()] == [0]
        taints = {node.name: node.taints for node in await watched.runtime.inventory()}
        assert taints["node-0001"] and not taints["node-0000"]


@in_cluster
async def test_a_pod_deleted_by_hand_was_evicted(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        world.api.delete(f"{PODS}/{world.name(A)}", 30)
        (exited,) = await watched.exits(A)
        assert (exited.signal, exited.kind, exited.message) == (15, "evicted", "somebody deleted its pod")


@in_cluster
async def test_a_pod_removed_by_force_never_starts_again(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        path = f"{PODS}/{world.name(A)}"
        world.api.change(path, merged(world.api.objects[path], {"metadata": {"finalizers": None}}))
        world.api.delete(path)
        (exited,) = await watched.exits(A)
        assert (exited.kind, exited.exit_code, exited.signal) == ("evicted", -1, 0)
        await watched.launch(world.order(A, Wish()))
        await watched.exits(A, 2)
        assert world.starts(A, 0) == 1
        await watched.runtime.forget([A])


@in_cluster
async def test_a_silent_api_server_is_told_as_what_a_task_waits_for(world: KubernetesWorld) -> None:
    async def refuse(request: web.Request) -> web.Response:
        return refusal(503, "ServiceUnavailable", "not now")

    async with opened(world) as watched:
        world.api.on_request("POST", "/pods", refuse)
        with pytest.raises(Unavailable):
            await watched.launch(world.order(A, Wish()))
        assert watched.runtime.obstacles(7)[A] == "the Kubernetes API server says 503: not now"  # type: ignore[attr-defined]
        await watched.launch(world.order(A, Wish()))
        assert A not in watched.runtime.obstacles(7)  # type: ignore[attr-defined]
        await watched.exits(A)


@in_cluster
async def test_a_gang_starts_when_all_its_pods_are_there(world: KubernetesWorld) -> None:
    """The namespace has room for two of three: none starts, and the third is made when it has."""
    world.api.quota = 2
    async with opened(world) as watched:
        order = world.order(A, Wish(), 3)
        with pytest.raises(Unavailable, match="the quota of its namespace is used up"):
            await watched.launch(order)
        assert "quota" in watched.runtime.obstacles(7)[A]  # type: ignore[attr-defined]
        assert len(list(world.api.pods())) == 2 and not world.nodes.started
        world.api.quota = 3
        await watched.launch(order)
        assert not watched.runtime.obstacles(7)  # type: ignore[attr-defined]
        await watched.exits(A, 3)
        assert [world.starts(A, rank) for rank in range(3)] == [1, 1, 1]
        assert "/api/v1/namespaces/ffd/services/ffd" in world.api.objects, "it gives them their names"


@in_cluster
async def test_a_gang_that_was_let_go_in_part_is_let_go_whole(world: KubernetesWorld) -> None:
    """The daemon died between two gates, and the first replica has succeeded since."""

    async def fail(request: web.Request) -> web.StreamResponse:
        return refusal(500, "InternalError", "away")

    for rank in (1, 2):
        world.api.on_request("PATCH", world.name(A, rank), fail)
    order = world.order(A, Wish(), 3)
    async with opened(world) as watched:
        with pytest.raises(Unavailable):
            await watched.launch(order)
        await watched.exits(A)
    async with opened(world) as watched:
        await watched.launch(order)
        await watched.until(lambda told: {one.rank for one in exits_of(told, A)} == {0, 1, 2})
    assert [world.starts(A, rank) for rank in range(3)] == [1, 1, 1]


@in_cluster
async def test_what_waits_for_quota_can_be_stopped(world: KubernetesWorld) -> None:
    """The quota has no room for a pod that stands for the stopped one either."""
    world.api.quota = 1
    async with opened(world) as watched:
        with pytest.raises(Unavailable):
            await watched.launch(world.order(A, Wish(), 2))
        await watched.runtime.stop(A, 2, 0, "cancelled")
        assert [one.message for one in await watched.exits(A, 2)] == ["it was stopped before it started"] * 2
        await watched.runtime.forget([A])
        assert not list(world.api.pods()) and not world.nodes.started


@in_cluster
async def test_what_was_made_unseen_is_stopped(world: KubernetesWorld) -> None:
    """Neither the answer of the create nor the watch told of it, and the quota is used up by now."""

    async def hang(request: web.Request) -> web.StreamResponse:
        await asyncio.Event().wait()
        return web.Response()

    world.api.on_request("GET", "ffd/pods?labelSelector=ffd/owner%3Dffd&watch", hang)
    world.api.on_request("POST", "/pods", lambda request: lose_answer(world, request))
    async with opened(world) as watched:
        with pytest.raises(Unavailable):
            await watched.launch(world.order(A, Wish(waits=True)))
        world.api.quota = 1
        await watched.runtime.stop(A, 1, 0, "cancelled")
        pod = world.api.objects[f"{PODS}/{world.name(A)}"]
        assert pod["metadata"]["deletionTimestamp"]


@in_cluster
async def test_nothing_is_left_of_what_is_forgotten(world: KubernetesWorld) -> None:
    foreign = {"metadata": {"name": "other", "annotations": {"ffd/replica": "x"}}, "spec": {}}
    await world.nodes.call("POST", PODS, foreign)
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish(), 2))
        await watched.exits(A, 2)
        await watched.runtime.forget([A])
        assert [pod["metadata"]["name"] for pod in world.api.pods()] == ["other"]


# ---------------------------------------------------------------------------------------------- faults of the server


async def lose_answer(world: KubernetesWorld, request: web.Request) -> web.StreamResponse:
    """The call is carried out, but its caller never hears of it."""
    answer = await world.api.handle(request)
    assert request.transport is not None
    request.transport.close()
    return answer


@in_cluster
async def test_a_create_whose_answer_was_lost_is_found_again(world: KubernetesWorld) -> None:
    world.api.on_request("POST", "/pods", lambda request: lose_answer(world, request))
    async with opened(world) as watched:
        order = world.order(A, Wish(waits=True))
        with pytest.raises(Unavailable):
            await watched.launch(order)
        await watched.launch(order)
        await watched.started(A)
        assert world.starts(A, 0) == 1


@pytest.mark.parametrize(
    ("status", "message", "is_later"),
    [
        (500, "failed calling webhook mpod.kb.io", True),
        (403, 'pods "x" is forbidden: violates PodSecurity "restricted:latest"', False),
        (422, "spec.containers[0].image: Required value", False),
    ],
)
def test_what_is_refused_for_now_is_tried_again(status: int, message: str, is_later: bool, tmp_path: Path) -> None:
    async def refuse(request: web.Request) -> web.StreamResponse:
        return refusal(status, "Whatever", message)

    async def whole() -> None:
        async with fake_world(tmp_path) as world, opened(world) as watched:
            world.api.on_request("POST", "/pods", refuse)
            order = world.order(A, Wish())
            if is_later:
                with pytest.raises(Unavailable, match=message):
                    await watched.launch(order)
                await watched.launch(order)
                await watched.exits(A)
                return
            await watched.launch(order)
            await watched.until(lambda told: bool(told))
            (told,) = watched.reports
            assert isinstance(told, LaunchFailed) and told.kind == "error" and message in told.message

    asyncio.run(whole())


@in_cluster
async def test_a_busy_server_is_asked_again_when_it_says(world: KubernetesWorld) -> None:
    async def busy(request: web.Request) -> web.StreamResponse:
        return web.Response(status=429, text="Too many requests", headers={"Retry-After": "0"})

    for _ in range(2):
        world.api.on_request("POST", "/pods", busy)
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish()))
        await watched.exits(A)
        assert world.api.calls.count(f"POST {PODS}") == 3


@in_cluster
async def test_an_expired_token_is_read_again(world: KubernetesWorld) -> None:
    async def expire(request: web.Request) -> web.StreamResponse:
        return refusal(401, "Unauthorized", "Unauthorized")

    async with opened(world) as watched:
        await watched.runtime.list()
        world.api.on_request("POST", "/pods", expire)
        await watched.launch(world.order(A, Wish()))
        await watched.exits(A)
        for _ in range(2):
            world.api.on_request("POST", "/pods", expire)
        with pytest.raises(PluginError, match="does not know who we are"):
            await watched.launch(world.order(attempt_of("b"), Wish()))


@in_cluster
async def test_a_pod_of_that_name_that_is_not_ours_stays(world: KubernetesWorld) -> None:
    await world.nodes.call("POST", PODS, {"metadata": {"name": world.name(A)}, "spec": {}})
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish()))
        await watched.until(lambda told: bool(told))
        (told,) = watched.reports
        assert isinstance(told, LaunchFailed) and "is the name of another pod" in told.message
        assert len(list(world.api.pods())) == 1


@pytest.mark.parametrize("how", ["end", "half a line", "expired"])
def test_nothing_is_missed_when_a_watch_ends(how: str, tmp_path: Path) -> None:
    """Also what was deleted meanwhile."""

    async def whole() -> None:
        async with fake_world(tmp_path) as world, opened(world) as watched:
            await launched_waiting(watched, world, A, 2)
            for rank in range(2):
                world.api.end_watches(how)
                await world.nodes.finish(world.name(A, rank))
            await watched.exits(A, 2)
            told = [type(one) for one in watched.reports if not isinstance(one, InventoryReported)]
            assert told == [ReplicaStarted] * 2 + [ReplicaExited] * 2

    asyncio.run(whole())


@in_cluster
async def test_a_silent_watch_is_given_up(world: KubernetesWorld) -> None:
    """The server holds the connection, and says nothing any more."""
    hung = asyncio.Event()

    async def hang(request: web.Request) -> web.StreamResponse:
        answer = web.StreamResponse()
        await answer.prepare(request)
        hung.set()
        await asyncio.Event().wait()
        return answer

    world.api.on_request("GET", "watch=1&allowWatchBookmarks=true&resourceVersion", hang)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reflector, "WATCH_S", 0)
        patch.setattr(reflector, "SILENCE_S", 0.2)
        async with opened(world) as watched:
            await watched.runtime.list()
            await hung.wait()
            await watched.launch(world.order(A, Wish()))
            await watched.exits(A)


@pytest.mark.parametrize("path", ["ffd/pods?", "/nodes?"])
def test_a_missing_right_is_for_the_operator(path: str, tmp_path: Path) -> None:
    async def refuse(request: web.Request) -> web.StreamResponse:
        return refusal(403, "Forbidden", 'User "ffd" cannot list resource')

    async def whole() -> None:
        async with fake_world(tmp_path) as world, opened(world) as watched:
            world.api.on_request("GET", path, refuse)
            with pytest.raises(PluginError, match="does not let ffd read"):
                await watched.runtime.list()

    asyncio.run(whole())


@in_cluster
async def test_a_cluster_that_is_not_there_is_named(world: KubernetesWorld) -> None:
    with_settings(world, kubeconfig=str(world.folder / "nothing"))
    async with opened(world) as watched:
        with pytest.raises(WrongSettings, match="cannot be found: there is no file"):
            await watched.runtime.list()


@in_cluster
async def test_outputs_that_kubernetes_would_cut_are_not_taken(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        told = await end_of(watched, world, Life(output=f"x={'y' * 4094}"))
        assert isinstance(told, ReplicaExited) and told.outputs == () and "4 KiB" in told.output_fault
