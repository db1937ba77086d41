"""Test that the webhook and OTLP sinks reach HTTP and HTTPS servers through a proxy, and only if a setting says so."""

import asyncio
import base64
import ssl
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from support.servers import tinyproxy
from support.servers.certificates import write_certificate

from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.errors import Unavailable
from ffd.host.config import settings
from ffd.plugins.event_sink import SinkContext, SinkSettings
from ffd.plugins.sinks.otlp import OtlpSink
from ffd.plugins.sinks.webhook import WebhookSink
from ffd.testing.conformance import sink as suite

pytestmark = [pytest.mark.anyio, pytest.mark.process]

SINK_TYPES = {"webhook": WebhookSink, "otlp": OtlpSink}


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(scope="module")
def proxy_address(tmp_path_factory):
    with tinyproxy.Tinyproxy(tmp_path_factory.mktemp("proxy"), "ana", "hunter2") as proxy:
        yield f"127.0.0.1:{proxy.port}"


@asynccontextmanager
async def destination(scheme, directory):
    """Yield the settings with which a sink reaches a server, and a queue of the server's (sender, headers)."""
    requests, options, tls = asyncio.Queue(), {}, None
    if scheme == "https":
        options["tls_ca"] = str(write_certificate(directory / "server.pem"))
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(options["tls_ca"])

    async def handle(request):
        await request.read()
        requests.put_nowait((request.remote, request.headers))
        return web.Response()

    server = RawTestServer(handle)
    await server.start_server(ssl=tls)
    try:
        yield {"url": f"{scheme}://127.0.0.1:{server.port}/hook", **options}, requests
    finally:
        await server.close()


async def send(kind, count=1, **options):
    config = SinkSettings(name="a", kind=kind, headers={"Authorization": "Bearer for-the-server"}, **options)
    sink = SINK_TYPES[kind](config, SinkContext(suite.SOURCE, suite._history))
    await sink.connect()
    try:
        for _ in range(count):
            await sink.send(suite.MESSAGES[:1])
    finally:
        await sink.close()


@pytest.mark.server
@pytest.mark.parametrize("kind", SINK_TYPES)
@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_requests_cross_the_proxy_and_leave_its_credentials_behind(kind, scheme, proxy_address, tmp_path):
    async with destination(scheme, tmp_path) as (options, requests):
        await send(kind, 2, proxy=f"http://ana:hunter%32@{proxy_address}", **options)
    for sender, headers in (requests.get_nowait(), requests.get_nowait()):
        assert (sender, headers["authorization"]) == (tinyproxy.SOURCE, "Bearer for-the-server")
        assert "proxy-authorization" not in headers


@pytest.mark.server
@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_an_event_that_the_proxy_rejects_is_retried_and_not_skipped(scheme, proxy_address, tmp_path):
    async with destination(scheme, tmp_path) as (options, requests):
        with pytest.raises(Unavailable, match="407"):
            await send("webhook", proxy=f"http://{proxy_address}", **options)
    assert requests.empty()


@pytest.mark.server
async def test_the_servers_certificate_is_verified_through_the_proxy(proxy_address, tmp_path):
    async with destination("https", tmp_path) as (options, _):
        with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
            await send("webhook", proxy=f"http://ana:hunter2@{proxy_address}", url=options["url"])


@pytest.mark.server
async def test_a_daemon_sends_an_alert_through_the_proxy(proxy_address, tmp_path):
    async with destination("https", tmp_path) as (options, requests):
        (tmp_path / "url").write_text(options.pop("url"))
        sink = {"name": "chat", "kind": "webhook", "format": "slack", "url_file": str(tmp_path / "url"), **options}
        sink["proxy"] = f"http://ana:hunter2@{proxy_address}"
        daemon = {"state_dir": str(tmp_path), "runtime": "virtual", "store": "memory"}
        config = settings.build({"daemon": daemon, "export": {"sinks": [sink]}}, "test")
        async with bootstrap.running(config) as running, await Client.connect(running.address) as client:
            await client.submit(b"{tasks: {a: {run: x, env: {VIRTUAL_EXIT: '3'}}}}")
            sender, _ = await requests.get()
    assert sender == tinyproxy.SOURCE


@pytest.mark.safety
@pytest.mark.parametrize(("user_info", "credentials"), [("", ""), ("ana:p%40%E2%82%AC@", "ana:p@€")])
async def test_the_request_for_a_tunnel_has_no_credentials_of_the_server(user_info, credentials):
    heads = []

    async def refuse(reader, writer):
        heads.append((await reader.readuntil(b"\r\n\r\n")).decode())
        writer.write(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as proxy:
        address = f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        with pytest.raises(Unavailable, match="ClientHttpProxyError: 403"):
            await send("webhook", url="https://chat.invalid/services/key", proxy=f"http://{user_info}{address}")
    (head,) = heads
    assert head.startswith("CONNECT chat.invalid:443 ") and "for-the-server" not in head and "services" not in head
    sent = [line.split()[-1] for line in head.splitlines() if "authorization" in line.lower()]
    assert [base64.b64decode(each).decode() for each in sent] == [credentials] * bool(credentials)


@pytest.mark.server
@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_the_proxy_variables_are_ignored(scheme, proxy_address, tmp_path, monkeypatch):
    monkeypatch.setenv(f"{scheme}_proxy", f"http://ana:hunter2@{proxy_address}")
    monkeypatch.setenv("no_proxy", "")
    async with destination(scheme, tmp_path) as (options, requests):
        await send("webhook", **options)
    assert requests.get_nowait()[0] == "127.0.0.1"


def test_the_proxys_password_is_hidden_in_errors():
    assert "hunter2" in SinkSettings(name="a", kind="otlp", url="http://h", proxy="http://ana:hunter2@h").secrets()
