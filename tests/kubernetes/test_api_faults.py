"""Test that a daemon survives every kind of Kubernetes API error, reports it, and still runs each task exactly once."""

from __future__ import annotations

import asyncio
import json
import random
import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import anyio
import pytest
from aiohttp import web
from fake_api import TOKEN, error_response
from fake_nodes import Life
from kubernetes_world import A, KubernetesWorld, fake_world, in_cluster, with_settings
from test_kubernetes_daemon import PATIENCE_S, until_succeeded

from ffd._config.settings import build
from ffd._daemon import bootstrap
from ffd._daemon.execution import launcher
from ffd.client._client import Client
from ffd.core.reports import LaunchFailed
from ffd.errors import Fenced, PluginError, Unavailable, only_error
from ffd.plugins._runtime.kubernetes.client import api, health, optional_watch, reflector
from ffd.plugins._runtime.kubernetes.client.error_policy import action_for, request_kind
from ffd.testing.conformance.runtime import Wish, attempt_of, launched_waiting, opened

# Patterns for `METHOD PATH?QUERY BODY`.
REQUESTS = {
    "create Service": r"POST \S+/services",
    "create ConfigMap": r"POST \S+/configmaps",
    "create pod": r"POST \S+/pods ",
    "get pod": r"GET \S+/pods/[^/ ]+ ",
    "remove gate": r"PATCH .*schedulingGates",
    "read log": r"GET \S+/log",
    "stop pod": r'DELETE .*"gracePeriodSeconds":[1-9]',
    "delete pod": r'DELETE .*"gracePeriodSeconds":0',
    "remove finalizer": r"PATCH .*finalizers",
    "list pods": r"GET \S+/ffd/pods\?.*limit=",
    "watch pods": r"GET \S+/ffd/pods\?.*watch=",
    "list nodes": r"GET /api/v1/nodes\?.*limit=",
    "watch nodes": r"GET /api/v1/nodes\?.*watch=",
    "list foreign pods": r"GET /api/v1/pods\?.*limit=",
    "watch foreign pods": r"GET /api/v1/pods\?.*watch=",
}
FORBIDDEN = 'pods is forbidden: User "ffd" cannot create resource "pods" in API group "" in the namespace "ffd"'
CONFLICT = 'Operation cannot be fulfilled on resourcequotas "q": the object has been modified'
POLICY = "pods \"x\" is forbidden: ValidatingAdmissionPolicy 'team' with binding 'team' denied request: no team label"
RESPONSES = {
    "401": (401, "Unauthorized", "Unauthorized"),
    "403": (403, "Forbidden", FORBIDDEN),
    "409": (409, "Conflict", CONFLICT),
    "429": (429, "TooManyRequests", "too many requests"),
    "500": (500, "InternalError", "etcdserver: leader changed"),
    "policy": (422, "Invalid", POLICY),
}
FAULTS = ("401", "403", "409", "429", "500", "reset", "silence")
GANG = json.dumps({"tasks": {"train": {"command": ["train"], "gang": 2}}}).encode()
ENDLESS = json.dumps({"tasks": {"serve": {"command": ["serve"]}}}).encode()


