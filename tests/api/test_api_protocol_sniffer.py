"""HTTP/1.1 on the addresses of gRPC: the same API, gate and limits, whoever comes by which."""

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
from scripted import ScriptedEngine, Served, served

from ffd.api import protocol_sniffer
from ffd.api.limits import ApiLimits
from ffd.api.listen import Tls
from ffd.core.model import AttemptId
from ffd.errors import Unavailable

pytestmark = pytest.mark.anyio
ATTEMPT = AttemptId(1, "t", 0, 1)
W = "/api/v1/workflows"
TASK = "/api/v1/task"


@asynccontextmanager
async def by_http(found: Served) -> AsyncIterator[aiohttp.ClientSession]:
    """HTTP/1.1 over the unix socket that gRPC is on."""
    path = found.unix.removeprefix("unix:")
    async with aiohttp.ClientSession("http://localhost", connector=aiohttp.UnixConnector(path)) as session:
        yield session


def bearer(found: Served) -> dict[str, str]:
    return {"Authorization": f"Bearer {found.task_token(ATTEMPT)}"}


async def test_both_are_served_on_one_address(tmp_path: Path) -> None:
    async with served(tmp_path, http=()) as found, found.client() as client, by_http(found) as session:
        found.engine.add("a")
        async with session.get(W) as reply:
            assert [page["handle"] for page in (await reply.json())["workflows"]] == ["a.1"]
        assert [page.handle for page in await client.list()] == ["a.1"]


async def test_tasks_call_as_over_grpc(tmp_path: Path) -> None:
    async with served(tmp_path, http=()) as found, by_http(found) as session:
        found.engine.add("a")
        outputs = {"json": {"outputs": {"loss": 1}}}
        async with session.post(f"{TASK}/outputs", **outputs) as reply:
            assert (reply.status, (await reply.json())["code"]) == (401, "unauthenticated")
        async with session.post(f"{TASK}/outputs", **outputs, headers=bearer(found)) as reply:
            assert reply.status == 204
        assert [(told.attempt, told.outputs) for told in found.engine.told] == [(ATTEMPT, {"loss": 1})]
        found.engine.superseded.add(ATTEMPT)
        async with session.post(f"{TASK}/outputs", **outputs, headers=bearer(found)) as reply:
            assert (reply.status, (await reply.json())["code"]) == (409, "superseded")
        async with session.get(W, headers=bearer(found)) as reply:
            assert (reply.status, (await reply.json())["code"]) == (403, "forbidden")


async def test_a_body_over_the_limit_is_refused_by_name(tmp_path: Path) -> None:
    async with served(tmp_path, http=(), limits=ApiLimits(message_bytes=100)) as found, by_http(found) as session:
        body: dict[str, Any] = {"json": {"value": {"text": "x" * 100}}, "headers": bearer(found)}
        async with session.put(f"{TASK}/checkpoint", **body) as reply:
            assert (reply.status, (await reply.json())["field"]) == (413, "limits.message_bytes")


async def test_connections_of_both_kinds_are_counted_together(tmp_path: Path) -> None:
    async with served(tmp_path, http=(), limits=ApiLimits(connections_count=2)) as found, by_http(found) as session:
        async with found.client() as client:
            await client.status()
            async with session.get("/healthz") as reply:
                assert reply.status == 200
            async with found.client() as other:
                with pytest.raises(Unavailable):
                    await other.status()
        async with by_http(found) as another, another.get("/healthz") as reply:  # there is room again
            assert reply.status == 200


async def test_first_bytes_may_come_one_by_one(tmp_path: Path) -> None:
    """POST and PUT begin as HTTP/2 does."""
    async with served(tmp_path, http=()) as found:
        for request in (b"POST /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n", b"GET /healthz HTTP/1.0\r\n\r\n"):
            reader, writer = await asyncio.open_unix_connection(found.unix.removeprefix("unix:"))
            for byte in request:
                writer.write(bytes([byte]))
                await writer.drain()
            with anyio.fail_after(10):
                assert (await reader.readline()).startswith(b"HTTP/1.")
            writer.close()


async def test_who_says_nothing_is_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(protocol_sniffer, "IDLE_TIMEOUT_S", 0.01)
    async with served(tmp_path, http=()) as found:
        reader, writer = await asyncio.open_unix_connection(found.unix.removeprefix("unix:"))
        with anyio.fail_after(10):
            assert await reader.read() == b""
        writer.close()


async def test_who_waits_for_others_has_no_time_limit_but_ends_with_the_server(tmp_path: Path) -> None:
    engine = ScriptedEngine(tmp_path)
    statuses: list[int] = []

    async def arrive(found: Served, session: aiohttp.ClientSession) -> None:
        async with session.post(f"{TASK}/barrier", json={"rank": 1, "name": "b"}, headers=bearer(found)) as reply:
            statuses.append(reply.status)

    async with (
        served(tmp_path, http=(), engine=engine, limits=ApiLimits(request_ms=20)) as found,
        by_http(found) as session,
        anyio.create_task_group() as group,
    ):
        group.start_soon(arrive, found, session)
        await engine.watching.wait()
        engine.hold = anyio.Event()
        async with session.post(W, json={"tasks": {"a": {"run": "true"}}}) as reply:
            assert reply.status == 503  # the time limit of others
        assert statuses == []
        await found.server.aclose(grace_ms=1_000)
    assert statuses == [503]


async def test_over_tls_and_by_any_name_with_a_token(tmp_path: Path, certificate: Tls) -> None:
    """No web page knows the token, so the Host need not be one of `allowed_hosts`."""
    trusted = ssl.create_default_context(cafile=certificate.cert_file)
    trusted.set_alpn_protocols(["http/1.1"])
    async with served(tmp_path, listen=("grpcs://127.0.0.1:0",), http=(), tls=certificate) as found:
        address = found.server.addresses[0].replace("grpcs", "https")
        named = {"Host": "head-node"}
        async with aiohttp.ClientSession(address, connector=aiohttp.TCPConnector(ssl=trusted)) as session:
            async with session.get(f"{TASK}/checkpoint", headers={**named, **bearer(found)}) as reply:
                assert reply.status == 200
            async with session.get("/healthz", headers=named) as reply:
                assert (reply.status, (await reply.json())["field"]) == (403, "Host")
