"""What a proxy may do to a call: hide a dead peer, cut a response short, add headers, or answer by itself."""

import asyncio
from contextlib import aclosing, asynccontextmanager, closing
from unittest.mock import AsyncMock

import anyio
import h2.config
import h2.connection
import h2.events
import pytest
from support.api.exec_tasks import USER, run, with_tasks
from support.api.fake_replicas import FakeStream
from support.api.scripted import FixedAuth, served
from support.waiting import eventually_async

from ffd.api.auth.forwarding import Forwarding, TrustedProxies
from ffd.api.limits import ApiLimits
from ffd.client.client import Client
from ffd.errors import FfdError, Refusal, Unanswered, Unavailable
from ffd.proto.ffd.v1 import exec_pb2
from ffd.proto.ffd.v1 import workflows_pb2 as pb
from ffd.proto.ffd.v1.workflows_grpc import WorkflowsStub
from ffd.protocol import heartbeats

pytestmark = [pytest.mark.anyio, pytest.mark.process]

GRPC = {":status": "200", "content-type": "application/grpc"}
EMPTY_MESSAGE = bytes(5)
HALF_A_MESSAGE = b"\0\0\0\0\x08half"


@asynccontextmanager
async def fake_proxy(*frames):
    """Answer each call with `frames`, which are dicts of headers or bytes. Yield a client and the requests' paths."""
    paths, handlers = [], []

    async def serve(reader, writer):
        handlers.append(asyncio.current_task())
        link = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False, header_encoding="ascii"))
        link.initiate_connection()
        with closing(writer):
            while data := await reader.read(1 << 16):
                for event in link.receive_data(data):
                    if isinstance(event, h2.events.RequestReceived):
                        paths.append(dict(event.headers)[":path"])
                    elif isinstance(event, h2.events.StreamEnded):
                        for count, frame in enumerate(frames, 1):
                            send = link.send_data if isinstance(frame, bytes) else link.send_headers
                            content = frame if isinstance(frame, bytes) else list(frame.items())
                            send(event.stream_id, content, end_stream=count == len(frames))
                writer.write(link.data_to_send())

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        async with await Client.connect(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}") as client:
            client._connection.reconnect_timeout_s = 0
            yield client, paths
        await asyncio.gather(*handlers, return_exceptions=True)


async def read_stream(client):
    link = client._connection
    with anyio.fail_after(60):
        async with link.subscribe(WorkflowsStub, "Watch", pb.WatchRequest(), link.retry_budget()) as responses:
            return [response async for response in responses]


@pytest.mark.parametrize(
    "frames",
    [
        [GRPC],
        [GRPC, EMPTY_MESSAGE],
        [GRPC, EMPTY_MESSAGE, {"x-proxy": "1"}],
        [GRPC, HALF_A_MESSAGE],
        [GRPC, HALF_A_MESSAGE, {"grpc-status": "0"}],
        [GRPC, HALF_A_MESSAGE, {"grpc-status": "14"}],
    ],
)
async def test_a_response_that_is_cut_off_can_be_retried(frames):
    async with fake_proxy(*frames) as (client, _):
        with pytest.raises(Unanswered, match="the proxy at"):
            await read_stream(client)
        assert client._connection._reached  # even if this was the client's first call


async def test_empty_frames_and_headers_beyond_ascii_are_harmless():
    frames = {**GRPC, "x-city": "Zürich"}, b"", EMPTY_MESSAGE[:2], b"", EMPTY_MESSAGE[2:], {"grpc-status": "0"}
    async with fake_proxy(*frames) as (client, _):
        assert len(await read_stream(client)) == 1


async def test_the_daemon_accepts_a_header_beyond_ascii(tmp_path, monkeypatch):
    monkeypatch.setattr("grpclib.client.encode_metadata", lambda metadata: [("x-user", "José")])
    async with served(tmp_path) as daemon, daemon.client() as client:
        assert (await client.status()).role == "leader"


@pytest.mark.parametrize(
    ("headers", "kind", "hint"),
    [
        ({**GRPC, "grpc-status": "12"}, Unavailable, "forwards paths"),
        ({**GRPC, "grpc-status": "7", "grpc-message": "RBAC: access denied"}, Refusal, "leave sign-on to the daemon"),
        ({**GRPC, "grpc-status": "16"}, Refusal, "leave sign-on to the daemon"),
        ({**GRPC, "grpc-status": "14", "grpc-message": "upstream request timeout"}, Unanswered, "may have succeeded"),
        ({":status": "302", "location": "/sign-in"}, Unavailable, "leave sign-on to the daemon"),
    ],
)
async def test_a_proxys_own_response_names_the_proxy(headers, kind, hint):
    async with fake_proxy(headers) as (client, _):
        with pytest.raises(kind, match="the proxy at") as raised:
            await read_stream(client)
    assert hint in raised.value.hint


