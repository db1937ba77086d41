"""The rules for dead connections that can be checked without waiting for one."""

import asyncio
import socket
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from h2.connection import H2Connection
from support.api.scripted import HELLO, served

from ffd.client import connection as _connection
from ffd.client.connection import Connection
from ffd.errors import Unavailable
from ffd.portable import async_tcp, tcp
from ffd.protocol.address import parse_address

pytestmark = [pytest.mark.anyio, pytest.mark.process]


@pytest.fixture
def anyio_backend():
    return "asyncio"


def test_macos_gets_its_own_option_for_the_first_probe(monkeypatch):
    monkeypatch.setattr(tcp, "sys", SimpleNamespace(platform="darwin"))
    for name in ("TCP_KEEPIDLE", "TCP_KEEPALIVE", "TCP_USER_TIMEOUT"):
        monkeypatch.delattr(socket, name, raising=False)
    link = Mock(family=socket.AF_INET)
    tcp.keep_alive(link, tcp.RESUMABLE)
    link.setsockopt.assert_any_call(socket.IPPROTO_TCP, 0x10, tcp.RESUMABLE.idle_s)
    link.setsockopt.assert_any_call(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


async def test_a_refusal_is_reported_only_if_no_address_accepts(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as live:
        with socket.create_server(("127.0.0.1", 0)) as closed:
            addresses = [(each.family, each.type, 0, "", each.getsockname()) for each in (closed, live)]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: addresses)
        with tcp.connect("both.test", 1, 60) as link:
            assert link.getpeername() == live.getsockname()
        transport, _ = await async_tcp.connect(asyncio.Protocol, "both.test", 1, None)
        assert transport.get_extra_info("peername") == live.getsockname()
        transport.abort()
    with pytest.raises(ConnectionRefusedError):
        tcp.connect("both.test", 1, 60)
    with pytest.raises(ConnectionRefusedError):
        await async_tcp.connect(asyncio.Protocol, "both.test", 1, None)


@pytest.mark.parametrize(("address", "limit_s"), [("grpc://127.0.0.1:1", 300), ("unix:/none.sock", 30)])
async def test_only_a_remote_daemon_is_awaited_through_a_failover(address, limit_s):
    connection = Connection(parse_address(address), "any", 30_000)
    connection.outlast_failovers()
    assert connection.reconnect_timeout_s == limit_s
    assert connection.retry_budget().left_s() == pytest.approx(limit_s, abs=10)


async def test_each_outage_of_a_quiet_stream_is_reported_once(monkeypatch):
    monkeypatch.setattr(_connection, "NOTIFY_AFTER_S", 0)
    connection = Connection(parse_address("unix:/none.sock"), "any", 30_000)
    connection._reached, connection.on_wait = True, Mock()
    budget = connection.retry_budget()
    for outages_count in (1, 2):
        with budget.paused():
            pass
        await budget.wait(Unavailable("lost"))
        await budget.wait(Unavailable("still lost"))
        assert connection.on_wait.call_count == outages_count


async def test_the_client_works_if_h2_renames_its_table_of_frame_handlers(tmp_path, monkeypatch):
    class Renamed(H2Connection):
        def __init__(self, config):
            super().__init__(config)
            self.handlers = vars(self).pop("_frame_dispatch_table")

        def receive_data(self, data):
            self._frame_dispatch_table = self.handlers
            try:
                return super().receive_data(data)
            finally:
                del self._frame_dispatch_table

    monkeypatch.setattr("grpclib.protocol.H2Connection", Renamed)
    async with served(tmp_path) as daemon, daemon.client() as client:
        assert (await client.submit(HELLO)).handle == "hello.1"
