"""A fault in anything that the daemon depends on is reported, and never costs healthy training its attempt.

The daemon and the task wrappers are real. One run like that of the long-run guide meets each fault in turn, for longer
than its timeouts. Finally its program hangs, which must still stop it.
"""

import asyncio
import json
import os
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import structlog
from aiohttp import test_utils, web
from msgspec.structs import replace
from support.api.single_request import exchange
from support.kubernetes.kubernetes_world import DAEMON_HOST, KubernetesWorld, fake_world
from support.kubernetes.outages import Outage, short_delays  # noqa: F401
from support.kubernetes.process_pods import process_pods
from support.waiting import eventually_async

from ffd.client.client import Client
from ffd.core.events import AttemptStopping
from ffd.core.model import AttemptId
from ffd.daemon import blob_space, bootstrap, log_directory
from ffd.daemon.export import feed
from ffd.daemon.jobs import log_shipper
from ffd.daemon.write_path import controller
from ffd.errors import Refusal
from ffd.host.config.settings import build
from ffd.plugins.blobs.directory import DirectoryBlobStore
from ffd.sdk.blob_store.client import BlobClient
from ffd.testing.ports import free_ports

pytestmark = [pytest.mark.full, pytest.mark.process]

TIMEOUT_S = 4
SCRIPT = """
step=0
while sleep 0.3; do
    [ -e "$HANG" ] || step=$((step + 1))
    echo $step > "$FFD_CHECKPOINT_DIR/step"
    echo step $step loss 1
done
"""
TRAIN = {
    "gang": 2,
    "resources": {"gpus": 8},
    "run": SCRIPT,
    "checkpoint": True,
    "retry": {"window": "6h"},
    "metrics": {"regex": r"step (?P<step>\d+) loss (?P<loss>\S+)"},
    "timeout": {"idle": f"{TIMEOUT_S}s", "step": f"{TIMEOUT_S}s"},
}
SHORT_PERIODS = (
    (controller, "STALL_MS", 2_000),
    (blob_space, "POLL_MS", 100),
    (log_directory, "POLL_MS", 100),
    (log_directory, "HUNG_S", 2),
    (log_shipper, "LATE_MS", 2_000),
    (feed, "CALL_TIMEOUT_S", 2),
)


class Site:
    """A daemon and its surroundings. Whatever is named in `hung` does not respond."""

    attempt: AttemptId  # of the training

    def __init__(self, world: KubernetesWorld) -> None:
        self.world = world
        self.hung: set[str] = set()
        self.log = structlog.testing.CapturingLogger()
        self.api_outage = Outage(world)
        self._events: list[object] = []
        self._port = free_ports(1)[0]

    async def start(self, stack: AsyncExitStack) -> None:
        sink = await stack.enter_async_context(test_utils.RawTestServer(self._receive_event, host="127.0.0.1"))
        proxy = stack.enter_context(closing(await asyncio.start_server(self._proxy, "127.0.0.1", 0)))
        directory = self.world.directory
        (directory / "logs").mkdir()
        tables = {
            "daemon": {
                "runtime": "kubernetes",
                "state_dir": f"{directory}/d",
                "logs_dir": f"{directory}/logs",
                "listen": [f"unix:{directory}/s", f"grpc://127.0.0.1:{self._port}"],
                "advertise_to_tasks": f"grpc://{DAEMON_HOST}:{proxy.sockets[0].getsockname()[1]}",
            },
            "kubernetes": {
                "kubeconfig": self.world.settings_table.kubeconfig,
                "image": "any",
                "sidecar_image": "ffd",
                "checkpoint_claim": "saved",
            },
            "cold_logs": {"store": "blobs", "interval_ms": 500},
            "export": {"sinks": [{"name": "hook", "kind": "webhook", "url": str(sink.make_url("/"))}]},
        }
        running = await stack.enter_async_context(bootstrap.running(build(tables, "test"), self._adapt))
        self.address, self.engine = running.address, running.daemon.engine
        self.client = await stack.enter_async_context(await Client.connect(running.address))
        self.engine.term.commit_listeners.append(lambda batch: self._events.extend(batch.events))
        await stack.enter_async_context(process_pods(self.world))

    async def _adapt(self, deps: Any) -> Any:
        self.deps = deps
        deps.store.commit = self._gated("database", deps.store.commit)
        deps.blobs.put = self._gated("cold store", deps.blobs.put)
        return replace(deps, log=self.log)

    def _gated(self, name: str, call: Callable) -> Callable:
        async def gated(*args: Any) -> Any:
            await self._wait_for(name)
            return await call(*args)

        return gated

    async def _wait_for(self, name: str) -> None:
        await eventually_async(lambda: name not in self.hung)

    async def _receive_event(self, request: web.BaseRequest) -> web.Response:
        await self._wait_for("sink")
        return web.Response()

    async def _proxy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
            with closing(target), suppress(OSError):
                while data := await source.read(1 << 16):
                    await self._wait_for("path")
                    target.write(data)

        daemon_reader, daemon_writer = await asyncio.open_connection("127.0.0.1", self._port)
        await asyncio.gather(copy(reader, daemon_writer), copy(daemon_reader, writer))

    def step(self) -> int:
        return self.engine.term.ephemeral.metrics(self.attempt).get("step", 0)

    def stop_cause(self) -> Any:
        return next((event.cause for event in self._events if isinstance(event, AttemptStopping)), None)

    async def log_reports_outage(self) -> bool:
        return b"ffd: cannot reach the daemon" in (await self.deps.logs.read(self.attempt, 0, 0, 1 << 20)).data

    def has_logged(self, text: str) -> bool:
        return any(text in call.args[0] for call in self.log.calls)


