"""Run the same outage cases against every client.

There are four retry loops: for `Client`, for `ffd.connect`, for tasks, which have two transports, and for the blocking
clients of the task wrapper and of blobs. Each test is one outage case, and runs once per entry of CLIENTS against the
real API server with a scripted engine.
"""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

import anyio
import h2.config
import h2.connection
import h2.events
import h2.exceptions
import pytest
from support.api.scripted import HELLO, KEY, ScriptedEngine, Served, served

from ffd.api.auth.authz import TokenMinter
from ffd.client.client import Client
from ffd.core.model import AttemptId
from ffd.errors import Refusal, Unavailable
from ffd.runner.daemon_link import DaemonLink
from ffd.sdk import calls, run_calls
from ffd.sdk.blob_store.client import BlobClient
from ffd.sdk.context import read_env
from ffd.sdk.retry import SystemClock
from ffd.sdk.task_api import link
from ffd.sdk.task_api.json_transport import JsonTransport
from ffd.sdk.task_api.stop import StopNotice
from ffd.sdk.task_api.transport import Transport

LONG_S = 20.0  # a deadline that a passing test never reaches
SHORT_S = 0.5  # a deadline that the test waits for

Write = Callable[[], Awaitable[object]]  # submits a workflow, or sets a task output
Connect = Callable[[str, float], AbstractAsyncContextManager[Write]]


@asynccontextmanager
async def grpc_client(address: str, deadline_s: float) -> AsyncIterator[Write]:
    async with await Client.connect(address, timeout_ms=round(deadline_s * 1000)) as client:
        yield lambda: client.submit(HELLO)


@asynccontextmanager
async def http_client(address: str, deadline_s: float) -> AsyncIterator[Write]:
    client = calls.Calls(address, token="", project="")
    try:
        with patch.multiple(calls, AWAY_S=deadline_s, CALL_S=deadline_s):
            yield lambda: run_calls.submit(client, HELLO.decode(), {}, "", None, None, run_calls.SubmitOptions())
    finally:
        client.cut()


def task_env(address: str) -> dict[str, str]:
    token = TokenMinter(KEY, time.time).mint(AttemptId(1, "hi", 0, 1), time.time() + 600)
    return {"FFD_ADDRESS": address, "FFD_TOKEN": token, "FFD_TASK": "hi"}


@asynccontextmanager
async def task_client(transport: type[link.Wire], address: str, deadline_s: float) -> AsyncIterator[Write]:
    env, clock = read_env(task_env(address)), SystemClock()
    client = link.Link(env, clock, StopNotice(""), try_timeout_s=deadline_s)
    try:
        with patch.object(link, "kind_of_wire", return_value=transport):
            yield lambda: client.call(
                lambda wire, timeout_s: wire.set_output("loss", "0.5", timeout_s), clock.now_s() + deadline_s
            )
    finally:
        await client.close()


@asynccontextmanager
async def wrapper_client(address: str, deadline_s: float) -> AsyncIterator[Write]:
    with patch.dict(os.environ, task_env(address)), patch("ffd.sdk.blob_store.client.SILENCE_S", deadline_s):
        client = DaemonLink()
        client._retries.patience_s = deadline_s  # a real wrapper waits forever
        yield lambda: asyncio.to_thread(client.post, "outputs", {"outputs": {"loss": 0.5}})


@asynccontextmanager
async def blobs_client(address: str, deadline_s: float) -> AsyncIterator[Write]:
    async def write(engine, project, digest, size, pieces):
        await engine.tell(SimpleNamespace(attempt=AttemptId(1, "hi", 0, 1), data=[each async for each in pieces]))

    def project_blobs(engine):
        return SimpleNamespace(write=partial(write, engine), mark_manifest=AsyncMock())

    client = BlobClient(address, "", "default", deadline_s)
    with (
        patch.object(ScriptedEngine, "project_blobs", project_blobs, create=True),
        patch("ffd.sdk.blob_store.client.SILENCE_S", deadline_s),
    ):
        yield lambda: asyncio.to_thread(client.put, b"data", is_manifest=True)


CLIENTS: dict[str, Connect] = {
    "Client": grpc_client,
    "ffd.connect": http_client,
    "task-grpc": partial(task_client, Transport),
    "task-json": partial(task_client, JsonTransport),
    "wrapper": wrapper_client,
    "blobs": blobs_client,
}

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.parametrize("connect", CLIENTS.values(), ids=CLIENTS),
    pytest.mark.slow,
    pytest.mark.process,
]


@pytest.fixture
async def daemon(tmp_path: Path) -> AsyncIterator[Served]:
    async with served(tmp_path) as running:
        yield running


def write_count(engine: ScriptedEngine) -> int:
    """Count the commands and reports that the engine accepted."""
    return len(engine.commands) + len(engine.reports)


def intercept_writes(engine: ScriptedEngine, side_effect: object) -> AsyncMock:
    """Replace the engine's two write methods with one mock, and return the mock."""
    mock = AsyncMock(side_effect=side_effect)
    vars(engine).update(ask=mock, tell=mock)
    return mock


class ReplyDropper:
    """A proxy that drops the connection after the engine applies the second write, so that the reply is lost."""

    def __init__(self, daemon: Served) -> None:
        self.daemon = daemon
        self.dropped = False

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_daemon, to_daemon = await asyncio.open_unix_connection(self.daemon.unix.removeprefix("unix:"))
        await asyncio.gather(self._forward(reader, to_daemon, False), self._forward(from_daemon, writer, True))

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_reply: bool) -> None:
        with closing(writer), suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                if is_reply and write_count(self.daemon.engine) > 1 and not self.dropped:
                    self.dropped = True
                    return
                writer.write(data)


