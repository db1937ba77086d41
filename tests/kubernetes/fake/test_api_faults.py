"""Test that a daemon survives every kind of Kubernetes API error, reports it, and still runs each task exactly once."""

import asyncio
import gc
import socket
import warnings
from pathlib import Path
from urllib.parse import urlsplit

import aiohttp
import pytest
from support import effort
from support.kubernetes.daemon_runs import until_succeeded
from support.kubernetes.fake_api import FakeApi
from support.kubernetes.kubernetes_world import A, KubernetesWorld, fake_world, in_cluster, with_settings
from support.kubernetes.outages import (
    CONFLICT,
    ENDLESS,
    FORBIDDEN,
    GANG,
    POLICY,
    REQUESTS,
    Outage,
    degraded,
    running_daemon,
    short_delays,
)
from support.waiting import eventually_async

from ffd.client.client import Client
from ffd.core.reports import LaunchFailed
from ffd.errors import Fenced, PluginError, Unavailable, only_error
from ffd.plugins.runtime.kubernetes.client import api, reflector
from ffd.plugins.runtime.kubernetes.client.error_policy import action_for, request_kind
from ffd.plugins.runtime.kubernetes.streams import pod_logs
from ffd.testing.conformance.runtime import Wish, attempt_of, launched_waiting, opened

pytestmark = pytest.mark.process

__all__ = ["short_delays"]  # fixtures

FAULTS = ("401", "403", "409", "429", "500", "reset", "silence")


async def run_through_outage(world: KubernetesWorld, client: Client, outage: Outage, kind: str) -> list[str]:
    """Run a workflow that sends this kind of request, and return the names of its pods."""
    outage.loses_create_response = kind == "get pod"
    if kind.startswith(("list", "watch")):
        world.api.end_watches("expired")
    if kind == "stop pod":
        workflow = str((await client.submit(ENDLESS)).workflow)
        names = [f"ffd-{workflow}-serve-0-1-0"]
        await eventually_async(lambda: names[0] in world.nodes.started)
        await client.cancel(workflow)
    else:
        workflow = str((await client.submit(GANG)).workflow)
        names = [f"ffd-{workflow}-train-0-1-{rank}" for rank in range(2)]
        await until_succeeded(client, workflow)
        assert [(await client.read_log(workflow, "train", rank=rank)).data for rank in range(2)] == [b"hi\n"] * 2
    await eventually_async(lambda: outage.hit_count and not list(world.api.pods()))
    return names


@pytest.mark.ci_cases(1)
@pytest.mark.safety
@pytest.mark.slow
@effort.each_seed([0], fresh=2)
@pytest.mark.parametrize("fault", FAULTS)
def test_every_task_runs_exactly_once(fault: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ffd.plugins.runtime.kubernetes.pod_client.RECREATE_S", 0)
    if fault == "silence":
        monkeypatch.setattr(api, "REQUEST_TIMEOUT_S", 0.5)

    async def scenario() -> None:
        async with fake_world(tmp_path) as world, running_daemon(world) as (running, client):
            outage, names = Outage(world, seed), []
            for kind in outage.random.sample(list(REQUESTS), len(REQUESTS)):
                most = pod_logs.READS_COUNT - 1 if kind == "read log" else 10
                outage.start(REQUESTS[kind], fault, outage.random.randint(1, 2 if fault == "silence" else most))
                names += await run_through_outage(world, client, outage, kind)
            outage.remaining = 0
            await eventually_async(lambda: not degraded(running))
            assert world.nodes.started == dict.fromkeys(names, 1)
            assert (await client.status()).epoch == 1, "the daemon must not have stepped down"

    asyncio.run(scenario())


@in_cluster
async def test_outage_is_reported_until_it_ends(world: KubernetesWorld) -> None:
    async with running_daemon(world, http=[f"unix:{world.directory}/http"]) as (running, client):
        outage = Outage(world)
        outage.start(".*", "403")
        world.api.end_watches("end")
        await eventually_async(lambda: degraded(running))
        workflow = str((await client.submit(GANG)).workflow)
        assert (await client.status()).degraded.startswith("runtime: cannot watch ")
        assert "; the runtime is degraded: cannot watch " in (await client.why(workflow)).headline
        connector = aiohttp.UnixConnector(f"{world.directory}/http")
        async with aiohttp.ClientSession(connector=connector) as http, http.get("http://localhost/readyz") as response:
            assert response.status == 200, "users must be able to reach the daemon to see the problem"
        assert "\nffd_degraded 1" in running.daemon.engine.metrics()
        outage.remaining = 0
        await until_succeeded(client, workflow)
        await eventually_async(lambda: not degraded(running))
        assert "\nffd_degraded 0" in running.daemon.engine.metrics()
        assert "/api/v1/namespaces/ffd/services/ffd" in world.api.objects


@pytest.mark.safety
@in_cluster
async def test_revoking_an_optional_permission_does_not_leave_the_daemon_degraded(world: KubernetesWorld) -> None:
    outage = Outage(world)
    async with opened(world) as watched:
        await watched.runtime.list()
        outage.start(REQUESTS["watch foreign pods"], "403")
        world.api.end_watches("end")
        await eventually_async(lambda: outage.hit_count >= reflector.REVOKED_COUNT and not watched.runtime.degraded())


@in_cluster
async def test_unreadable_kubeconfig_does_not_stop_a_running_daemon(world: KubernetesWorld) -> None:
    async with running_daemon(world) as (running, client):
        outage, kubeconfig = Outage(world), world.api.kubeconfig.read_text()
        world.api.kubeconfig.unlink()
        outage.start(".*", "401")
        workflow = str((await client.submit(GANG)).workflow)
        await eventually_async(lambda: "does not exist" in degraded(running))
        world.api.kubeconfig.write_text(kubeconfig)
        outage.remaining = 0
        await until_succeeded(client, workflow)


@in_cluster
async def test_denied_access_stops_the_daemon_only_at_startup(world: KubernetesWorld) -> None:
    outage = Outage(world)
    async with running_daemon(world) as (running, client):
        outage.start(".*", "403")
        running.daemon._term_runner._on_failure("test", Fenced("start a new leader term"))
        await eventually_async(lambda: "denied ffd read access" in running.daemon.engine.obstacle)
        assert "denied ffd read access" in (await running.engine.status()).degraded
        outage.remaining = 0
        await eventually_async(lambda: running.daemon.engine.term)
        await until_succeeded(client, str((await client.submit(GANG)).workflow))
    outage.start(".*", "403")
    with pytest.raises((PluginError, ExceptionGroup)) as raised:
        async with running_daemon(world):
            pass
    assert "denied ffd read access" in str(only_error(raised.value))


@in_cluster
async def test_policy_that_keeps_one_pod_affects_no_other_pod(world: KubernetesWorld) -> None:
    outage, other = Outage(world), attempt_of("b")
    outage.start(rf"PATCH \S+/{world.name(A)} ", "policy")
    async with opened(world) as watched:
        for attempt in (A, other):
            await watched.launch(world.order(attempt, Wish()))
            await watched.exits(attempt)
        await watched.runtime.forget([A, other])
        await eventually_async(watched.runtime.degraded)
        assert watched.runtime.degraded().startswith("cannot remove finished pods: ")
        assert [pod["metadata"]["name"] for pod in world.api.pods()] == [world.name(A)]
        outage.remaining = 0
        await eventually_async(lambda: not list(world.api.pods()) and not watched.runtime.degraded())


@in_cluster
async def test_policy_that_keeps_a_gate_fails_the_task(world: KubernetesWorld) -> None:
    Outage(world).start(REQUESTS["remove gate"], "policy")
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish(), 2))
        await watched.until(lambda reports: len(reports) == 2)
        assert all(isinstance(report, LaunchFailed) and POLICY in report.message for report in watched.reports)