@asynccontextmanager
async def hang(site: Site, name: str) -> AsyncIterator[None]:
    site.hung.add(name)
    skipped = json.dumps({"tasks": {"other": {"command": ["true"], "when": "false"}}}).encode()
    submission = asyncio.create_task(site.client.submit(skipped))  # gives the database and the sink something to do
    try:
        yield
    finally:
        site.hung.remove(name)
        await submission


@asynccontextmanager
async def hang_log_directory(site: Site, name: str) -> AsyncIterator[None]:
    disk, repaired = site.deps.logs.hot.disk, threading.Event()
    run = disk.run
    disk.run = lambda work, *args: run(lambda: repaired.wait() and work(*args))
    try:
        yield
    finally:
        repaired.set()


@asynccontextmanager
async def fill_blob_store(site: Site, name: str) -> AsyncIterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(DirectoryBlobStore, "_free_bytes", lambda store, is_moved: 0)
        with pytest.raises(Refusal, match=r"full|space"):
            await asyncio.to_thread(BlobClient(site.address, "", "default", 0).put, os.urandom(1_000))
        await eventually_async(lambda: "log shipping: cannot move logs" in site.engine.term.degraded)
        yield


@asynccontextmanager
async def overload_api_server(site: Site, name: str) -> AsyncIterator[None]:
    site.api_outage.start(".", "429")
    site.world.api.end_watches("end")
    try:
        yield
    finally:
        site.api_outage.remaining = 0


class Fault(NamedTuple):
    inject: Callable
    status: str = ""  # in the `Degraded` line
    logged: str = ""
    logged_after: str = ""
    is_ready: bool = True


FAULTS = {
    "database": Fault(hang, "the store has not responded", logged_after="store is available again", is_ready=False),
    "log directory": Fault(hang_log_directory, "logs_dir does not respond", "log directory is failing", "works again"),
    "blob store": Fault(fill_blob_store, "blob store full", "blob store is full", "no longer reported as full"),
    "cold store": Fault(hang, "to reach the cold store", "log shipping is late", "has caught up"),
    "sink": Fault(hang, logged="cannot export events", logged_after="export has resumed"),
    "API server": Fault(overload_api_server, "runtime: cannot "),
    "path": Fault(hang, logged="cannot hear a task", logged_after="is heard again"),
}


async def survive(site: Site, name: str, fault: Fault) -> None:
    site.log.calls.clear()
    async with fault.inject(site, name):
        await asyncio.sleep(TIMEOUT_S + 1)
        assert site.stop_cause() is None, name
        if fault.logged:
            await eventually_async(lambda: site.has_logged(fault.logged))
        if fault.status:
            await eventually_async(lambda: fault.status in site.engine.term.degraded)
            assert fault.status in (await site.client.status()).degraded
            assert "\nffd_degraded 1" in site.engine.metrics()
        readiness = await asyncio.to_thread(exchange, site.address, "GET", "/readyz", None, "")
        assert (readiness.status == 200) == fault.is_ready, name
    step = site.step()
    await eventually_async(lambda: site.step() > step and "\nffd_degraded 0" in site.engine.metrics())
    if fault.logged_after:
        await eventually_async(lambda: site.has_logged(fault.logged_after))
    assert site.stop_cause() is None, name


def test_training_outlasts_a_fault_in_each_dependency(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name, value in SHORT_PERIODS:
        monkeypatch.setattr(module, name, value)
    workflow = {"name": "llm", "tasks": {"train": TRAIN | {"env": {"HANG": f"{tmp_path}/hang"}}}}

    async def scenario() -> None:
        async with fake_world(tmp_path) as world, AsyncExitStack() as stack:
            site = Site(world)
            await site.start(stack)
            accepted = await site.client.submit(json.dumps(workflow).encode())
            site.attempt = AttemptId(accepted.workflow, "train", 0, 1)
            await eventually_async(site.step)
            for name, fault in FAULTS.items():
                await survive(site, name, fault)
            await eventually_async(site.log_reports_outage)  # The sidecar delivers the lines of an outage later.

            (tmp_path / "hang").touch()
            assert (await eventually_async(site.stop_cause)).message == f"no new step for {TIMEOUT_S}s"

    asyncio.run(scenario())
