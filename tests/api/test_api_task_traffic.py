"""Test the connections of tasks with the SDK's real clients and a real daemon."""

import asyncio
import socket
import sys
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import anyio
import anyio.lowlevel
import pytest
from support.api.shared_daemon import Shared, shared_daemon
from support.daemon.world import leader_term, pages

from ffd.api.connections.listen import ACCEPTS_COUNT, GRPC_SCHEMES, Tls, bind
from ffd.api.server import ApiServer
from ffd.client.client import Client
from ffd.core.model import AttemptId
from ffd.errors import Refusal, Unavailable
from ffd.host.config.limits import Limits
from ffd.runner import daemon_link
from ffd.sdk.errors import Superseded
from ffd.sdk.http.http1 import Http
from ffd.sdk.http.tls import client_context
from ffd.sdk.reporting.points import PointBuffer
from ffd.sdk.task_api.json_transport import JsonTransport
from ffd.sdk.task_api.link import Wire
from ffd.sdk.task_api.transport import Transport
from ffd.sdk.values import Progress

pytestmark = [pytest.mark.anyio, pytest.mark.process]
each_wire = pytest.mark.parametrize("kind", [Transport, JsonTransport])
GANG = b"name: w\ntasks: {t: {run: x, gang: 2, env: {VIRTUAL_DURATION: 1h}}}"


class Cluster:
    def __init__(self, shared: Shared, server: ApiServer) -> None:
        self.shared, self.server, self.address = shared, server, server.addresses[0]
        self.wires: list[Wire] = []

    async def start(self, project: str, life_s: float = 3_600) -> str:
        """Start a gang, and return its token."""
        workflow = (await self.shared.owner.in_project(project).submit(GANG)).workflow
        await pages(self.shared.daemon.engine.watch(workflow, "0.0"), "AttemptRunning")
        return self.shared.minter.mint(AttemptId(workflow, "t", 0, 1), time.time() + life_s)

    def connect(self, kind: type[Wire], token: str, rank: int = 0) -> Wire:
        self.wires.append(kind(self.address, token, rank))
        return self.wires[-1]


@asynccontextmanager
async def cluster_in(directory: Path, tls: Tls | None = None, **limits: int) -> AsyncIterator[Cluster]:
    async with shared_daemon(directory) as shared:
        options: dict[str, Any] = {"auth": shared.auth, "tokens": shared.minter, "stop": shared.daemon.stop, "tls": tls}
        address = f"grpc{'s' * bool(tls)}://127.0.0.1:0"
        server = ApiServer(shared.daemon.engine, listen=[address], limits=Limits(**limits), **options)
        await server.start()
        cluster = Cluster(shared, server)
        try:
            yield cluster
        finally:
            for wire in cluster.wires:
                await wire.close()
            await server.aclose()


@each_wire
async def test_a_teams_tasks_lock_out_neither_other_tasks_nor_its_people(tmp_path: Path, kind: type[Wire]) -> None:
    async with cluster_in(tmp_path, connections_count=4) as cluster:
        big, small, owner = await cluster.start("research/llm"), await cluster.start("robotics"), cluster.shared.owner
        for _ in range(4):
            await cluster.connect(kind, big).heartbeat(10)
        rejected = cluster.connect(kind, big)
        with pytest.raises(Unavailable, match="your team's tasks have 4"):
            await rejected.heartbeat(10)
        await cluster.connect(kind, small).heartbeat(10)
        async with await Client.connect(cluster.address, token="token-ana") as ana:
            line = "in the last minute, the daemon rejected 1 request of task t because of limits.connections_count"
            assert line in (await ana.why("1")).answer.details
        assert "last minute" not in str((await owner.why("2")).answer.details)
        assert (await owner.status()).throttled == "1 request rejected by limits.connections_count in the last minute"
        sample = 'ffd_throttled_requests_total{limit="limits.connections_count",outcome="rejected"} 1.0'
        assert sample in cluster.shared.daemon.engine.metrics()
        for wire in cluster.wires[:3]:
            await wire.close()
        while len(cluster.server._server_context.connections._admitted) > 2:
            await owner.status()
        await rejected.heartbeat(10)