@in_cluster
async def test_tenant_namespace_that_has_worked_gets_time_to_recover(world: KubernetesWorld) -> None:
    with_settings(world, namespace="ml-{tenant}")
    outage = Outage(world)
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        outage.start(REQUESTS["create pod"], "403")
        with pytest.raises(Unavailable, match="Kubernetes denied a request from ffd"):
            await watched.launch(world.order(attempt_of("b"), Wish()))


@pytest.mark.parametrize(
    ("request_line", "status", "text", "action"),
    [
        ("POST /api/v1/namespaces/a/pods", 409, f"Conflict: {CONFLICT}", "retry"),
        ("POST /api/v1/namespaces/a/pods", 409, 'AlreadyExists: pods "x" already exists', "done"),
        ("POST /api/v1/namespaces/a/pods", 403, f"Forbidden: {FORBIDDEN}", "degraded"),
        ("POST /api/v1/namespaces/a/pods", 403, ': pods "x" is forbidden: not yet ready to handle request', "retry"),
        ("POST /api/v1/namespaces/a/pods", 403, ': pods "x" is forbidden: status unknown for quota: q', "retry"),
        ("POST /api/v1/namespaces/a/pods", 403, ': pods "x" is forbidden: failed quota: q: must specify', "fail task"),
        ("POST /api/v1/namespaces/a/pods", 500, ': admission webhook "a.b" denied the request: no', "fail task"),
        ("POST /api/v1/namespaces/a/pods", 500, ': failed calling webhook "a.b"', "degraded"),
        ("POST /api/v1/namespaces/a/pods", 403, ": <html>Access denied by proxy</html>", "degraded"),
        ("POST /api/v1/namespaces/a/pods", 418, ": something new", "degraded"),
        ("DELETE /api/v1/namespaces/a/pods/x", 409, "Conflict: Precondition failed: UID in precondition: 1", "done"),
        ("DELETE /api/v1/namespaces/a/pods/x", 409, f"Conflict: {CONFLICT}", "retry"),
        ("DELETE /apis/kueue.x-k8s.io/v1beta2/namespaces/a/workloads/x", 404, "NotFound: ", "done"),
        ("PATCH /api/v1/namespaces/a/pods/x", 422, f"Invalid: {POLICY}", "fail task"),
        ("GET /api/v1/nodes?limit=500", 403, "Forbidden: ", "degraded"),
    ],
)
def test_error_policy(request_line: str, status: int, text: str, action: str) -> None:
    reason, _, message = text.partition(": ")
    assert action_for(request_kind(*request_line.split()), status, reason, message) == action


@pytest.mark.anyio
@pytest.mark.parametrize("iterations_count", range(5))
async def test_the_fake_server_leaks_no_connection_that_arrives_as_it_closes(
    iterations_count: int, tmp_path: Path
) -> None:
    with warnings.catch_warnings(record=True, action="always", category=ResourceWarning) as leaks:
        async with FakeApi(tmp_path) as fake:
            socket.create_connection(("127.0.0.1", urlsplit(fake.server).port)).close()
            for _ in range(iterations_count):
                await asyncio.sleep(0)
        await asyncio.sleep(0.01)
        gc.collect()
    assert not leaks
