"""Test how the Kubernetes runtime handles pod failures and API server errors, using the fake API server."""

import asyncio
from pathlib import Path

import msgspec
import pytest
from aiohttp import web
from support.kubernetes.fake_api import error_response, merged
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import A, KubernetesWorld, fake_world, final_report, in_cluster, with_settings
from support.waiting import eventually_async

from ffd.core.reports import InventoryReported, LaunchFailed, ReplicaExited, ReplicaStarted
from ffd.errors import PluginError, Unavailable, WrongSettings
from ffd.plugins.runtime.kubernetes.client import reflector
from ffd.plugins.runtime.kubernetes.client.objects import Pod
from ffd.plugins.runtime.kubernetes.pod_status import classify_pod
from ffd.testing.conformance.runtime import Wish, attempt_of, exits_of, launched_waiting, opened

pytestmark = pytest.mark.process

PODS = "/api/v1/namespaces/ffd/pods"


# --------------------------------------------------------------------------------------------------------- pod failures


@pytest.mark.parametrize(
    ("life", "kind", "message"),
    [
        (Life(137, fault="OOMKilled"), "oom", "the container used more memory than the task requested"),
        (Life(fault="StartError"), "error", "the command cannot be started: no such file"),
        (Life(fault="InvalidImageName"), "error", "the image name is invalid: InvalidImageName: details"),
        (Life(fault="ImagePullBackOff"), "image-pull", "the image cannot be pulled: ImagePullBackOff: details"),
    ],
)  # fmt: skip
def test_container_failures_are_reported_with_kind_and_message(
    life: Life, kind: str, message: str, tmp_path: Path
) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path, patience_ms=50) as world, opened(world) as watched:
            report = await final_report(watched, world, life)
            assert (report.kind, report.message) == (kind, message)
            assert isinstance(report, LaunchFailed) == (kind != "oom")

    asyncio.run(scenario())


PREEMPTED = {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}]}


@pytest.mark.parametrize(
    ("deleted_at", "grace_s", "status", "kind"),
    [
        ("12:05:00", 600, {}, "evicted"),
        ("12:05:00", 600, PREEMPTED, "preempted"),
        ("12:00:02", 0, {}, "evicted"),  # The kubelet has reset the grace period to 0.
        ("12:05:00", 0, {}, ""),  # The pod was deleted after it had finished.
        ("", -1, {"phase": "Failed", "reason": "Evicted"}, "evicted"),
        ("", -1, PREEMPTED, ""),  # The preemption was announced but never carried out.
    ],
)
def test_evicted_pod_fails_even_with_exit_code_0(deleted_at: str, grace_s: int, status: dict, kind: str) -> None:
    container = {"name": "task", "state": {"terminated": {"exitCode": 0, "finishedAt": "2026-01-01T12:00:00Z"}}}
    metadata = {"deletionTimestamp": deleted_at and f"2026-01-01T{deleted_at}Z", "deletionGracePeriodSeconds": grace_s}
    pod = {"metadata": metadata, "status": {"phase": "Succeeded", "containerStatuses": [container], **status}}
    assert classify_pod(msgspec.convert(pod, Pod), is_asked=False).kind == kind


@in_cluster
async def test_launch_on_full_node_times_out(world: KubernetesWorld) -> None:
    with_settings(world, patience_ms=50)
    world.api.is_full = True
    async with opened(world) as watched:
        report = await final_report(watched, world, Life())
        assert isinstance(report, LaunchFailed) and report.kind == "launch"
        assert report.message == (
            "the pod cannot be scheduled on its assigned node: the node does not have enough free nvidia.com/gpu"
        )
    assert not world.nodes.started


@in_cluster
async def test_pod_pending_without_error_times_out(world: KubernetesWorld) -> None:
    with_settings(world, pending_ms=50)
    async with opened(world) as watched:
        report = await final_report(watched, world, Life(fault="ContainerCreating"))
    assert isinstance(report, LaunchFailed) and report.kind == "launch"
    assert report.message.startswith("the pod was pending for longer than kubernetes.pending_ms: the node ")


@in_cluster
async def test_headless_service_creation_is_retried(world: KubernetesWorld) -> None:
    async def reject(request: web.Request) -> web.Response:
        return error_response(503, "ServiceUnavailable", "not now")

    async with opened(world) as watched:
        world.api.on_request("POST", "/services", reject)
        with pytest.raises(Unavailable):
            await watched.launch(world.order(A, Wish(waits=True), 2))
        await launched_waiting(watched, world, A, 2)
    assert "/api/v1/namespaces/ffd/services/ffd" in world.api.objects