@pytest.mark.safety
@each_wire
async def test_a_token_is_verified_once_but_expires_and_ends_with_its_attempt(
    tmp_path: Path, kind: type[Wire], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster_in(tmp_path) as cluster:
        minter, verified, token = cluster.shared.minter, [], await cluster.start("research", life_s=100)
        monkeypatch.setattr(minter, "verify", lambda text, real=minter.verify: verified.append(text) or real(text))
        wire = cluster.connect(kind, token)
        for _ in range(3):
            await wire.heartbeat(10)
        assert verified == [token]
        wire.renew(token[:-4] + "AAAA")
        with pytest.raises(Refusal, match="not valid"):
            await wire.heartbeat(10)
        wire.renew(token)
        with monkeypatch.context() as later:
            later.setattr(time, "time", lambda real=time.time: real() + 101)
            later.setattr(minter, "_now_s", time.time)
            with pytest.raises(Refusal, match="expired"):
                await wire.heartbeat(10)
        poll = asyncio.create_task(wire.heartbeat(60, 50))
        while not leader_term(cluster.shared.daemon).ephemeral.polls._items:
            await cluster.shared.owner.status()
            assert not poll.done()
        await cluster.shared.owner.cancel("1")
        with anyio.fail_after(10), pytest.raises(Superseded):
            await poll
            while True:
                await wire.heartbeat(10)


@each_wire
async def test_the_response_says_which_metrics_a_lower_process_reports(tmp_path: Path, kind: type[Wire]) -> None:
    async with cluster_in(tmp_path) as cluster:
        token, paces = await cluster.start("research"), []
        for rank, process, names in ((0, 0, ["memory"]), (0, 1, ["memory"]), (1, 0, ["memory", "loss"]), (1, 1, [])):
            report, points = Progress(1, None, dict.fromkeys(names, 0.5)), PointBuffer(process=process)
            points.add(1, report.metrics, 1)
            pace = await cluster.connect(kind, token, rank).progress(report, 10, points.oldest(), process)
            paces.append((pace.is_kept, pace.next_report_ms > 40_000, list(pace.ignored)))
        assert paces == [(True, False, []), (False, True, ["memory"]), (True, False, ["memory"]), (False, True, [])]


@each_wire
async def test_the_progress_shows_metrics_from_between_two_reports(tmp_path: Path, kind: type[Wire]) -> None:
    async with cluster_in(tmp_path) as cluster:
        wire, points = cluster.connect(kind, await cluster.start("research")), PointBuffer()
        for step, metrics in enumerate([{"accuracy": 0.5}, {"accuracy": 0.9, "norm": "nan"}, {"loss": 0.25}]):
            points.add(step, metrics, step)
        await wire.progress(Progress(3, None, {}), 10, points.oldest())
        (item,) = await cluster.shared.owner.items("1", "t")
        assert item.progress == {"step": 3, "accuracy": 0.9, "norm": "nan", "loss": 0.25}


async def test_the_wrapper_waits_on_one_tls_connection(
    tmp_path: Path, certificate: Tls, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster_in(tmp_path, certificate) as cluster:
        token, engine = await cluster.start("research"), cluster.shared.daemon.engine
        task = {"ADDRESS": cluster.address, "TOKEN": token, "TASK": "t", "CA": Path(certificate.cert_file).read_text()}
        for name, value in task.items():
            monkeypatch.setenv(f"FFD_{name}", value)
        monkeypatch.setattr(daemon_link, "WAIT_S", 1)
        connections, seen, report_phase = cluster.server._server_context.connections._admitted, [], engine.report_phase

        async def note_connection(*arguments: Any) -> Any:
            seen.append(list(connections))
            if len(seen) == 2:
                await report_phase(arguments[0], 1, "finished", {"model": "b"})
            return await report_phase(*arguments)

        monkeypatch.setattr(engine, "report_phase", note_connection)
        began_s = time.monotonic()
        assert await asyncio.to_thread(daemon_link.DaemonLink().wait_for_gang, "finished") == [{"model": "b"}]
        assert time.monotonic() - began_s > 0.7 and seen[0] == seen[1] and len(seen[0]) == 1
        assert client_context("http/1.1") is client_context("http/1.1")


async def test_samples_keep_at_most_half_of_the_connections_of_tasks(tmp_path: Path) -> None:
    async with cluster_in(tmp_path, connections_count=4) as cluster:
        token, body = await cluster.start("research"), b'{"use": {"covered_ms": 5000, "cpu_millis": 1}}'
        pods = [Http(cluster.address, token) for _ in range(3)]
        try:
            answers = [await pod.ask("POST", "/api/v1/task/use", body) for pod in (*pods[:2], *pods)]
        finally:
            for pod in pods:
                pod.cut()
        assert [answer.status for answer in answers] == [200] * 5
        assert [answer.headers.get("connection") for answer in answers] == [None] * 4 + ["close"]


async def test_tls_connections_share_a_read_buffer_without_mixing_their_data(
    tmp_path: Path, certificate: Tls, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FFD_CA", Path(certificate.cert_file).read_text())
    async with cluster_in(tmp_path, certificate) as cluster:
        wires = [cluster.connect(kind, await cluster.start("research")) for kind in (Transport, JsonTransport) * 3]
        texts = [f'{{"x":"{str(number) * 40_000}"}}' for number in range(len(wires))]
        await asyncio.gather(*(wire.save_checkpoint(text, 10) for wire, text in zip(wires, texts, strict=True)))
        assert [await wire.checkpoint(0, 10) for wire in wires] == texts
        assert (
            len({id(each._ssl_protocol._ssl_buffer) for each in cluster.server._server_context.connections._admitted})
            == 1
        )


def test_a_listener_accepts_a_burst_in_several_iterations_of_the_event_loop() -> None:
    bound, counts = bind("grpc://127.0.0.1:0", GRPC_SCHEMES, "", None, False), [0, 0]
    with ExitStack() as stack:
        stack.callback(bound.close)
        for _ in range(ACCEPTS_COUNT + 1):
            stack.enter_context(socket.create_connection(bound.socket.getsockname()))
        for iteration in (0, 1):
            with suppress(BlockingIOError):
                while stack.enter_context(bound.socket.accept()[0]):
                    counts[iteration] += 1
    assert counts == [ACCEPTS_COUNT, 1]


def test_the_kernel_probes_connections_whose_node_may_have_vanished() -> None:
    bound = bind("grpc://127.0.0.1:0", GRPC_SCHEMES, "", None, False)
    with closing(bound), socket.create_connection(bound.socket.getsockname()), bound.socket.accept()[0] as accepted:
        assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)


@pytest.mark.skipif(sys.platform != "linux", reason="needs POLLRDHUP")
def test_a_tls_listener_skips_clients_that_have_stopped_waiting(certificate: Tls) -> None:
    with closing(bind("grpcs://127.0.0.1:0", GRPC_SCHEMES, "h2", certificate, False)) as bound:
        with socket.create_connection(bound.socket.getsockname()) as impatient:
            impatient.send(b"hello")
        with socket.create_connection(bound.socket.getsockname()) as patient:
            patient.send(b"hello")
            with pytest.raises(ConnectionAbortedError):
                bound.socket.accept()
            bound.socket.accept()[0].close()


@each_wire
async def test_a_late_timeout_does_not_undo_a_redirect(kind: Any) -> None:
    with socket.create_server(("127.0.0.1", 0)) as overloaded:  # it never answers the TLS handshake
        wire = kind(f"grpcs://127.0.0.1:{overloaded.getsockname()[1]}", "token", 0)
        late = asyncio.create_task(wire.heartbeat(0.2))
        await anyio.lowlevel.checkpoint()
        wire._disconnect()  # as another call does when it is redirected
        wire._target.address = leader = "grpcs://127.0.0.1:1"
        with pytest.raises(Unavailable):
            await late
        assert wire._target.address == leader


async def test_a_connection_keeps_only_its_latest_finished_call(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        wire = cluster.connect(Transport, await cluster.start("vision"))
        for _ in range(8):
            await wire.heartbeat(30)
        (connection,) = cluster.server._servers[0]._connections
        assert len(connection.handler._tasks) == 1
