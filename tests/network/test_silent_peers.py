"""Silence each kind of connection without FIN or RST, and expect a recovery or an error within the manual's limit.

Where the library allows, a case connects by a name whose first address is dead. All cases of a test wait at once, with
the product's real limits, except that those of a minute or more in `tcp` are shortened.
"""

import asyncio
import re
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, aclosing, closing, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock
from urllib.parse import urlsplit

import anyio
import asyncpg
import pytest
from aiohttp import WSMsgType, web
from obstore.exceptions import GenericError
from support.api.exec_tasks import run, with_tasks
from support.api.scripted import HELLO, FixedAuth, served
from support.servers.certificates import write_certificate
from support.servers.silent_link import LIVE, NAME, SilentLink, resolve_name

from ffd.api.connections.listen import Tls
from ffd.cli import exit_codes
from ffd.cli.running.control import _wait_for_each
from ffd.cli.viewing.web_proxy import LocalProxy
from ffd.client import connection
from ffd.client.client import Client
from ffd.daemon.export.feed import Feed
from ffd.errors import Unanswered, Unavailable
from ffd.plugins.blobs.s3 import S3BlobStore
from ffd.plugins.blobs.settings import BlobSettings
from ffd.plugins.event_sink import SinkContext, SinkSettings
from ffd.plugins.ports import Principal
from ffd.plugins.runtime.kubernetes.client.api import Api
from ffd.plugins.runtime.kubernetes.client.kubeconfig import Access
from ffd.plugins.runtime.slurm import protocol
from ffd.plugins.runtime.slurm.listener import Listener
from ffd.plugins.runtime.slurm.worker import Worker
from ffd.plugins.sinks.http_endpoint import HttpEndpoint
from ffd.plugins.store.postgres.connections import ManagedConnection, Server
from ffd.plugins.store.postgres.settings import PostgresSettings
from ffd.plugins.support import clickhouse
from ffd.portable import oauth, tcp
from ffd.portable.addresses import endpoint_of
from ffd.proto.ffd.v1.exec_pb2 import ExecRequest
from ffd.runner.launchers import rendezvous
from ffd.runner.s3.copier import open_bucket
from ffd.sdk.http.http1 import Http
from ffd.sdk.http.keep_alive import ConnectionPool
from ffd.sdk.task_api.transport import Transport
from ffd.testing import postgres

pytestmark = [pytest.mark.process, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's socket filters")]

USER = Principal("user", projects=("team",), permissions=("write", "exec"))
MANUAL = Path(__file__).parents[2] / "docs/reference/limits.md"
SLACK_S = 15  # for a busy machine
FOREVER_S = 200
GAP_S = tcp.RESUMABLE.limit_s + 3
SHORTENED = {"PATIENT": (10, 2, 5), "SESSION": (10, 2, 12), "SESSION_CLIENT": (10, 2, 5, True)}
KEYS = {"access_key_id": "key", "secret_access_key": "secret", "region": "us-east-1"}


def stated_limit_s(kind):
    """Return the limit in the row of the manual's table that starts with `kind`."""
    number, unit = re.search(rf"^\| {kind}[^|]*\| (\d+) (s|min) \|", MANUAL.read_text(), re.MULTILINE).groups()
    return int(number) * (60 if unit == "min" else 1)


class Lab(AsyncExitStack):
    """The servers and links of one case."""

    def __init__(self, directory, certificate, limit_s):
        super().__init__()
        self.directory, self.limit_s = directory, limit_s + SLACK_S
        self._tls = Tls(str(certificate), str(certificate))

    def start(self, work):
        task = asyncio.ensure_future(work)
        self.callback(task.cancel)
        return task

    async def link(self, port, **options):
        return await self.enter_async_context(SilentLink(port, **options))

    async def mute_server(self):
        """Return a link to a server that never answers."""
        return await self.link(self.enter_context(socket.create_server((LIVE, 0))).getsockname()[1])

    async def tcp_server(self, accept):
        server = await asyncio.start_server(accept, LIVE, 0)
        self.callback(server.close)
        return await self.link(server.sockets[0].getsockname()[1])

    async def http_server(self, handle):
        runner = web.ServerRunner(web.Server(handle), shutdown_timeout=0.1)
        await runner.setup()
        self.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, LIVE, 0).start()
        return await self.link(runner.addresses[0][1])

    async def daemon(self, serve=served, **options):
        """Return an API server with TLS, a link to it, and a client that uses the link."""
        listen = (f"grpcs://{LIVE}:0",)
        daemon = await self.enter_async_context(
            serve(self.directory, listen=listen, tls=self._tls, auth=FixedAuth(USER))
        )
        link = await self.link(urlsplit(daemon.server.addresses[0]).port, **options)
        client = await Client.connect(f"grpcs://{NAME}:{link.port}", project="team", token="any")
        return daemon, link, await self.enter_async_context(client)

    async def ends(self, work):
        """Return the result of `work`, which must end within the limit."""
        task = self.start(work)
        await asyncio.wait([task], timeout=self.limit_s)
        assert task.done(), "the dead peer was not noticed"
        return task.result()

    async def until(self, condition):
        async with asyncio.timeout(self.limit_s):
            while not condition():
                await asyncio.sleep(0.25)

    async def fails(self, link, work, error):
        """Cut the link while `work` uses it, and expect `error`."""
        task = self.start(work)
        await self.ends(link.is_used.wait())
        await link.cut()
        await self.until(task.done)
        assert isinstance(task.exception(), error), task.result()


