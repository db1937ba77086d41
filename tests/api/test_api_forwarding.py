"""Tests for addresses and forwarded requests that need no real proxy. See also `test_real_nginx_api.py`."""

import socket
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import anyio
import pytest
from grpclib.exceptions import GRPCError
from multidict import CIMultiDict
from support.api.scripted import channel, served

from ffd.api.auth.forwarding import FORWARDING_HEADERS, TrustedProxies
from ffd.api.connections.listen import GRPC_SCHEMES, parse_listen_address
from ffd.api.limits import ApiLimits
from ffd.client import connection
from ffd.client.client import Client
from ffd.errors import Refusal, Unavailable, WrongSettings
from ffd.host.config import settings
from ffd.portable.addresses import canonical_address, endpoint_of, forward_proxy
from ffd.portable.credentials import LoginFile
from ffd.proto.ffd.v1 import workflows_pb2 as pb
from ffd.proto.ffd.v1.workflows_grpc import WorkflowsStub
from ffd.protocol.address import parse_address
from ffd.sdk.context import _check_address
from ffd.sdk.target import Target

pytestmark = [pytest.mark.anyio, pytest.mark.process, pytest.mark.safety]


@pytest.mark.parametrize(
    ("text", "canonical", "authority"),
    [
        ("https://example.com", "grpcs://example.com:443", "example.com"),
        ("https://example.com:8443/", "grpcs://example.com:8443", "example.com:8443"),
        ("grpcs://example.com/ML/ffd/", "grpcs://example.com:443/ML/ffd", "example.com"),
        ("http://[::1]/a", "grpc://[::1]:80/a", "[::1]"),
        ("grpc://head:443", "grpc://head:443", "head:443"),
    ],
)
def test_all_clients_read_an_address_alike(text: str, canonical: str, authority: str) -> None:
    assert canonical_address(text) == canonical_address(str(parse_address(text))) == canonical
    assert LoginFile(text).address == canonical
    assert endpoint_of(_check_address(text)).authority == authority


@pytest.mark.parametrize(
    "text",
    ["head", "https://", "ftp://a", "https://a:65536", "https://u:p@a", "https://a/b?c", "https://a/b c", "https://a/..",
     "https://a//b", "https://a/b\n"],
)  # fmt: skip
def test_all_clients_reject_an_invalid_address(text: str) -> None:
    for parse in (parse_address, _check_address):
        with pytest.raises(Refusal, match="address"):
            parse(text)


@pytest.mark.parametrize("text", ["grpc://localhost", "grpc://localhost:1/ffd", "http://localhost:1"])
def test_a_listener_has_a_port_and_no_prefix(text: str) -> None:
    with pytest.raises(WrongSettings, match="invalid address"):
        parse_listen_address(text, GRPC_SCHEMES, None, False)


def test_the_sdk_never_leaves_tls_for_a_redirect() -> None:
    target = Target("https://example.com/ffd")
    for hint, expected in (
        ("grpc://head:1", "https://example.com/ffd"),
        ("grpcs://0.0.0.0:7443", "grpcs://example.com:7443"),
        ("grpcs://example.com:443/ffd", "https://example.com/ffd"),
    ):
        target.fault(False, "unavailable", "standby", hint, "")
        assert target.address == expected


def test_which_addresses_use_https_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("https_proxy", "http://gateway:3128")
    monkeypatch.setenv("no_proxy", ".lab.example, 10.0.0.0/8")
    direct = ["grpcs://example.com", "https://a.lab.example", "https://10.1.2.3", "https://localhost", "https://[::1]"]
    assert not any(forward_proxy(endpoint_of(each)) for each in direct)
    assert all(forward_proxy(endpoint_of(each)) for each in ("https://example.com", "https://192.0.2.1"))


