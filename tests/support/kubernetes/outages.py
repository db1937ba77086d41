"""Run a daemon while the API server fails."""

import asyncio
import json
import random
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.daemon.execution import launcher
from ffd.host.config.settings import build
from ffd.plugins.runtime.kubernetes.client import health, optional_watch, reflector
from support.kubernetes.fake_api import TOKEN, error_response
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import TASK_ADDRESS, KubernetesWorld
from support.kubernetes.launches import command_of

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
        line = f"{request.method} {request.path_qs} {(await request.read()).decode(errors='replace')}"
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
    daemon["advertise_to_tasks"] = TASK_ADDRESS
    kubernetes = {"kubeconfig": world.settings_table.kubeconfig, "image": "any", "sidecar_image": "ffd"}
    kubernetes["namespace"] = world.settings_table.namespace
    tables = {"daemon": daemon | daemon_settings, "kubernetes": kubernetes, "telemetry": {"log_level": "error"}}
    tables["postgres"] = postgres or {}
    world.nodes.behave = lambda pod: Life(waits=command_of(pod["spec"]["containers"][0]) == ["serve"], log=("hi",))
    async with bootstrap.running(build(tables, "test")) as running, await Client.connect(running.address) as client:
        yield running, client


def degraded(running: bootstrap.Running) -> str:
    return running.daemon.engine.require_leader().degraded