# ----------------------------------------------------------------------------------------------------------- Kubernetes


async def kubernetes_api(lab):
    async def handle(request):
        if request.path == "/exec":
            echo = web.WebSocketResponse(protocols=("v5",))
            await echo.prepare(request)
            async for message in echo:
                await echo.send_bytes(message.data)
            return echo
        log = web.StreamResponse()
        await log.prepare(request)
        await asyncio.sleep(GAP_S)
        with suppress(ConnectionError):
            await log.write(b"line")
        return log

    link = await lab.http_server(handle)
    api = Api(Access("", "", f"http://{NAME}:{link.port}", "default", None, None))
    lab.push_async_callback(api.close)
    return link, api


async def pod_log(lab):
    link, api = await kubernetes_api(lab)
    with pytest.raises(Unavailable):
        async with api.stream("/log", {}, 0) as chunks:
            await link.cut()
            await lab.ends(anext(chunks))


async def quiet_pod_log(lab):
    _, api = await kubernetes_api(lab)
    async with api.stream("/log", {}, 0) as chunks:
        assert await anext(chunks) == b"line"


async def pod_session(lab):
    link, api = await kubernetes_api(lab)
    async with await api.websocket("/exec", (), "v5") as session:
        await link.cut()
        assert (await lab.ends(session.receive())).type in (WSMsgType.CLOSED, WSMsgType.ERROR)


async def gap(link):
    await link.cut()
    await asyncio.sleep(GAP_S)
    link.heal()


async def pod_session_with_gap(lab):
    link, api = await kubernetes_api(lab)
    async with await api.websocket("/exec", (), "v5") as session:
        await gap(link)
        await session.send_bytes(b"ls")
        assert await session.receive_bytes() == b"ls"


# ------------------------------------------------------------------------------------------------------------- Postgres


async def postgres_connection(lab):
    link = await lab.link(postgres.server().port)
    server = Server(PostgresSettings(dsn=postgres.server().network_dsn("postgres", link.port).replace(LIVE, NAME)))
    lab.callback(server.drop_connections)
    await server.inspect_server(await server.connect(FOREVER_S))
    return link, ManagedConnection(server)


async def postgres_statement(lab):
    link, connection = await postgres_connection(lab)
    with pytest.raises(Unavailable):
        async with connection.use(FOREVER_S) as db:
            lab.start(link.cut())
            await lab.ends(db.execute("SELECT pg_sleep(100)"))
    async with connection.use(FOREVER_S) as db:
        assert await db.fetchval("SELECT 1") == 1


async def postgres_lock_of_dead_daemon(lab):
    link, connection = await postgres_connection(lab)
    async with connection.use(FOREVER_S) as db:
        await db.execute("SELECT pg_advisory_lock(1)")
    await link.cut()
    standby = await asyncpg.connect(postgres.server().dsn("postgres"))
    lab.callback(standby.terminate)
    await lab.ends(standby.execute("SELECT pg_advisory_lock(1)"))


async def postgres_backup_with_gap(lab):
    link, connection = await postgres_connection(lab)
    async with connection.long_transaction(FOREVER_S, reads=True) as db:
        await db.execute("SET LOCAL idle_in_transaction_session_timeout = 0")
        await gap(link)
        assert await db.fetchval("SELECT 1") == 1


# ---------------------------------------------------------------------------------------------------- clients and tasks