@in_cluster
async def test_first_inventory_includes_peak_requests_of_foreign_pods(world: KubernetesWorld) -> None:
    async def reject(request: web.Request) -> web.Response:
        return error_response(503, "ServiceUnavailable", "not now")

    def container(cpu: str, gpus: str = "0", **extra: str) -> dict[str, object]:
        return {"name": "c", "image": "any", "resources": {"requests": {"cpu": cpu, "nvidia.com/gpu": gpus}}, **extra}

    spec = {
        "nodeName": "node-0000",
        "initContainers": [container("1", restartPolicy="Always"), container("500m", gpus="4")],
        "containers": [container("2", gpus="1")],
        "overhead": {"cpu": "250m"},
        "resources": {"requests": {"memory": "1Gi"}},
    }
    await world.nodes.call("POST", PODS, {"metadata": {"name": "other"}, "spec": spec})
    world.api.on_request("GET", "Succeeded", reject)  # Make the foreign pod list arrive after the node list.
    async with opened(world) as watched:
        usage = (await watched.runtime.inventory())[0].others
    assert (usage.cpu_millis, usage.gpu_count, usage.memory_bytes) == (3_250, 4, 1 << 30)


@in_cluster
async def test_pending_reason_is_reported(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        launch = world.order(A, Wish())
        world.lives[A] = Life(fault="ImagePullBackOff")
        await watched.launch(launch)
        found = await eventually_async(lambda: watched.runtime.obstacles(7))
        assert found == {A: "the image cannot be pulled: ImagePullBackOff: details"}


@in_cluster
async def test_replica_on_lost_node_is_reported_as_lost(world: KubernetesWorld) -> None:
    with_settings(world, lost_ms=50)
    async with opened(world) as watched:
        await launched_waiting(watched, world, A, 2)
        await world.nodes.lose("node-0001")
        (exited,) = await watched.exits(A)
        assert (exited.rank, exited.kind, exited.message) == (1, "node-lost", "node node-0001 is not responding")
        pod = world.api.objects[f"{PODS}/{world.name(A, 1)}"]
        assert pod["metadata"]["deletionTimestamp"], "the kubelet must stop the pod if the node recovers"
        assert [found.rank for found in await watched.runtime.list()] == [0]
        taints = {node.name: node.taints for node in await watched.runtime.inventory()}
        assert taints["node-0001"] and not taints["node-0000"]


@in_cluster
async def test_manually_deleted_pod_is_reported_as_evicted(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        world.api.delete(f"{PODS}/{world.name(A)}", 30)
        (exited,) = await watched.exits(A)
        assert (exited.signal, exited.kind, exited.message) == (15, "evicted", "the pod was deleted outside of ffd")


@in_cluster
async def test_force_deleted_pod_is_not_recreated(world: KubernetesWorld) -> None:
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
async def test_unavailable_api_server_is_reported_as_pending_reason(world: KubernetesWorld) -> None:
    async def reject(request: web.Request) -> web.Response:
        return error_response(503, "ServiceUnavailable", "not now")

    async with opened(world) as watched:
        world.api.on_request("POST", "/pods", reject)
        with pytest.raises(Unavailable):
            await watched.launch(world.order(A, Wish()))
        assert watched.runtime.obstacles(7)[A] == "the Kubernetes API server returned HTTP 503: not now"  # type: ignore[attr-defined]
        await watched.launch(world.order(A, Wish()))
        assert A not in watched.runtime.obstacles(7)  # type: ignore[attr-defined]
        await watched.exits(A)


@in_cluster
async def test_partially_ungated_gang_is_fully_ungated_after_restart(world: KubernetesWorld) -> None:
    """The daemon stops after removing only the first pod's scheduling gate, and that replica succeeds."""

    async def fail(request: web.Request) -> web.StreamResponse:
        return error_response(500, "InternalError", "unavailable")

    for rank in (1, 2):
        world.api.on_request("PATCH", world.name(A, rank), fail)
    launch = world.order(A, Wish(), 3)
    async with opened(world) as watched:
        with pytest.raises(Unavailable):
            await watched.launch(launch)
        await watched.exits(A)
    async with opened(world) as watched:
        await watched.launch(launch)
        await watched.until(lambda reports: {report.rank for report in exits_of(reports, A)} == {0, 1, 2})
    assert [world.starts(A, rank) for rank in range(3)] == [1, 1, 1]


@in_cluster
async def test_a_gate_that_outlasts_a_crash_does_not_count_against_the_node(world: KubernetesWorld) -> None:
    async def fail(request: web.Request) -> web.StreamResponse:
        return error_response(500, "InternalError", "unavailable")

    def has_crashed() -> bool:
        return any(pod.get("status", {}).get("phase") == "Failed" for pod in world.api.pods())

    world.api.on_request("PATCH", world.name(A, 1), fail)
    launch = world.order(A, Wish(exit_code=3), 2)
    async with opened(world) as watched:
        with pytest.raises(Unavailable):
            await watched.launch(launch)
        await eventually_async(has_crashed)
    async with opened(world) as watched:
        await watched.launch(launch)
        reports = await watched.exits(A, 2)
    assert [(type(report), report.kind) for report in reports] == [(ReplicaExited, "")] * 2


@in_cluster
async def test_attempt_waiting_for_quota_can_be_stopped(world: KubernetesWorld) -> None:
    """The exhausted quota also prevents the runtime from creating a tombstone pod."""
    world.api.quota = 2
    for name in ("one", "two"):
        await world.nodes.call("POST", PODS, {"metadata": {"name": name}, "spec": {}})
    async with opened(world) as watched:
        with pytest.raises(Unavailable):
            await watched.launch(world.order(A, Wish(), 2))
        await watched.runtime.stop(A, 2, 0, "cancelled")
        assert [report.message for report in await watched.exits(A, 2)] == [
            "the replica was stopped before it started"
        ] * 2
        await watched.runtime.forget([A])
        assert len(list(world.api.pods())) == 2 and not world.nodes.started


@in_cluster
async def test_stop_deletes_pod_whose_creation_was_not_observed(world: KubernetesWorld) -> None:
    """Neither the create response nor the watch has reported the pod, and the quota is now exhausted."""

    async def hang(request: web.Request) -> web.StreamResponse:
        await asyncio.Event().wait()
        return web.Response()

    world.api.on_request("GET", "ffd/pods?labelSelector=ffd/owner%3Dffd&watch", hang)
    world.api.on_request("POST", "/pods", lambda request: drop_response(world, request))
    async with opened(world) as watched:
        with pytest.raises(Unavailable):
            await watched.launch(world.order(A, Wish(waits=True)))
        world.api.quota = 1
        await watched.runtime.stop(A, 1, 0, "cancelled")
        pod = world.api.objects[f"{PODS}/{world.name(A)}"]
        assert pod["metadata"]["deletionTimestamp"]


@in_cluster
async def test_forget_deletes_only_the_attempts_pods(world: KubernetesWorld) -> None:
    foreign = {"metadata": {"name": "other", "annotations": {"ffd/replica": "x"}}, "spec": {}}
    await world.nodes.call("POST", PODS, foreign)
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish(), 2))
        await watched.exits(A, 2)
        await watched.runtime.forget([A])
        assert [pod["metadata"]["name"] for pod in world.api.pods()] == ["other"]