async def test_a_call_waits_for_the_daemon_to_restart(connect: Connect, tmp_path: Path) -> None:
    async with connect(f"unix:{tmp_path}/ffd.sock", LONG_S) as write:
        async with served(tmp_path):
            await write()
        call = asyncio.ensure_future(write())
        await asyncio.wait([call], timeout=0.1)
        assert not call.done()
        async with served(tmp_path) as restarted:
            await call
            assert write_count(restarted.engine) == 1


async def test_a_call_follows_a_standby_to_the_leader(connect: Connect, daemon: Served, tmp_path: Path) -> None:
    async with (
        served(tmp_path, listen=(f"unix:{tmp_path}/standby.sock",)) as standby,
        connect(standby.unix, LONG_S) as write,
    ):
        redirects = intercept_writes(standby.engine, Unavailable("standing by", hint=daemon.unix))
        await write()
        await write()
    assert write_count(daemon.engine) == 2
    assert redirects.await_count == 1  # the client remembers the leader


@pytest.mark.ci_cases(2)
@pytest.mark.safety
async def test_a_retry_after_a_lost_reply_is_idempotent(connect: Connect, daemon: Served, tmp_path: Path) -> None:
    proxy, path = ReplyDropper(daemon), tmp_path / "proxy.sock"
    async with await asyncio.start_unix_server(proxy.serve, path), connect(f"unix:{path}", LONG_S) as write:
        await write()  # outside tasks, clients retry only if the daemon has answered before
        await write()
    assert proxy.dropped
    if connect in (grpc_client, http_client):
        assert len(daemon.engine.pages) == 2  # the retry reused the idempotency key
    else:
        _, original, retried = daemon.engine.reports
        assert retried == original  # setting an output to the same value again has no effect


async def test_a_permanent_error_is_not_retried(connect: Connect, daemon: Served) -> None:
    writes = intercept_writes(daemon.engine, Refusal("too large", code="limit", field="size", hint="send less"))
    async with connect(daemon.unix, LONG_S) as write:
        with pytest.raises(Refusal, match="too large") as raised:
            await write()
    assert (raised.value.code, raised.value.field, raised.value.hint) == ("limit", "size", "send less")
    assert writes.await_count == 1


async def test_a_retry_waits_for_as_long_as_the_daemon_asks(connect: Connect, daemon: Served) -> None:
    limited, times = Unavailable("too many requests"), []
    limited.retry_after_ms = 300

    async def reject_once(*arguments: object) -> None:
        times.append(time.monotonic())
        raise limited if len(times) == 1 else Refusal("enough")

    intercept_writes(daemon.engine, reject_once)
    async with connect(daemon.unix, LONG_S) as write:
        with pytest.raises(Refusal, match="enough"):
            await write()
    assert times[1] - times[0] >= 0.29


async def never_answer(*arguments: object) -> None:
    await anyio.sleep_forever()


@pytest.mark.parametrize("outage", [Unavailable("no leader yet"), never_answer], ids=["unavailable", "hanging"])
async def test_a_call_fails_at_its_deadline(connect: Connect, daemon: Served, outage: object) -> None:
    writes = intercept_writes(daemon.engine, outage)
    async with connect(daemon.unix, SHORT_S) as write:
        with anyio.fail_after(LONG_S), pytest.raises(Unavailable):
            await write()
    writes.assert_awaited()
    assert asyncio.current_task().cancelling() == 0


def reset_stream(connection: h2.connection.H2Connection, stream_id: int) -> None:
    connection.reset_stream(stream_id)


def go_away(connection: h2.connection.H2Connection, stream_id: int) -> None:
    connection.close_connection()


def reset_and_go_away(connection: h2.connection.H2Connection, stream_id: int) -> None:
    connection.reset_stream(stream_id)
    connection.close_connection()


def fail_and_go_away(connection: h2.connection.H2Connection, stream_id: int) -> None:
    unavailable = [(":status", "200"), ("content-type", "application/grpc"), ("grpc-status", "14")]
    connection.send_headers(stream_id, unavailable, end_stream=True)
    connection.close_connection()


@pytest.mark.parametrize("interrupt", [reset_stream, go_away, reset_and_go_away, fail_and_go_away])
async def test_an_interrupted_call_leaves_its_caller_uncancelled(connect: Connect, tmp_path: Path, interrupt) -> None:
    """grpclib interrupts a call by cancelling its asyncio task, sometimes more than once, and never undoes that.

    The HTTP/2 server here behaves like a proxy that restarts. HTTP/1.1 clients only see it close their connection.
    """

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
        connection.initiate_connection()
        with closing(writer), suppress(ConnectionError, h2.exceptions.ProtocolError):
            while data := await reader.read(1 << 16):
                for event in connection.receive_data(data):
                    if isinstance(event, h2.events.StreamEnded):
                        interrupt(connection, event.stream_id)
                writer.write(connection.data_to_send())

    path = tmp_path / "proxy.sock"
    async with await asyncio.start_unix_server(serve, path), connect(f"unix:{path}", SHORT_S) as write:
        with pytest.raises(Unavailable):
            await write()
    assert asyncio.current_task().cancelling() == 0
