"""Tests that gRPC addresses also serve HTTP/1.1, with the same authentication and limits."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import anyio
import pytest
from support.api.scripted import ScriptedEngine, Served, served

from ffd._api.connections import protocol_sniffer
from ffd._api.connections.listen import Tls
from ffd._api.limits import ApiLimits
from ffd.core.model import AttemptId
from ffd.errors import Unavailable

pytestmark = [pytest.mark.anyio, pytest.mark.process]
ATTEMPT = AttemptId(1, "t", 0, 1)
W = "/api/v1/workflows"
TASK = "/api/v1/task"


@asynccontextmanager
async def http_session(daemon: Served) -> AsyncIterator[aiohttp.ClientSession]:
    """Open an HTTP/1.1 session on the gRPC Unix socket."""
    path = daemon.unix.removeprefix("unix:")
    async with aiohttp.ClientSession("http://localhost", connector=aiohttp.UnixConnector(path)) as session:
        yield session


def bearer(daemon: Served) -> dict[str, str]:
    return {"Authorization": f"Bearer {daemon.task_token(ATTEMPT)}"}


async def test_http_and_grpc_are_served_on_one_address(tmp_path: Path) -> None:
    async with served(tmp_path, http=()) as daemon, daemon.client() as client, http_session(daemon) as session:
        daemon.engine.add("a")
        async with session.get(W) as reply:
            assert [page["handle"] for page in (await reply.json())["workflows"]] == ["a.1"]
        assert [page.handle for page in await client.list()] == ["a.1"]


async def test_task_calls_work_over_http(tmp_path: Path) -> None:
    async with served(tmp_path, http=()) as daemon, http_session(daemon) as session:
        daemon.engine.add("a")
        outputs = {"json": {"outputs": {"loss": 1}}}
        async with session.post(f"{TASK}/outputs", **outputs) as reply:
            assert (reply.status, (await reply.json())["code"]) == (401, "unauthenticated")
        async with session.post(f"{TASK}/outputs", **outputs, headers=bearer(daemon)) as reply:
            assert reply.status == 204
        assert [(report.attempt, report.outputs) for report in daemon.engine.reports] == [(ATTEMPT, {"loss": 1})]
        daemon.engine.superseded.add(ATTEMPT)
        async with session.post(f"{TASK}/outputs", **outputs, headers=bearer(daemon)) as reply:
            assert (reply.status, (await reply.json())["code"]) == (409, "superseded")
        async with session.get(W, headers=bearer(daemon)) as reply:
            assert (reply.status, (await reply.json())["code"]) == (403, "forbidden")


async def test_oversized_body_error_names_the_limit(tmp_path: Path) -> None:
    async with (
        served(tmp_path, http=(), limits=ApiLimits(message_bytes=100)) as daemon,
        http_session(daemon) as session,
    ):
        body: dict[str, Any] = {"json": {"value": {"text": "x" * 100}}, "headers": bearer(daemon)}
        async with session.put(f"{TASK}/checkpoint", **body) as reply:
            assert (reply.status, (await reply.json())["field"]) == (413, "limits.message_bytes")


async def test_http_and_grpc_share_the_connection_limit(tmp_path: Path) -> None:
    async with (
        served(tmp_path, http=(), limits=ApiLimits(connections_count=2)) as daemon,
        http_session(daemon) as session,
    ):
        async with daemon.client() as client:
            await client.status()
            async with session.get("/api/v1/whoami") as reply:
                assert reply.status == 200
            async with daemon.client(timeout_ms=500) as other:
                with pytest.raises(Unavailable, match="connections_count"):
                    await other.status()
        async with http_session(daemon) as another, another.get("/healthz") as reply:  # a slot is free again
            assert reply.status == 200


async def test_protocol_is_detected_when_bytes_arrive_one_at_a_time(tmp_path: Path) -> None:
    """POST and PUT start with the same byte as the HTTP/2 preface."""
    async with served(tmp_path, http=()) as daemon:
        for request in (b"POST /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n", b"GET /healthz HTTP/1.0\r\n\r\n"):
            reader, writer = await asyncio.open_unix_connection(daemon.unix.removeprefix("unix:"))
            for byte in request:
                writer.write(bytes([byte]))
                await writer.drain()
            with anyio.fail_after(10):
                assert (await reader.readline()).startswith(b"HTTP/1.")
            writer.close()


async def test_silent_connection_is_closed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(protocol_sniffer, "IDLE_TIMEOUT_S", 0.01)
    async with served(tmp_path, http=()) as daemon:
        reader, writer = await asyncio.open_unix_connection(daemon.unix.removeprefix("unix:"))
        with anyio.fail_after(10):
            assert await reader.read() == b""
        writer.close()


async def test_barrier_has_no_request_timeout_but_ends_on_shutdown(tmp_path: Path) -> None:
    engine = ScriptedEngine(tmp_path)
    statuses: list[int] = []

    async def arrive(daemon: Served, session: aiohttp.ClientSession) -> None:
        async with session.post(f"{TASK}/barrier", json={"rank": 1, "name": "b"}, headers=bearer(daemon)) as reply:
            statuses.append(reply.status)

    async with (
        served(tmp_path, http=(), engine=engine, limits=ApiLimits(request_ms=20)) as daemon,
        http_session(daemon) as session,
        anyio.create_task_group() as group,
    ):
        group.start_soon(arrive, daemon, session)
        await engine.watching.wait()
        engine.hold = anyio.Event()
        async with session.post(W, json={"tasks": {"a": {"run": "true"}}}) as reply:
            assert reply.status == 503  # other requests still time out
        assert statuses == []
        await daemon.server.aclose(grace_ms=1_000)
    assert statuses == [503]


async def test_tls_request_with_a_token_may_use_any_host_name(tmp_path: Path, certificate: Tls) -> None:
    """A malicious web page cannot know the token, so the Host header need not be in `allowed_hosts`."""
    trusted = ssl.create_default_context(cafile=certificate.cert_file)
    trusted.set_alpn_protocols(["http/1.1"])
    async with served(tmp_path, listen=("grpcs://127.0.0.1:0",), http=(), tls=certificate) as daemon:
        address = daemon.server.addresses[0].replace("grpcs", "https")
        named = {"Host": "head-node"}
        async with aiohttp.ClientSession(address, connector=aiohttp.TCPConnector(ssl=trusted)) as session:
            async with session.get(f"{TASK}/checkpoint", headers={**named, **bearer(daemon)}) as reply:
                assert reply.status == 200
            async with session.get("/healthz", headers=named) as reply:
                assert (reply.status, (await reply.json())["field"]) == (403, "Host")