# ---------------------------------------------------------------------------------------------------- API server errors


async def drop_response(world: KubernetesWorld, request: web.Request) -> web.StreamResponse:
    """Handle the request, but close the connection before sending the response."""
    response = await world.api.handle(request)
    assert request.transport is not None
    request.transport.close()
    return response


@pytest.mark.safety
@in_cluster
async def test_lost_create_response_does_not_start_pod_twice(world: KubernetesWorld) -> None:
    world.api.on_request("POST", "/pods", lambda request: drop_response(world, request))
    async with opened(world) as watched:
        launch = world.order(A, Wish(waits=True))
        with pytest.raises(Unavailable):
            await watched.launch(launch)
        await watched.launch(launch)
        await watched.started(A)
        assert world.starts(A, 0) == 1


@pytest.mark.parametrize(
    ("status", "message", "is_transient"),
    [
        (500, "failed calling webhook mpod.kb.io", True),
        (403, 'pods "x" is forbidden: violates PodSecurity "restricted:latest"', False),
        (422, "spec.containers[0].image: Required value", False),
    ],
)
def test_only_transient_create_errors_are_retried(
    status: int, message: str, is_transient: bool, tmp_path: Path
) -> None:
    async def reject(request: web.Request) -> web.StreamResponse:
        return error_response(status, "Whatever", message)

    async def scenario() -> None:
        async with fake_world(tmp_path) as world, opened(world) as watched:
            world.api.on_request("POST", "/pods", reject)
            launch = world.order(A, Wish())
            if is_transient:
                with pytest.raises(Unavailable, match=message):
                    await watched.launch(launch)
                await watched.launch(launch)
                await watched.exits(A)
                return
            await watched.launch(launch)
            await watched.until(lambda reports: bool(reports))
            (report,) = watched.reports
            assert isinstance(report, LaunchFailed) and report.kind == "error" and message in report.message

    asyncio.run(scenario())


