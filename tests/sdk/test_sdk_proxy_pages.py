"""Test that each of the SDK's HTTP clients handles a proxy's responses in the same way."""

import asyncio
import socketserver
import threading
import time
from email.utils import formatdate

import pytest

from ffd.errors import Refusal
from ffd.runner.daemon_link import DaemonLink
from ffd.sdk.blob_store.client import BlobClient
from ffd.sdk.calls import Calls
from ffd.sdk.context import read_env
from ffd.sdk.http.problems import parse_problem
from ffd.sdk.retry import SystemClock
from ffd.sdk.task_api import link
from ffd.sdk.task_api.json_transport import JsonTransport

pytestmark = [pytest.mark.slow, pytest.mark.process]


def page(status, body="<html>Sorry</html>", headers="Content-Type: text/html\r\n"):
    return f"HTTP/1.1 {status} X\r\n{headers}Connection: close\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


SUCCESS = page(200, '{"stop_reason": ""}', "Content-Type: application/json\r\n")


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        head = b"".join(iter(self.rfile.readline, b"\r\n")).lower()
        self.rfile.read(int(head.partition(b"content-length:")[2].partition(b"\r")[0] or 0))
        self.server.times_s.append(time.monotonic())
        self.wfile.write(self.server.pages.pop() if self.server.pages else SUCCESS)


@pytest.fixture
def proxy(monkeypatch):
    """Serve the responses in `pages`, and then successes."""
    with socketserver.TCPServer(("127.0.0.1", 0), Handler) as server:
        server.pages, server.times_s = [], []
        monkeypatch.setenv("FFD_ADDRESS", f"grpc://127.0.0.1:{server.server_address[1]}")
        for name in ("FFD_TOKEN", "FFD_TASK", "FFD_PROJECT"):
            monkeypatch.setenv(name, "t")
        monkeypatch.setattr(link, "kind_of_wire", lambda address: JsonTransport)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def task_call():
    async def call():
        connection = link.Link(read_env(), SystemClock(), None, 60)
        await connection.call(lambda wire, timeout_s: wire.heartbeat(timeout_s), time.monotonic() + 60)
        await connection.close()

    asyncio.run(call())


def wrapper_call():
    DaemonLink().post("heartbeat", {})


def blob_call():
    BlobClient.for_task().fetch("/api/v1/blobs/x", {})


def user_call():
    async def call():
        calls = Calls(read_env().address, "t", "default")
        calls._reached = True
        await calls.ask("GET", "/api/v1/workflows")

    asyncio.run(call())


each_client = pytest.mark.parametrize("call", [task_call, wrapper_call, blob_call, user_call])
RETRIED = {
    "no route": page(404),
    "bad gateway": page(502),
    "maintenance page": page(200),
    "empty success": page(200, "", ""),
    "numeric code": page(429, '{"code": 429, "message": "slow down"}'),
    "foreign code": page(429, '{"code": "too_many_requests"}'),
    "null hint": page(503, '{"hint": null}'),
    "cut short": SUCCESS[:-3],
    "bad chunk": b"HTTP/1.1 502 X\r\nTransfer-Encoding: chunked\r\n\r\n<html>\r\n",
    "early hints": b"HTTP/1.1 103 Early Hints\r\n\r\n" + page(502),
}


@each_client
@pytest.mark.parametrize("name", RETRIED)
def test_temporary_failure_is_retried(proxy, call, name):
    proxy.pages.append(RETRIED[name])
    call()
    assert len(proxy.times_s) == 2


@each_client
@pytest.mark.parametrize(("status", "code"), [(401, "unauthenticated"), (403, "forbidden"), (413, "limit")])
@pytest.mark.parametrize("has_length", [True, False], ids=["HTTP/1.1", "HTTP/1.0"])
def test_rejection_is_not_retried(proxy, call, status, code, has_length):
    proxy.pages.append(page(status) if has_length else f"HTTP/1.0 {status} X\r\nServer: x\r\n\r\nSorry".encode())
    with pytest.raises(Refusal, match=f"HTTP status {status}") as raised:
        call()
    assert (raised.value.code, len(proxy.times_s)) == (code, 1)


@each_client
def test_retry_after_is_honored(proxy, call):
    proxy.pages.append(page(503, headers="Retry-After: 1\r\n"))
    call()
    assert proxy.times_s[1] - proxy.times_s[0] >= 1


def test_retry_after_is_parsed_and_capped():
    values = {"2": 2000, "9" * 400: 10_000, formatdate(time.time() + 3600, usegmt=True): 10_000}
    values |= dict.fromkeys(["", "-1", "nan", "soon", formatdate(0, usegmt=True)], 0)
    assert {value: parse_problem(429, b"", value)["proxy_delay_ms"] for value in values} == values


def wire_call(method, *arguments):
    async def call():
        connection = link.Link(read_env(), SystemClock(), None, 60)
        await connection.call(lambda wire, left_s: getattr(wire, method)(*arguments, left_s), time.monotonic() + 60)
        await connection.close()

    return lambda: asyncio.run(call())


INPUTS = '{"workflow": 1, "handle": "w.1", "project": "t", "params": {}, "outputs": {}, "checkpoint": null}'
READS = {  # each call, and the daemon's response
    "inputs": (wire_call("inputs"), INPUTS),
    "checkpoint": (wire_call("checkpoint", 0), '{"value": null}'),
    "barrier": (wire_call("barrier", "b"), '{"released": true}'),
    "heartbeat": (task_call, '{"stop_reason": ""}'),
    "gang": (lambda: DaemonLink().wait_for_gang("ready"), '{"proceed": true, "parts": []}'),
    "uv": (lambda: DaemonLink().post("uv", {})["digest"], '{"digest": "0"}'),
}
WRITES = {
    "output": wire_call("set_output", "n", "1"),
    "checkpoint": wire_call("save_checkpoint", "{}"),
    "wrapper's outputs": lambda: DaemonLink().post("outputs", {}),
    "blob": lambda: BlobClient.for_task().put(b"x", is_manifest=True),
}


@pytest.mark.parametrize("name", READS)
@pytest.mark.parametrize("foreign", [page(200, ""), page(204, ""), page(200, "null"), page(200, '{"ok": true}')])
def test_success_without_the_result_is_retried(proxy, name, foreign):
    call, result = READS[name]
    proxy.pages += [page(200, result), foreign]
    call()
    assert len(proxy.times_s) == 2


@pytest.mark.parametrize("name", WRITES)
def test_empty_200_does_not_confirm_a_write(proxy, name):
    proxy.pages += [page(204, "", ""), page(200, "", "Content-Type: text/plain\r\n")]
    WRITES[name]()
    assert len(proxy.times_s) == 2


def test_wrapper_reconnects_at_once_if_its_kept_connection_was_closed(proxy):
    proxy.pages += 2 * [page(204, "", "").replace(b"Connection: close\r\n", b"")]
    wrapper = DaemonLink()
    wrapper.phase("first")
    wrapper.phase("second")  # which is tried only once
    assert len(proxy.times_s) == 2
