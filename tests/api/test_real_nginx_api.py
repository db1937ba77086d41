"""The client works through nginx, and reports nginx's errors as those of a proxy.

This module also repeats the tests in `REPEATED` that use `daemon.client()`, which then connects through nginx.
"""

import asyncio
import inspect
import os
import re
import socket
import tempfile
from contextlib import aclosing, asynccontextmanager, suppress
from pathlib import Path

import anyio
import pytest
import test_api_client
import test_api_exec
import test_api_live
import test_api_logs
from msgspec.structs import replace
from support.api import scripted
from support.api.exec_tasks import USER, with_tasks
from support.api.scripted import HELLO, FixedAuth, Served, served
from support.servers.certificates import write_certificate
from support.servers.lifecycle import free_ports
from support.servers.nginx import Nginx

import ffd
from ffd.client.client import Client
from ffd.errors import Refusal, Unavailable
from ffd.plugins.auth.local import LocalAuth
from ffd.proto.ffd.v1 import exec_pb2
from ffd.sdk.blob_store.client import BlobClient

pytestmark = [pytest.mark.anyio, pytest.mark.full]

REPEATED = (test_api_client, test_api_exec, test_api_live, test_api_logs)
USES_CLIENT = re.compile(r"\bdaemon\.client\(|\brun\(daemon")
DIRECT_ONLY = (  # these need the daemon's own socket, or have timeouts that are too short for TLS
    "test_a_last_try_that_is_cut_short_does_not_hide_the_outage",
    "test_long_wait_for_a_leader_is_reported_once",
    "test_streams_can_wait_out_an_outage",
    "test_internal_cancellation_does_not_leak_to_the_caller",
    "test_client_fails_over_from_a_hung_leader",
    "test_unanswered_submit_warns_that_it_may_have_succeeded",
    "test_tls_and_tokens",
    "test_short_reconnect_timeout_applies_only_to_an_unreachable_daemon",
    "test_hung_call_does_not_block_shutdown",
)
TOKEN = "token-of-the-owner"
DEFAULTS = (r"client_max_body_size .*", r"large_client_header_buffers .*", r"grpc_buffer_size .*")

globals().update(
    (name, function)
    for module in REPEATED
    for name, function in vars(module).items()
    if name.startswith("test_") and name not in DIRECT_ONLY and USES_CLIENT.search(inspect.getsource(function))
)


class OwnerToken(LocalAuth):
    async def authenticate(self, token, peer):
        return await super().authenticate(*(("", f"unix:uid={os.getuid()}") if token == TOKEN else (token, peer)))


@pytest.fixture(scope="module")
def shared_proxy():
    """Run nginx in front of a symbolic link, which each test points at its own server's socket."""
    with (
        tempfile.TemporaryDirectory() as directory,
        Nginx(Path(directory), f"unix:{directory}/link", prefix="/ffd") as proxy,
    ):
        yield proxy


@pytest.fixture(autouse=True)
def through_nginx(shared_proxy, monkeypatch):
    @asynccontextmanager
    async def client(daemon, **options):
        link = shared_proxy.directory / "link"
        link.unlink(missing_ok=True)
        link.symlink_to(daemon.unix.removeprefix("unix:"))
        async with await Client.connect(shared_proxy.address, **{"token": TOKEN, **options}) as connected:
            yield connected

    monkeypatch.setenv("SSL_CERT_FILE", str(shared_proxy.certificate))
    monkeypatch.setattr(scripted, "LocalAuth", OwnerToken)
    monkeypatch.setattr(Served, "client", client)


@pytest.fixture
def new_proxy(shared_proxy, tmp_path):
    return lambda *upstreams, **options: Nginx(
        tmp_path / "nginx", *upstreams, certificate=shared_proxy.certificate, **options
    )


async def test_calls_and_streams_continue_across_a_reload(tmp_path, shared_proxy):
    async with served(tmp_path) as daemon, daemon.client() as client, aclosing(client.watch(token="0.0")) as pages:
        daemon.engine.commit({"kind": "Before", "workflow": 1})
        await anext(pages)
        client._connection.reconnect_timeout_s = 0  # so that a lost connection is an error
        await anyio.to_thread.run_sync(shared_proxy.reload)
        for _ in range(3):
            daemon.engine.commit({"kind": "After", "workflow": 1})
            assert (await anext(pages)).events[0].kind == "After"
        client._connection.reconnect_timeout_s = 30
        assert (await client.status()).role == "leader"


async def test_concurrent_calls_outlast_the_requests_that_a_connection_may_carry(tmp_path, new_proxy):
    async with served(tmp_path) as daemon:
        with new_proxy(daemon.unix, extra="keepalive_requests 20;") as proxy:  # then nginx sends GOAWAY
            async with await Client.connect(proxy.address, token=TOKEN) as client:
                results = await asyncio.gather(*(client.submit(HELLO) for _ in range(50)))
        assert len({result.handle for result in results}) == len(daemon.engine.commands) == 50


@pytest.mark.safety
async def test_a_command_runs_once_if_the_proxy_alternates_between_a_standby_and_the_leader(tmp_path, new_proxy):
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
    async with with_tasks(tmp_path / "a", auth=FixedAuth(USER)) as leader, served(tmp_path / "b") as standby:
        standby.engine.fail = Unavailable("this daemon is a standby", hint=f"grpcs://127.0.0.1:{free_ports(1)[0]}")
        with new_proxy(leader.unix, standby.unix) as proxy:
            async with await Client.connect(proxy.address, token=TOKEN) as client:
                for count in range(1, 4):
                    first = exec_pb2.ExecRequest(replica={"ref": "llm", "task": "train"}, argv=["true"])
                    await client._exec(first, None, lambda response: anyio.lowlevel.checkpoint())
                    assert len(leader.engine.runtime.started) == count
            for _ in range(2):
                assert await anyio.to_thread.run_sync(ffd.connect(proxy.address, token=TOKEN).runs)