@in_cluster
async def test_throttled_request_is_retried(world: KubernetesWorld) -> None:
    async def busy(request: web.Request) -> web.StreamResponse:
        return web.Response(status=429, text="Too many requests", headers={"Retry-After": "0"})

    for _ in range(2):
        world.api.on_request("POST", "/pods", busy)
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish()))
        await watched.exits(A)
        assert world.api.calls.count(f"POST {PODS}") == 3


@in_cluster
async def test_expired_token_is_reloaded(world: KubernetesWorld) -> None:
    async def expire(request: web.Request) -> web.StreamResponse:
        return error_response(401, "Unauthorized", "Unauthorized")

    async with opened(world) as watched:
        await watched.runtime.list()
        world.api.on_request("POST", "/pods", expire)
        await watched.launch(world.order(A, Wish()))
        await watched.exits(A)
        for _ in range(2):
            world.api.on_request("POST", "/pods", expire)
        with pytest.raises(Unavailable, match="authentication to the Kubernetes API server failed"):
            await watched.launch(world.order(attempt_of("b"), Wish()))


@in_cluster
async def test_unrelated_pod_with_same_name_is_not_deleted(world: KubernetesWorld) -> None:
    await world.nodes.call("POST", PODS, {"metadata": {"name": world.name(A)}, "spec": {}})
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish()))
        await watched.until(lambda reports: bool(reports))
        (report,) = watched.reports
        assert isinstance(report, LaunchFailed)
        assert f"an unrelated pod named {world.name(A)} already exists" in report.message
        assert len(list(world.api.pods())) == 1


@pytest.mark.parametrize("how", ["end", "half a line", "expired"])
def test_no_events_are_missed_when_watch_ends(how: str, tmp_path: Path) -> None:
    """Pods that exit while the watch is disconnected are reported exactly once."""

    async def scenario() -> None:
        async with fake_world(tmp_path) as world, opened(world) as watched:
            await launched_waiting(watched, world, A, 2)
            for rank in range(2):
                world.api.end_watches(how)
                await world.nodes.finish(world.name(A, rank))
            await watched.exits(A, 2)
            report_types = [type(report) for report in watched.reports if not isinstance(report, InventoryReported)]
            assert report_types == [ReplicaStarted] * 2 + [ReplicaExited] * 2

    asyncio.run(scenario())


@in_cluster
async def test_a_node_change_is_reported_even_if_it_was_read_first(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        before = await watched.runtime.inventory()
        await world.nodes.add(1, first=100)
        nodes = await eventually_async(watched.runtime.inventory, lambda nodes: nodes != before)
        await watched.until(lambda reports: InventoryReported(nodes) in reports)
        assert len(nodes) == len(before) + 1


@in_cluster
async def test_stalled_watch_is_restarted(world: KubernetesWorld) -> None:
    """The server keeps the connection open but sends no data."""
    hung = asyncio.Event()

    async def hang(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        hung.set()
        await asyncio.Event().wait()
        return response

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
def test_missing_list_permission_raises_plugin_error(path: str, tmp_path: Path) -> None:
    async def reject(request: web.Request) -> web.StreamResponse:
        return error_response(403, "Forbidden", 'User "ffd" cannot list resource')

    async def scenario() -> None:
        async with fake_world(tmp_path) as world, opened(world) as watched:
            world.api.on_request("GET", path, reject)
            with pytest.raises(PluginError, match="denied ffd read access"):
                await watched.runtime.list()

    asyncio.run(scenario())


@in_cluster
async def test_missing_kubeconfig_is_reported(world: KubernetesWorld) -> None:
    with_settings(world, kubeconfig=str(world.directory / "nothing"))
    async with opened(world) as watched:
        with pytest.raises(WrongSettings, match=r"cannot load .*: the kubeconfig file .*/nothing does not exist"):
            await watched.runtime.list()


@in_cluster
async def test_outputs_that_kubernetes_would_truncate_are_rejected(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        report = await final_report(watched, world, Life(output=f"x={'y' * 4094}"))
        assert isinstance(report, ReplicaExited) and report.outputs == () and "4 KiB" in report.output_fault
