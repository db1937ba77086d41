"""The task wrapper's watch over a service, and its reports of restarts, with a stand-in for the daemon."""

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest
from support.waiting import eventually

from ffd.errors import Unavailable
from ffd.runner import service_restarts, service_watch
from ffd.runner.service_restarts import Restart, RestartReporter
from ffd.runner.service_watch import Watch, Watched

pytestmark = [pytest.mark.process, pytest.mark.slow]


class Daemon:
    def __init__(self) -> None:
        self.is_up = True
        self.is_stopping = False
        self.tries_count = 0
        self.phases: list[tuple[str, dict[str, str]]] = []

    def try_phase(self, phase: str, parts: dict[str, str]) -> dict[str, Any]:
        self.tries_count += 1
        if not self.is_up:
            raise Unavailable("down")
        self.phases.append((phase, parts))
        return {"proceed": not self.is_stopping, "parts": []}


class Server:
    """An HTTP server. It answers with `status` after `delay_s`, and not at all to the next `ignored_count` requests."""

    def __init__(self) -> None:
        self.status, self.delay_s, self.ignored_count, self.requests_count = 200, 0.0, 0, 0
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.is_stopping = False
        self.killed = threading.Event()
        self.watches: list[Watch] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self._answer, args=self.listener.accept()[:1], daemon=True).start()

    def _answer(self, connection: socket.socket) -> None:
        with suppress(OSError), connection:
            if connection.recv(4096):
                is_ignored, status = self.ignored_count > 0, self.status
                self.ignored_count -= is_ignored
                self.requests_count += 1
                if is_ignored:
                    connection.recv(1)
                else:
                    time.sleep(self.delay_s)
                    connection.sendall(b"HTTP/1.1 %d X\r\n\r\n" % status)

    def watch(self, can_restart: bool = True, lost_after_s: float = 1.0) -> Watch:
        address = f"localhost:{self.listener.getsockname()[1]}"
        watched = Watched("it", address, "/", lost_after_s, lambda: self.is_stopping, self.killed.set)
        self.watches.append(watch := Watch(watched, can_restart, wants_stacks=True))
        watch.is_cleaned_up.set()
        watch.start()
        self.wait_for_probes(2)
        return watch

    def wait_for_probes(self, count: int) -> None:
        until_count = self.requests_count + count
        eventually(lambda: self.requests_count >= until_count or self.killed.is_set())
        assert not self.killed.is_set()


@pytest.fixture
def daemon(monkeypatch: pytest.MonkeyPatch) -> Daemon:
    stand_in = Daemon()
    for module in (service_watch, service_restarts):
        monkeypatch.setattr(module, "DaemonLink", lambda silence_s: stand_in)
        monkeypatch.setattr(module, "RETRY_S", 0.05)
    return stand_in


@pytest.fixture
def server(daemon: Daemon) -> Iterator[Server]:
    started = Server()
    yield started
    for watch in started.watches:
        watch.has_exited.set()
    started.listener.close()


def test_only_a_server_that_has_been_ready_is_killed(server: Server) -> None:
    server.status = 503
    watch = server.watch()
    server.wait_for_probes(7)  # These take longer than `lost_after`.
    server.status = 200
    server.wait_for_probes(2)
    server.status = 503
    assert server.killed.wait(60) and watch.problem == "GET / returned the status 503"