class Outage:
    """A fault that answers the daemon's next `remaining` requests that match `pattern`."""

    def __init__(self, world: KubernetesWorld, seed: int = 0) -> None:
        self.pattern, self.fault, self.remaining, self.hit_count = "", "", 0, 0
        self.loses_create_response = False
        self.random = random.Random(seed)
        self._handle, world.api.handle = world.api.handle, self._answer  # type: ignore[method-assign]

    def start(self, pattern: str, fault: str, count: int = 1_000_000) -> None:
        self.pattern, self.fault, self.remaining, self.hit_count = pattern, fault, count, 0

    async def _answer(self, request: web.Request) -> web.StreamResponse:
        line = f"{request.method} {request.path_qs} {await request.text()}"
        assert request.transport is not None
        if request.headers.get("Authorization") != f"Bearer {TOKEN}":
            return await self._handle(request)
        if self.loses_create_response and re.match(REQUESTS["create pod"], line):
            self.loses_create_response = False  # A conflict makes the daemon look the pod up.
            await self._handle(request)
            return error_response(409, "AlreadyExists", "the pod already exists")
        if not self.remaining or not re.match(self.pattern, line):
            return await self._handle(request)
        self.remaining, self.hit_count = self.remaining - 1, self.hit_count + 1
        if self.fault in RESPONSES:
            return error_response(*RESPONSES[self.fault], **{"Retry-After": "0"})
        transport, fault = request.transport, self.fault
        if request.method != "GET" and self.random.random() < 0.5:  # The request succeeds, but its response is lost.
            await self._handle(request)
        if fault == "silence":
            await asyncio.Event().wait()
        transport.abort()
        return web.Response()


@pytest.fixture(autouse=True)
def short_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health, "FIRST_RETRY_S", 0.002)
    monkeypatch.setattr(health, "MAX_RETRY_S", 0.1)
    monkeypatch.setattr(reflector, "INITIAL_BACKOFF_S", 0.002)
    monkeypatch.setattr(reflector, "MAX_BACKOFF_S", 0.1)
    monkeypatch.setattr(optional_watch, "RETRY_S", 0.05)
    monkeypatch.setattr(launcher, "RETRY_FIRST_MS", 2.0)
    monkeypatch.setattr(launcher, "RETRY_MAX_MS", 100.0)


@asynccontextmanager
async def running_daemon(
    world: KubernetesWorld, state: str = "d", postgres: dict[str, str] | None = None, **daemon_settings: object
) -> AsyncIterator[tuple[bootstrap.Running, Client]]:
    """Run a daemon in this process. If it exits, the block ends with its error."""
    directory = world.directory / state
    daemon = {"runtime": "kubernetes", "state_dir": str(directory), "listen": [f"unix:{directory}/s"]}
    kubernetes = {"kubeconfig": world.settings_table.kubeconfig, "image": "any"}
    tables = {"daemon": daemon | daemon_settings, "kubernetes": kubernetes, "telemetry": {"log_level": "error"}}
    tables["postgres"] = postgres or {}
    world.nodes.behave = lambda pod: Life(waits=pod["spec"]["containers"][0]["command"] == ["serve"], log=("hi",))
    async with bootstrap.running(build(tables, "test")) as running, await Client.connect(running.address) as client:
        yield running, client


async def until(condition: Callable[[], object]) -> None:
    with anyio.fail_after(PATIENCE_S):
        while not condition():
            with anyio.move_on_after(0.01):
                await anyio.sleep_forever()


def degraded(running: bootstrap.Running) -> str:
    return running.daemon.engine.require_leader().degraded