async def waiting_client(lab):
    """Start `ffd wait`, and turn the daemon off until the client has said so."""
    daemon, link, client = await lab.daemon()
    page, notices = await client.get((await client.submit(HELLO)).handle), []
    client.retry_during_outages()
    client.set_wait_callback(lambda error, _: notices.append(error.message))
    client.set_reconnect_timeout(1)  # stands for the usual limit, which a failover exceeds
    client._outlast_failovers()
    waiting = lab.start(_wait_for_each(client, [page], None, Mock(), 0, "ended", "text"))
    await daemon.engine.watching.wait()
    await link.cut(accepts=False)
    await lab.until(lambda: notices)
    assert notices[0].endswith("no answer for 10 s")
    daemon.engine.commit({"kind": "WorkflowEnded", "workflow": page.id})
    return link, client, waiting


async def wait_through_failover(lab):
    link, _, waiting = await waiting_client(lab)
    await asyncio.sleep(tcp.CONNECT_S + 1)
    link.heal()
    assert await lab.ends(waiting) == 0


async def wait_through_long_outage(lab):
    _, client, waiting = await waiting_client(lab)
    client.set_reconnect_timeout(1)
    with pytest.raises(Unavailable, match="the connection timed out"):
        await lab.ends(waiting)


async def wait_with_timeout(lab):
    _, link, client = await lab.daemon()
    page = await client.get((await client.submit(HELLO)).handle)
    client._outlast_failovers()
    await link.cut(accepts=False)
    assert await lab.ends(_wait_for_each(client, [page], None, Mock(), 1_000, "ended", "json")) == exit_codes.TIMED_OUT


async def first_connection(lab):
    _, link, client = await lab.daemon()
    await link.cut(accepts=False)
    with pytest.raises(Unavailable, match=r"cannot reach a daemon at .*: the connection timed out") as raised:
        await lab.ends(client.submit(HELLO))
    assert not isinstance(raised.value, Unanswered)


async def frozen_first_address(lab):
    _, link, client = await lab.daemon(is_frozen=True)
    assert (await client.submit(HELLO)).handle == "hello.1"
    with closing(ConnectionPool(1 << 20)) as pool:
        request = (f"grpcs://{NAME}:{link.port}", "GET", "/healthz", None, {"Host": LIVE}, FOREVER_S)
        assert (await lab.ends(asyncio.to_thread(pool.request, *request))).status == 200


async def accepted_by_daemon(lab):
    daemon, link, client = await lab.daemon()
    await client.submit(HELLO)
    await link.cut()
    assert daemon.server.has_clients()
    await lab.until(lambda: not daemon.server.has_clients())


async def client_session(lab):
    daemon, link, client = await lab.daemon(with_tasks)
    command = lab.start(run(SimpleNamespace(client=lambda **_: aclosing(client)), "hang"))
    await lab.ends(daemon.engine.runtime.has_started.wait())
    await lab.fails(link, command, Unavailable)
    await lab.until(lambda: not daemon.server.has_clients())


async def client_session_with_gap(lab):
    daemon, link, client = await lab.daemon(with_tasks)
    command = lab.start(run(SimpleNamespace(client=lambda **_: aclosing(client)), "hang"))
    await lab.ends(daemon.engine.runtime.has_started.wait())
    await link.cut()
    await asyncio.sleep(connection.KEEPALIVE_INTERVAL_S + connection.KEEPALIVE_TIMEOUT_S + 1)
    link.heal()
    assert not command.done()


async def ctrl_c_in_gap(lab, terminal):
    """Expect that only a terminal's ctrl+c ends a session before the gap does. In a pipe, that byte is data."""
    daemon, link, client = await lab.daemon(with_tasks)
    keys, requests = map(lab.enter_context, anyio.create_memory_object_stream())
    first = ExecRequest(replica={"ref": "llm", "task": "train"}, argv=["hang"], terminal=terminal)
    command = lab.start(client._exec(first, requests, AsyncMock()))
    await lab.ends(daemon.engine.runtime.has_started.wait())
    await link.cut()
    await keys.send(ExecRequest(stdin=b"\x03"))
    await asyncio.wait([command], timeout=connection.KEEPALIVE_INTERVAL_S + connection.KEEPALIVE_TIMEOUT_S + 3)
    link.heal()
    assert command.done() == bool(terminal)
    assert not terminal or isinstance(command.exception(), Unavailable)


async def sdk_grpc(lab):
    link = await lab.mute_server()
    transport = Transport(f"grpc://{NAME}:{link.port}", "any", 0)
    await lab.fails(link, transport.heartbeat(FOREVER_S), Unavailable)


async def sdk_http(lab):
    link = await lab.mute_server()
    await lab.fails(link, Http(f"grpc://{NAME}:{link.port}", "").ask("GET", "/"), OSError)