@pytest.mark.parametrize("trouble", ["slow", "stuck connection", "no DNS"])
def test_a_server_that_still_answers_is_spared(server: Server, trouble: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def resolve(host: str, *arguments: Any) -> Any:
        if host == "localhost":
            raise socket.gaierror
        return original(host, *arguments)

    original = socket.getaddrinfo
    server.watch(lost_after_s=2.0)
    if trouble == "slow":
        monkeypatch.setattr(service_watch, "PROBE_TIMEOUT_S", 0.1)
        server.delay_s = 1.0
    elif trouble == "stuck connection":
        server.ignored_count = 1
    else:
        monkeypatch.setattr(socket, "getaddrinfo", resolve)
    server.wait_for_probes(6)


def test_probes_do_not_pile_up_if_a_hang_follows_an_error(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_watch, "MAX_INTERVAL_S", 0.01)
    server.watch(lost_after_s=4.0)
    server.status = 503
    server.wait_for_probes(2)
    server.ignored_count = 1000
    assert server.killed.wait(60)
    assert 1000 - server.ignored_count <= service_watch.PROBES_PER_PERIOD + 1


def test_a_pause_of_the_wrapper_is_not_silence(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    server.watch(lost_after_s=3.0)
    server.ignored_count = 2
    server.wait_for_probes(1)
    monkeypatch.setattr(service_watch, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + 3600))
    server.wait_for_probes(3)


@pytest.mark.parametrize("can_restart", [True, False])
def test_a_server_is_spared_if_the_daemon_is_stopping_it(server: Server, daemon: Daemon, can_restart: bool) -> None:
    server.watch(can_restart)
    daemon.is_stopping, server.status = True, 503
    eventually(lambda: daemon.phases)
    assert not server.killed.wait(0.5) and [phase for phase, _ in daemon.phases] == ["service-silent"]


def test_a_server_is_spared_after_sigterm(server: Server, daemon: Daemon) -> None:
    server.watch()
    server.is_stopping, server.status = True, 503
    assert not server.killed.wait(2) and not daemon.phases


def test_a_restart_does_not_wait_long_for_the_daemon(
    server: Server, daemon: Daemon, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(service_watch, "OUTAGE_S", 0.2)
    server.watch()
    daemon.is_up, server.status = False, 503
    assert server.killed.wait(60) and "cannot record the stacks without the daemon" in capsys.readouterr().err


def test_a_server_that_recovers_during_an_outage_is_spared(server: Server, daemon: Daemon) -> None:
    server.watch(can_restart=False)
    daemon.is_up, server.status = False, 503
    eventually(lambda: daemon.tries_count)
    server.status = 200
    server.wait_for_probes(3)
    daemon.is_up = True
    server.wait_for_probes(2)
    assert not daemon.phases


def test_a_program_that_outlives_sigkill_fails_the_attempt(
    server: Server, daemon: Daemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service_watch, "KILL_WAIT_S", 0.1)
    watch = server.watch()
    watch.is_cleaned_up.clear()
    server.status = 503
    eventually(lambda: watch.has_failed_attempt)
    assert daemon.phases[-1][1]["problem"].endswith("its processes cannot be killed")


def test_a_thousand_restarts_take_fifteen_reports(daemon: Daemon) -> None:
    reporter = RestartReporter()
    expected = [1, 2, 3, 4, 5, 6, 7, 8, 16, 32, 64, 128, 256, 512, 1000]
    for number in range(1, 1001):
        reporter.add(Restart(number, 1, time.monotonic(), f"line {number}", ""))
        if number in expected[:-1]:
            eventually(lambda last=str(number): daemon.phases and daemon.phases[-1][1]["number"] == last)
    reporter.finish(60)
    assert [int(parts["number"]) for _, parts in daemon.phases] == expected
    assert "".join(parts["is_complete"] for _, parts in daemon.phases) == "111111100000001"
    assert daemon.phases[-1][1]["previous_line"] == "line 999"


def test_only_the_latest_restart_is_reported_after_an_outage(daemon: Daemon) -> None:
    daemon.is_up = False
    reporter = RestartReporter()
    for number in (1, 2, 3):
        reporter.add(Restart(number, 1, time.monotonic() - 100, "line", ""))
    tries_count = daemon.tries_count
    eventually(lambda: daemon.tries_count > tries_count + 1)
    daemon.is_up = True
    reporter.finish(60)
    ((_, parts),) = daemon.phases
    assert parts["number"] == "3" and int(parts["age_ms"]) >= 100_000
