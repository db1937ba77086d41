"""The division of `limits.connections_count` between teams."""

import asyncio
import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from support.api.shared_daemon import shared_daemon

from ffd.api.connections.listen import tcp_descriptors_count
from ffd.api.connections.team_connections import TeamConnections
from ffd.api.server import ApiServer
from ffd.errors import Unavailable
from ffd.host.config.limits import Limits

pytestmark = [pytest.mark.anyio, pytest.mark.process]


class Pool:
    """A client that opens a new connection for each request, and keeps it open."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.writers: list[asyncio.StreamWriter] = []
        self.last_head = b""

    async def get(self, token: str, path: str = "/api/v1/workflows", source: str = "127.0.0.1") -> int:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port, local_addr=(source, 0))
        self.writers.append(writer)
        writer.write(f"HEAD {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n".encode())
        self.last_head = await reader.readuntil(b"\r\n\r\n")
        return int(self.last_head.split()[1])


@asynccontextmanager
async def pool_for(directory: Path, scheme: str) -> AsyncIterator[Pool]:
    async with shared_daemon(directory) as shared:
        options: dict[str, Any] = {
            "auth": shared.auth,
            "tokens": shared.minter,
            "stop": shared.daemon.stop,
            "listen": [],
        }
        options["http" if scheme == "http" else "listen"] = [f"{scheme}://127.0.0.1:0"]
        server = ApiServer(shared.daemon.engine, limits=Limits(connections_count=4), **options)
        await server.start()
        pool = Pool(int(server.addresses[0].rpartition(":")[2]))
        try:
            yield pool
        finally:
            for writer in pool.writers:
                writer.close()
            await server.aclose()


@pytest.mark.parametrize("scheme", ["grpc", "http"])
async def test_one_team_cannot_occupy_all_connections(tmp_path: Path, scheme: str) -> None:
    async with pool_for(tmp_path, scheme) as pool:
        assert [await pool.get("token-ana") for _ in range(12)] == [200] * 4 + [429] * 8
        assert b"Retry-After: 1\r\n" in pool.last_head
        assert await pool.get("", "/healthz") == 200
        assert [await pool.get("token-old-operator") for _ in range(3)] == [200, 200, 429]


@pytest.mark.parametrize("scheme", ["grpc", "http"])
async def test_a_burst_from_one_address_leaves_room_for_another(tmp_path: Path, scheme: str) -> None:
    async with pool_for(tmp_path, scheme) as pool:
        assert [await pool.get("", "/healthz") for _ in range(4)] == [200] * 4
        assert await pool.get("token-ana", source="127.0.0.2") == 200


class Transport(asyncio.Transport):
    def is_closing(self) -> bool:
        return False


def connect(connections: TeamConnections, team: str, listener: str = "tcp", is_task: bool = False) -> Transport:
    transport = Transport({})
    connections.anonymous.add(transport, listener)
    connections.admit(transport, team, is_task=is_task)
    return transport


def test_only_open_connections_of_the_same_listener_count() -> None:
    connections = TeamConnections(1)
    opened = [connect(connections, "research"), connect(connections, "research", "unix")]
    with pytest.raises(Unavailable, match="your team has 1"):
        connect(connections, "research")
    connections.admit(opened[0], "research")
    connections.release(opened[0])
    assert connect(connections, "research") not in connections.anonymous


def test_a_connection_counts_for_its_team_once_that_is_known() -> None:
    """A status request does not read the caller's stored roles."""
    connections = TeamConnections(2)
    opened = [connect(connections, team) for team in ("research", "research", "")]
    with pytest.raises(Unavailable, match="your team has 2"):
        connections.admit(opened[2], "research")
    assert opened[2] in connections.anonymous


def fill(connections: TeamConnections, team: str) -> int:
    """Connect tasks of `team` until one is rejected, and return how many were admitted."""
    for number in itertools.count():
        try:
            connect(connections, team, is_task=True)
        except Unavailable:
            return number
    raise AssertionError


@pytest.mark.parametrize("files_count", [1_024, 20_000, 524_288])
def test_tasks_leave_room_and_file_descriptors_for_people(files_count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("resource.getrlimit", lambda kind: (files_count, files_count))
    connections = TeamConnections(Limits().connections_count)
    counts = [fill(connections, team) for team in ("a", "b", "c", "d", "e")]
    assert counts[0] >= 8_192 or files_count == 1_024
    assert counts[1] > 0 and sum(counts) < 0.81 * tcp_descriptors_count()
    assert connections.make_room("tcp", sum(counts) + 1)
    assert connect(connections, "a") not in connections.anonymous