async def sidecar_wrapper_and_blobs(lab):
    link = await lab.mute_server()
    request = (f"grpc://{NAME}:{link.port}", "GET", "/", None, {}, FOREVER_S)
    await lab.fails(link, asyncio.to_thread(ConnectionPool(1).request, *request), OSError)


async def upload_to_paused_reader(lab):
    async def handle(request):
        await asyncio.sleep(GAP_S)
        return web.Response(text=str(sum([len(chunk) async for chunk in request.content.iter_any()])))

    link, size = await lab.http_server(handle), 64 << 20  # more than all buffers, so the window closes
    with closing(ConnectionPool(100)) as pool:
        request = (f"grpc://{NAME}:{link.port}", "PUT", "/", bytes(size), {}, FOREVER_S)
        assert int((await asyncio.to_thread(pool.request, *request)).body) == size


async def forward_proxy(lab):
    def accept(reader, writer):
        lab.callback(writer.close)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")

    link = await lab.tcp_server(accept)
    with await asyncio.to_thread(tcp.open_tunnel, f"{NAME}:{link.port}", endpoint_of(f"https://{NAME}")) as tunnel:
        tunnel.setblocking(False)
        await lab.fails(link, asyncio.get_running_loop().sock_recv(tunnel, 1), OSError)


async def web_proxy(lab):
    link = await lab.mute_server()
    proxy = LocalProxy(f"grpc://{NAME}:{link.port}", "any")
    async with proxy.serving(socket.create_server((LIVE, 0))):
        await lab.fails(link, proxy._send("POST", "/", {}, b""), Unavailable)


async def launchers(lab):
    link = await lab.mute_server()
    with closing(rendezvous.Connection(*await asyncio.open_connection(LIVE, link.port))) as connection:
        connection.keep_alive()
        await link.cut()
        assert await lab.ends(connection.receive()) == {}


# ---------------------------------------------------------------------------------------------------------------- Slurm


async def slurm_link(lab, first):
    """Return a link, and the worker's and the daemon's ends of a connection that begins with the message `first`."""
    ends = asyncio.Queue()
    worker = SimpleNamespace(answer=lambda _, end: ends.put_nowait(end) or True)
    listener = Listener(Mock(), Mock(), Mock(), Mock(), {"node": worker}, lab.start, None)
    listener.api_path = str(lab.directory / "api.sock")
    api = await asyncio.start_unix_server(lambda *pair: ends.put_nowait(protocol.Link(*pair)), listener.api_path)
    lab.callback(api.close)
    link = await lab.tcp_server(listener._accept)
    workers_end = await Worker._dial(SimpleNamespace(_address=(LIVE, link.port), _tls=None), first)
    return link, lab.enter_context(closing(workers_end)), lab.enter_context(closing(await ends.get()))


async def slurm_connection(lab, first):
    link, *ends = await slurm_link(lab, first)
    await asyncio.gather(*(lab.fails(link, end.receive(), OSError) for end in ends))


async def slurm_control(lab):
    link, hello = await lab.mute_server(), protocol.Hello("job", "node", LIVE, "0", None, True)
    with closing(await Worker._dial(SimpleNamespace(_address=(LIVE, link.port), _tls=None), hello)) as end:
        await lab.fails(link, end.receive(), OSError)


async def slurm_session_with_gap(lab):
    link, workers_end, daemons_end = await slurm_link(lab, protocol.Stream(1))
    await gap(link)
    workers_end.send(protocol.Quit())
    assert await daemons_end.receive() == protocol.Quit()


# ------------------------------------------------------------------------------------------------------- other services


async def sign_on(lab):
    link = await lab.mute_server()
    await lab.fails(link, asyncio.to_thread(oauth.get, f"http://localhost:{link.port}"), Unavailable)


async def sign_on_at_second_address(lab):
    async def handle(request):
        return web.json_response({"keys": []})

    link = await lab.http_server(handle)
    assert await asyncio.to_thread(oauth.get, f"http://localhost:{link.port}") == {"keys": []}


async def webhook_and_otlp(lab):
    link = await lab.mute_server()
    endpoint = HttpEndpoint(SinkSettings(name="sink", kind="webhook", url=f"http://{NAME}:{link.port}"))
    await endpoint.open()
    lab.push_async_callback(endpoint.close)
    await lab.fails(link, endpoint.post(b"{}"), Unavailable)


async def broker(lab, kind):
    link = await lab.mute_server()
    sink_type = getattr(import_module(f"ffd.plugins.sinks.{kind}"), f"{kind.title()}Sink")
    sink = sink_type(SinkSettings(name="sink", kind=kind, url=f"{kind}://{LIVE}:{link.port}"), SinkContext("0", None))
    lab.push_async_callback(sink.close)

    async def connect():
        with Feed._time_limit(SimpleNamespace()):
            await sink.connect()

    await lab.fails(link, connect(), Exception)  # the feed reconnects after any error