async def test_the_proxy_gives_up_on_a_dead_head_node_before_the_client_does(tmp_path, new_proxy):
    # A listener whose backlog is full drops connection requests, like a machine that is down.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as dead, socket.create_connection(dead.getsockname()):
        async with served(tmp_path) as daemon:
            with new_proxy(f"grpc://127.0.0.1:{dead.getsockname()[1]}", daemon.unix, without=[r"\w+_bind .*"]) as proxy:
                async with await Client.connect(proxy.address, token=TOKEN) as client:
                    assert (await client.status()).role == "leader"
                assert "timed out" in proxy.log()


async def test_the_limits_of_the_default_configuration_are_named(tmp_path, new_proxy):
    async with with_tasks(tmp_path, auth=FixedAuth(replace(USER, permissions=("write", "exec")))) as daemon:
        with new_proxy(daemon.unix, without=DEFAULTS) as proxy:
            async with await Client.connect(proxy.address, token=TOKEN) as client:
                with pytest.raises(Refusal, match=f"the proxy at {proxy.address} .* 413") as raised:
                    await client.submit(HELLO + b"#" * 1_300_000)
                assert "client_max_body_size" in raised.value.hint

                async def stdin():
                    for _ in range(100):
                        yield exec_pb2.ExecRequest(stdin=bytes(30_000))

                first = exec_pb2.ExecRequest(replica={"ref": "llm", "task": "train"}, argv=["hang"])
                with pytest.raises(Unavailable, match=r"the proxy at .* limit on time or size"):
                    await client._exec(first, stdin(), lambda response: anyio.lowlevel.checkpoint())
                tasks = "".join(f"  t{n}: {{run: echo, {'x' * 40}{n}: 1}}\n" for n in range(150))
                with pytest.raises(Refusal, match="unknown field"):
                    await client.submit(f"tasks:\n{tasks}".encode())
            async with await Client.connect(proxy.address, token="x" * 10_000) as client:
                with pytest.raises(Refusal, match=r"the proxy at .* rejected a token of 10,000 characters"):
                    await client.status()
        with new_proxy(daemon.unix) as proxy:
            async with await Client.connect(proxy.address, token="x" * 24_000) as client:
                assert (await client.status()).role == "leader"


@pytest.mark.parametrize(
    ("without", "path", "message"),
    [
        (r" http2(?=;)", "", "does not support HTTP/2"),
        (r"location /ffd\.v1\. .*", "", "the proxy at .* responded with HTTP status 404"),
        (r"#.*", "/typo", "the proxy at .* responded with HTTP status 404"),
    ],
)
async def test_a_proxy_without_a_route_fails_at_once(tmp_path, new_proxy, without, path, message):
    async with served(tmp_path) as daemon:
        with new_proxy(daemon.unix, without=[without]) as proxy:
            async with await Client.connect(proxy.address + path, token=TOKEN, timeout_ms=600_000) as client:
                with anyio.fail_after(60), pytest.raises(Unavailable, match=message):
                    await client.status()


async def test_a_proxy_without_its_daemon_is_named(tmp_path, new_proxy):
    with new_proxy(f"unix:{tmp_path}/missing") as proxy:
        async with await Client.connect(proxy.address, timeout_ms=3_000) as client:
            with pytest.raises(Unavailable, match=r"the proxy at .* 502; the daemon behind it may be down"):
                await client.status()
        with pytest.raises(Unavailable, match="the proxy responded with HTTP status 502"):
            BlobClient(proxy.address, TOKEN, "default", patience_s=0).get("0" * 64)


async def test_all_clients_honor_https_proxy(tmp_path, monkeypatch):
    heads = []

    async def copy(reader, writer):
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)
        writer.close()

    async def tunnel(reader, writer):
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        their_reader, their_writer = await asyncio.open_connection("127.0.0.1", proxy.port)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(copy(reader, their_writer), copy(their_reader, writer))

    address, certificate = "https://ffd.test", write_certificate(tmp_path / "named.pem", "ffd.test")
    async with served(tmp_path) as daemon, await asyncio.start_server(tunnel, "127.0.0.1") as gateway:
        monkeypatch.setenv("https_proxy", f"http://ana:a%40b@127.0.0.1:{gateway.sockets[0].getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
        with Nginx(tmp_path / "nginx", daemon.unix, certificate=certificate) as proxy:
            async with await Client.connect(address, token=TOKEN) as client:
                await client.submit(HELLO)
            assert await anyio.to_thread.run_sync(ffd.connect(address, token=TOKEN).runs)
            blobs = BlobClient(address, TOKEN, "default")
            assert b"hello" in await anyio.to_thread.run_sync(blobs.fetch, "/api/v1/workflows", {})
        await asyncio.gather(*(task for task in asyncio.all_tasks() if task.get_coro().__name__ == "tunnel"))
    assert len(heads) == 3
    assert all(head.startswith(b"CONNECT ffd.test:443 ") and b"Basic YW5hOmFAYg==" in head for head in heads)