@pytest.mark.parametrize(
    ("peer", "values", "expected"),
    [
        ("10.0.0.5", ["192.0.2.1, 198.51.100.7", "10.0.0.9"], (True, "198.51.100.7")),
        ("::ffff:10.0.0.5", ["198.51.100.7:4711"], (True, "198.51.100.7")),
        ("10.0.0.5", ["[2001:db8::1%text]:4711"], (True, "2001:db8::1")),
        ("10.0.0.5", ["192.0.2.1, unknown, 10.0.0.9"], (True, "10.0.0.9")),
        ("10.0.0.5", [], (True, "10.0.0.5")),
        ("127.0.0.1", ["198.51.100.7"], (True, "")),
        ("127.0.0.1", [], (False, "")),
    ],
)
def test_only_a_trusted_proxy_names_the_client(peer: str, values: list[str], expected: tuple[bool, str]) -> None:
    transport = SimpleNamespace(get_extra_info=lambda name: (peer, 1))
    headers = CIMultiDict(("X-Forwarded-For", value) for value in values)
    assert TrustedProxies(["10.0.0.0/8"]).inspect(transport, headers) == expected


@pytest.mark.parametrize("network", ["proxy.example.com", "10.0.0.1/8", ""])
def test_an_invalid_trusted_proxy_is_reported(network: str) -> None:
    with pytest.raises(Refusal, match=r"daemon\.trusted_proxies: expected an IP address"):
        settings.build({"daemon": {"trusted_proxies": [network]}}, "ffd.toml")


async def test_a_forwarded_request_is_never_the_daemons_user(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, aiohttp.ClientSession(daemon.http) as http, channel(daemon) as link:
        for name in FORWARDING_HEADERS:
            for headers, status in (({}, 200), ({name: "192.0.2.1"}, 401)):  # on the same connection
                async with http.get("/api/v1/whoami", headers=headers) as response:
                    assert response.status == status
            await WorkflowsStub(link).List(pb.ListRequest())
            with pytest.raises(GRPCError, match="a request through a proxy needs a token"):
                await WorkflowsStub(link).List(pb.ListRequest(), metadata={name: "192.0.2.1"})


async def test_each_client_of_a_trusted_proxy_has_its_own_limit_of_failed_logins(tmp_path: Path) -> None:
    options = {"limits": ApiLimits(failed_logins_count=1), "trusted_proxies": ["127.0.0.1"]}
    async with served(tmp_path, **options) as daemon, aiohttp.ClientSession(daemon.http) as http:
        for client, status in (("192.0.2.1", 401), ("192.0.2.1", 429), ("192.0.2.2", 401), ("", 401)):
            async with http.get("/api/v1/whoami", headers={"X-Forwarded-For": client} if client else {}) as response:
                assert response.status == status


async def test_only_a_client_that_asks_gets_heartbeats(tmp_path: Path) -> None:
    async with served(tmp_path, limits=ApiLimits(heartbeat_ms=1)) as daemon, channel(daemon) as link:
        watch = WorkflowsStub(link).Watch
        async with watch.open() as old, watch.open(metadata={"ffd-heartbeats": "1"}) as new:
            for stream in (old, new):
                await stream.send_message(pb.WatchRequest(token="0.0"))
            for _ in range(5):
                assert not (await new.recv_message()).ByteSize()
            daemon.engine.commit({"kind": "X", "workflow": 1})
            assert (await old.recv_message()).token
            for stream in (old, new):
                await stream.cancel()


async def test_a_client_returns_from_a_leader_that_it_cannot_reach(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "REDIRECT_CONNECT_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:  # never completes a TLS handshake
        async with await Client.connect("https://127.0.0.1:1/ffd") as client:
            link = client._connection
            link._follow_redirect(f"grpcs://127.0.0.1:{silent.getsockname()[1]}")
            with anyio.fail_after(20), pytest.raises(Unavailable, match="timed out"):
                await client.status()
            assert str(link._address) == "https://127.0.0.1:1/ffd"