@pytest.mark.parametrize(("path", "status"), [("/readyz", b"200"), ("/healthz", b"200"), ("/api/v1/whoami", b"403")])
async def test_only_a_health_check_may_omit_the_host(tmp_path, path, status):
    async with served(tmp_path) as daemon, await anyio.connect_unix(daemon.unix.removeprefix("unix:")) as link:
        await link.send(f"GET {path} HTTP/1.0\r\n\r\n".encode())
        assert (await link.receive()).split()[1] == status


async def test_stopping_a_daemon_fails_without_a_route():
    async with fake_proxy({":status": "404"}) as (client, _):
        with pytest.raises(Unavailable, match="404"):
            await client.stop_daemon()


@pytest.mark.safety
async def test_an_unanswered_request_to_stop_is_not_repeated():
    async with fake_proxy({":status": "502"}) as (client, paths):
        client._connection._timeout_s = client._connection.reconnect_timeout_s = 0.5
        await client.stop_daemon()
    assert paths.count("/ffd.v1.Cluster/Stop") == 1


@pytest.fixture
def muted(monkeypatch):
    """Return a set. The sides that a test adds to it, "client" or "server", send no heartbeats."""
    sides, send_heartbeats = set(), heartbeats.Sender.send_heartbeats

    async def send_unless_muted(self, interval_s):
        if type(self._stream).__module__.removeprefix("grpclib.") not in sides:
            await send_heartbeats(self, interval_s)

    monkeypatch.setattr(heartbeats.Sender, "send_heartbeats", send_unless_muted)
    monkeypatch.setattr(heartbeats, "MIN_CHECK_S", 0.1)
    return sides


@pytest.fixture
async def forwarded(tmp_path, monkeypatch):
    """Serve a running task to clients that all seem to be behind a proxy."""
    monkeypatch.setattr(TrustedProxies, "inspect", lambda *arguments: Forwarding(True))
    async with with_tasks(tmp_path, auth=FixedAuth(USER), limits=ApiLimits(heartbeat_ms=5)) as daemon:
        yield daemon


@pytest.mark.parametrize(("side", "message"), [("client", "no longer heard"), ("server", "heartbeats stopped")])
async def test_a_session_ends_when_either_side_falls_silent(muted, forwarded, side, message):
    muted.add(side)
    with anyio.fail_after(60):
        with pytest.raises(FfdError, match=message):
            await run(forwarded, "hang")
        await eventually_async(lambda: forwarded.engine.runtime.running_count == 0)
    assert len(forwarded.engine.runtime.started) == 1


async def test_ctrl_c_ends_a_terminals_long_wait_for_a_silent_daemon(muted, forwarded, monkeypatch):
    async def keys():
        yield exec_pb2.ExecRequest(stdin=b"\x03")

    muted.add("server")
    monkeypatch.setattr(heartbeats, "SESSION_MISSED_COUNT", 1 << 30)
    first = exec_pb2.ExecRequest(replica={"ref": "llm", "task": "train"}, argv=["hang"], terminal={"rows": 24})
    async with forwarded.client() as client:
        with anyio.fail_after(60), pytest.raises(Unavailable, match="heartbeats stopped"):
            await client._exec(first, keys(), AsyncMock())


async def test_a_stream_ends_when_the_daemon_falls_silent(muted, forwarded):
    muted.add("server")
    async with forwarded.client() as client:
        with pytest.raises(Unanswered, match="heartbeats stopped"):
            await read_stream(client)


@pytest.mark.slow
@pytest.mark.parametrize("input_count", [0, 1000])
async def test_a_session_that_is_idle_or_waits_for_its_reader_continues(muted, forwarded, monkeypatch, input_count):
    async def stdin():
        for _ in range(input_count):
            yield exec_pb2.ExecRequest(stdin=bytes(30_000))

    monkeypatch.setattr(FakeStream, "write", lambda *arguments: anyio.sleep_forever())
    first = exec_pb2.ExecRequest(replica={"ref": "llm", "task": "train"}, argv=["hang"])
    async with forwarded.client() as client, aclosing(stdin()) as requests:
        with anyio.move_on_after(1.5) as waiting:
            await client._exec(first, requests, lambda response: anyio.lowlevel.checkpoint())
    assert waiting.cancelled_caught