async def run_through_outage(world: KubernetesWorld, client: Client, outage: Outage, kind: str) -> list[str]:
    """Run a workflow that sends this kind of request, and return the names of its pods."""
    outage.loses_create_response = kind == "get pod"
    if kind.startswith(("list", "watch")):
        world.api.end_watches("expired")
    if kind == "stop pod":
        workflow = str((await client.submit(ENDLESS)).workflow)
        names = [f"ffd-{workflow}-serve-0-1-0"]
        await until(lambda: names[0] in world.nodes.started)
        await client.cancel(workflow)
    else:
        workflow = str((await client.submit(GANG)).workflow)
        names = [f"ffd-{workflow}-train-0-1-{rank}" for rank in range(2)]
        await until_succeeded(client, workflow)
        assert [(await client.read_log(workflow, "train", rank=rank)).data for rank in range(2)] == [b"hi\n"] * 2
    await until(lambda: outage.hit_count and not list(world.api.pods()))
    return names


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))])
@pytest.mark.parametrize("fault", FAULTS)
def test_every_task_runs_exactly_once(fault: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ffd.plugins._runtime.kubernetes.pod_client.RECREATE_S", 0)
    if fault == "silence":
        monkeypatch.setattr(api, "REQUEST_TIMEOUT_S", 0.5)

    async def scenario() -> None:
        async with fake_world(tmp_path) as world, running_daemon(world) as (running, client):
            outage, names = Outage(world, seed), []
            for kind in outage.random.sample(list(REQUESTS), len(REQUESTS)):
                outage.start(REQUESTS[kind], fault, outage.random.randint(1, 2 if fault == "silence" else 10))
                names += await run_through_outage(world, client, outage, kind)
            outage.remaining = 0
            await until(lambda: not degraded(running))
            assert world.nodes.started == dict.fromkeys(names, 1)
            assert (await client.status()).epoch == 1, "the daemon must not have stepped down"

    asyncio.run(scenario())


@in_cluster
async def test_outage_is_reported_until_it_ends(world: KubernetesWorld) -> None:
    async with running_daemon(world, http=[f"unix:{world.directory}/http"]) as (running, client):
        outage = Outage(world)
        outage.start(".*", "403")
        world.api.end_watches("end")
        await until(lambda: degraded(running))
        workflow = str((await client.submit(GANG)).workflow)
        assert (await client.status()).degraded.startswith("runtime: cannot watch ")
        assert "; the runtime is degraded: cannot watch " in (await client.why(workflow)).headline
        connector = aiohttp.UnixConnector(f"{world.directory}/http")
        async with aiohttp.ClientSession(connector=connector) as http, http.get("http://localhost/readyz") as response:
            assert response.status == 200, "users must be able to reach the daemon to see the problem"
        assert "\nffd_degraded 1" in running.daemon.engine.metrics()
        outage.remaining = 0
        await until_succeeded(client, workflow)
        await until(lambda: not degraded(running))
        assert "\nffd_degraded 0" in running.daemon.engine.metrics()
        assert "/api/v1/namespaces/ffd/services/ffd" in world.api.objects


@in_cluster
async def test_revoking_an_optional_permission_does_not_leave_the_daemon_degraded(world: KubernetesWorld) -> None:
    outage = Outage(world)
    async with opened(world) as watched:
        await watched.runtime.list()
        outage.start(REQUESTS["watch foreign pods"], "403")
        world.api.end_watches("end")
        await until(lambda: outage.hit_count >= reflector.REVOKED_COUNT and not watched.runtime.degraded())


@in_cluster
async def test_unreadable_kubeconfig_does_not_stop_a_running_daemon(world: KubernetesWorld) -> None:
    async with running_daemon(world) as (running, client):
        outage, kubeconfig = Outage(world), world.api.kubeconfig.read_text()
        world.api.kubeconfig.unlink()
        outage.start(".*", "401")
        workflow = str((await client.submit(GANG)).workflow)
        await until(lambda: "does not exist" in degraded(running))
        world.api.kubeconfig.write_text(kubeconfig)
        outage.remaining = 0
        await until_succeeded(client, workflow)


@in_cluster
async def test_denied_access_stops_the_daemon_only_at_startup(world: KubernetesWorld) -> None:
    outage = Outage(world)
    async with running_daemon(world) as (running, client):
        outage.start(".*", "403")
        running.daemon.engine.require_leader()._on_failure("test", Fenced("start a new leader term"))
        await until(lambda: "denied ffd read access" in running.daemon.engine.obstacle)
        assert "denied ffd read access" in (await running.engine.status()).degraded
        outage.remaining = 0
        await until(lambda: running.daemon.engine.term)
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
        await until(watched.runtime.degraded)
        assert watched.runtime.degraded().startswith("cannot remove finished pods: ")
        assert [pod["metadata"]["name"] for pod in world.api.pods()] == [world.name(A)]
        outage.remaining = 0
        await until(lambda: not list(world.api.pods()) and not watched.runtime.degraded())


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