async def clickhouse_logs(lab):
    link = await lab.mute_server()
    await lab.fails(link, clickhouse.connect(f"http://{NAME}:{link.port}"), Unavailable)


async def daemons_bucket(lab):
    link = await lab.mute_server()
    store = S3BlobStore(BlobSettings(url="s3://bucket/ffd", endpoint=f"http://{LIVE}:{link.port}", **KEYS))
    await lab.fails(link, store.get("key"), Unavailable)


async def tasks_bucket(lab):
    link = await lab.mute_server()
    bucket = open_bucket("bucket", {"endpoint": f"http://{LIVE}:{link.port}", **KEYS}, retry_s=1)
    await lab.fails(link, bucket.get_async("key"), GenericError)


# The start of a row in the manual -> its cases.
CASES = {
    "The command line": [
        wait_through_failover, wait_through_long_outage, wait_with_timeout, first_connection, frozen_first_address,
    ],
    "The SDK": [sdk_grpc, sdk_http, sidecar_wrapper_and_blobs, upload_to_paused_reader, forward_proxy, web_proxy],
    "Kubernetes": [pod_log, quiet_pod_log],
    "Postgres": [postgres_statement, postgres_lock_of_dead_daemon],
    "Slurm workers": [slurm_control, partial(slurm_connection, first=protocol.Tunnel())],
    "Sign-on": [sign_on, sign_on_at_second_address],
    "Event sinks": [webhook_and_otlp, *(partial(broker, kind=kind) for kind in ("kafka", "nats", "redis"))],
    "The daemon's bucket": [daemons_bucket],
    "A session's client": [
        client_session, client_session_with_gap,
        *(partial(ctrl_c_in_gap, terminal=size) for size in (None, {"rows": 24, "columns": 80})),
    ],
    "Other clients": [accepted_by_daemon],
    "The launchers": [launchers],
    "A session's pod": [
        pod_session, pod_session_with_gap, partial(slurm_connection, first=protocol.Stream(1)), slurm_session_with_gap,
    ],
    "A backup": [postgres_backup_with_gap],
}  # fmt: skip
LONG_CASES = {"Logs in ClickHouse": [clickhouse_logs], "A task's own bucket": [tasks_bucket]}


@pytest.mark.postgres
@pytest.mark.parametrize("table", [CASES, pytest.param(LONG_CASES, marks=pytest.mark.full)], ids=["seconds", "minutes"])
def test_a_dead_peer_is_noticed_and_a_live_one_is_kept(table, tmp_path_factory, monkeypatch):
    certificate = write_certificate(tmp_path_factory.mktemp("tls") / "server.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    monkeypatch.setenv("no_proxy", "*")
    resolve_name(monkeypatch)
    for name, values in SHORTENED.items():
        monkeypatch.setattr(tcp, name, tcp.Keepalive(*values))
    postgres.server()
    for name in ("aiokafka", "nats", "redis.asyncio", "ffd.api.http.server"):  # an import would pause the other cases
        import_module(name)

    async def check(kind, case):
        try:
            lab = Lab(tmp_path_factory.mktemp("lab"), certificate, stated_limit_s(kind))
            async with asyncio.timeout(FOREVER_S), lab:
                await case(lab)
        except Exception as error:  # noqa: BLE001 (reported with the others)
            error.add_note(f"{kind}: {case}")
            return error

    async def check_all():
        checks = [check(kind, case) for kind, cases in table.items() for case in cases]
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(len(checks)))
        return await asyncio.gather(*checks)

    if errors := list(filter(None, asyncio.run(check_all()))):
        raise ExceptionGroup("some kinds of connection failed", errors)


def test_the_manual_states_the_real_limits():
    limits_s = {
        "The command line": connection.KEEPALIVE_INTERVAL_S + connection.KEEPALIVE_TIMEOUT_S,
        **dict.fromkeys(("The SDK", "Kubernetes", "Postgres", "Slurm workers"), tcp.RESUMABLE.limit_s),
        **dict.fromkeys(("Other clients", "The launchers"), tcp.PATIENT.limit_s),
        **dict.fromkeys(("A session's pod", "A backup"), tcp.SESSION.limit_s),
        "A session's client": tcp.SESSION_CLIENT.limit_s,
    }
    assert {kind: stated_limit_s(kind) for kind in limits_s} == limits_s
