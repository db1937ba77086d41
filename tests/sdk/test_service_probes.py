"""The readiness probes of services, and what `ffd.current` says in a gang role."""

import queue
import signal
import socket
import sys
import threading
from types import SimpleNamespace

import pytest

import ffd
from ffd.runner.service_role import Service, probe
from ffd.runner.setup import StagingError

pytestmark = pytest.mark.process


@pytest.mark.parametrize(
    ("response", "problem"),
    [
        (b"HTTP/1.1 200 OK\r\n\r\n", ""),
        (b"HTTP/1.1 302 Found\r\nLocation: /elsewhere\r\n\r\n", ""),
        (b"HTTP/1.1 503 Loading\r\n\r\n", "GET /is ready?x=é returned the status 503"),
        (b"-ERR unknown command\r\n", "the response is not HTTP; leave out `ready.path` for a TCP probe"),
        (b"", "Remote end closed connection without response"),
    ],
)
def test_an_http_probe_asks_the_server_directly(response: bytes, problem: str, monkeypatch: pytest.MonkeyPatch) -> None:
    requests = []

    def serve() -> None:
        with server.accept()[0] as connection, connection.makefile("rb") as file:
            requests.extend(iter(file.readline, b"\r\n"))
            connection.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as proxy:
        proxy.bind(("127.0.0.1", 0))  # It does not listen, so a probe through it would fail.
        for name in ("http_proxy", "HTTP_PROXY", "ALL_PROXY"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{proxy.getsockname()[1]}")
        (thread := threading.Thread(target=serve, daemon=True)).start()
        assert probe(f"127.0.0.1:{server.getsockname()[1]}", "/is ready?x=é") == problem
        thread.join()
    assert requests[0] == b"GET /is%20ready?x=%C3%A9 HTTP/1.1\r\n"


def test_a_tcp_probe_passes_once_the_server_listens() -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{server.getsockname()[1]}"
        assert probe(address, "") == "Connection refused"
        server.listen()
        assert probe(address, "") == ""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a second loopback address")
@pytest.mark.parametrize("path", ["", "/health"])
def test_a_probe_explains_that_other_pods_cannot_reach_the_loopback_address(path: str) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        address = f"127.0.0.2:{server.getsockname()[1]}"  # It stands for the pod's address.
        assert probe(address, path) == "Connection refused"
        server.listen()
        assert probe(address, path) == "the program listens only on 127.0.0.1; make it listen on 0.0.0.0"


def test_a_service_without_a_dns_record_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    def resolve(*_: object) -> None:
        raise socket.gaierror

    def run_program() -> tuple[int, bool]:
        assert phases.get(timeout=60) == "waiting for the DNS record of pod.ffd"
        return 0, False

    phases = queue.Queue[str]()
    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    env = {"FFD_ROLE": "web", "NODE_RANK": "0", "FFD_HOSTS": "pod.ffd", "FFD_ADDRS_web_http": "pod.ffd:1"}
    plan = {"service": {"restart_count": 0, "port": "http", "path": ""}, "dns_delay_s": 0}
    setup = SimpleNamespace(plan=plan, env=env, is_pod=True, daemon=SimpleNamespace(phase=phases.put))
    with pytest.raises(StagingError, match=r"never ready on port http \(pod.ffd:1\): its host name does not resolve"):
        Service(setup).run(run_program)
    # The runtimes would report no log lines for the exit code 0.
    assert Service(setup).run(lambda: (run_program()[0], True)) == (-signal.SIGTERM, True)


def test_rank_and_world_size_count_within_the_gang_role(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"FFD_RANK": "4", "NODE_RANK": "1", "NNODES": "2", "WORLD_SIZE": "16"}.items():
        monkeypatch.setenv(name, value)
    assert (ffd.current().role, ffd.current().rank) == ("", 4)
    monkeypatch.setenv("FFD_ROLE", "trainer")
    assert (ffd.current().role, ffd.current().rank, ffd.current().world_size) == ("trainer", 1, 2)
