"""Run the program of a service, which is a gang role with `service: true`, in the task wrapper.

    service       set up ──► start the program ──► the probe passes ──► report "ready"
    other roles   set up ──► report "ready" ──► wait until all replicas have ──► start the program

Each replica probes only itself, so the cost does not grow with the gang, and the daemon's `timeout.start` covers the
wait. It probes the address that the others were given, which also tests that this address is reachable.
"""

from __future__ import annotations

import http.client
import os
import signal
import socket
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from itertools import count
from typing import TypedDict
from urllib.parse import quote

from ffd._runner.processes import children_by_parent
from ffd._runner.setup import Setup, StagingError
from ffd.errors import FfdError
from ffd.sdk.lines import notice

LOOPBACK = "127.0.0.1"  # where many servers listen by default, although other pods cannot connect to it
PROBE_TIMEOUT_S = 10.0
FIRST_PAUSE_S, MAX_PAUSE_S = 0.05, 1.0  # between probes
PHASE_REPEAT_S = 30.0  # A new leader does not know the phase.
FIRST_BACKOFF_S, MAX_BACKOFF_S = 0.5, 8.0  # before a restart
SET_CHILD_SUBREAPER = 36  # the prctl option that makes a process adopt its orphaned descendants


class ServicePlan(TypedDict, total=False):
    """The instructions for a service, from `ffd.plugins._runtime.gang_roles`."""

    restart_count: int
    port: str  # the name of the port to probe, if the role has `ready`
    path: str  # the path of an HTTP probe, or "" for a TCP probe


class Service:
    """One replica of a service."""

    def __init__(self, setup: Setup) -> None:
        self._setup, self._plan = setup, setup.plan["service"]
        role, index = setup.env["FFD_ROLE"], int(setup.env["NODE_RANK"])
        self._label = f"replica {index} of gang role {role}"
        addresses = setup.env[f"FFD_ADDRS_{role}_{self._plan['port']}"].split(",") if "port" in self._plan else []
        self._address = addresses[index] if index < len(addresses) else ""  # An MPI or Ray worker has none.
        self._problem = "not probed yet" if self._address else ""  # why the last probe failed
        self._has_ended = threading.Event()

    def run(self, run_program: Callable[[], tuple[int, bool]]) -> tuple[int, bool]:
        """Run the program until it is stopped or has no restart left. Return the last result of `run_program`.

        That function returns the exit code or negated signal, and whether the program was asked to stop.
        """
        threading.Thread(target=self._report_when_ready, daemon=True).start()
        try:
            code, was_stopped = self._run_with_restarts(run_program)
        finally:
            self._has_ended.set()
        if self._problem:
            message = f"{self._label} was never ready on port {self._plan['port']} ({self._address}): {self._problem}"
            if code == 0 and not was_stopped:  # A clean exit must not let the other programs start.
                raise StagingError(f"{message}; its program exited with code 0, but must stay in the foreground")
            notice(message)
            code = code or -signal.SIGTERM  # The runtimes report the end of the log only for a failure.
        return code, was_stopped

    def _run_with_restarts(self, run_program: Callable[[], tuple[int, bool]]) -> tuple[int, bool]:
        limit, backoff_s = self._plan["restart_count"], FIRST_BACKOFF_S
        if not limit:
            return run_program()
        _adopt_orphans()
        own_children = set(_children())
        for number in count(1):
            code, was_stopped = run_program()
            if was_stopped or os.path.exists(self._setup.env.get("FFD_STOP_FILE", "")):
                return code, True
            ending = f"exited with code {code}" if code >= 0 else f"was killed by signal {-code}"
            if number > limit:
                notice(f"{self._label} {ending}, and has no restart left (`restart: {limit}`)")
                break
            _kill_children(except_for=own_children)  # They may hold the service's port or GPUs.
            notice(f"{self._label} {ending}; restart {number} of {limit} in {backoff_s:g} s")
            time.sleep(backoff_s)  # SIGTERM ends the wrapper here.
            backoff_s = min(2 * backoff_s, MAX_BACKOFF_S)
        return code, False

    def _wait_for_host_name(self, pause_s: float) -> bool:
        """Wait `pause_s`, and then until this replica's host name resolves. Return False if the program ends first."""
        host, repeat_at_s = self._setup.env["FFD_HOSTS"].split(",")[int(self._setup.env["NODE_RANK"])], 0.0
        while not self._has_ended.wait(pause_s):
            with suppress(OSError):
                return bool(socket.getaddrinfo(host, None))
            self._problem = self._problem and "its host name does not resolve"
            if time.monotonic() >= repeat_at_s:
                self._setup.daemon.phase(f"waiting for the DNS record of {host}")
                repeat_at_s = time.monotonic() + PHASE_REPEAT_S
            pause_s = MAX_PAUSE_S
        return False

    def _report_when_ready(self) -> None:
        if "dns_delay_s" in self._setup.plan and not self._wait_for_host_name(self._setup.plan["dns_delay_s"]):
            return
        pause_s, repeat_at_s = FIRST_PAUSE_S, 0.0
        while self._problem:
            previous, self._problem = self._problem, probe(self._address, self._plan["path"])
            if not self._problem:
                notice(f"{self._label} is ready at {self._address}")
                break
            if self._problem != previous or time.monotonic() >= repeat_at_s:
                self._setup.daemon.phase(f"waiting for port {self._plan['port']}: {self._problem}")
                repeat_at_s = time.monotonic() + PHASE_REPEAT_S
            if self._has_ended.wait(pause_s):
                return
            pause_s = min(1.5 * pause_s, MAX_PAUSE_S)
        try:
            self._setup.daemon.wait_for_gang("ready")
        except FfdError as error:
            notice(f"cannot report that {self._label} is ready: {error.message}")


def probe(address: str, path: str) -> str:
    """Probe HOST:PORT once, without any proxy. Return what went wrong, or "" if the server is ready.

    With `path`, an HTTP GET must get a status from 200 to 399, as on Kubernetes. Otherwise a connection is enough.
    """
    host, _, port = address.rpartition(":")
    try:
        if not path:
            socket.create_connection((host, int(port)), PROBE_TIMEOUT_S).close()
            return ""
        with closing(http.client.HTTPConnection(host, int(port), timeout=PROBE_TIMEOUT_S)) as connection:
            connection.request("GET", quote(path, safe="%/:?&=@+,;"))
            with connection.getresponse() as response:
                return "" if 200 <= response.status < 400 else f"GET {path} returned the status {response.status}"
    except OSError as error:
        # The second connection shows that the program has not begun to listen just after the probe.
        if isinstance(error, ConnectionRefusedError) and _accepts(LOOPBACK, port) and not _accepts(host, port):
            return f"the program listens only on {LOOPBACK}; make it listen on 0.0.0.0"
        return error.strerror or str(error)
    except http.client.HTTPException:
        return "the response is not HTTP; leave out `ready.path` for a TCP probe"


def _accepts(host: str, port: str) -> bool:
    with suppress(OSError), socket.create_connection((host, int(port)), PROBE_TIMEOUT_S):
        return True
    return False


def _adopt_orphans() -> None:
    """Become the parent of the program's orphans, so that even detached ones can be found. This needs Linux."""
    with suppress(ImportError, AttributeError, OSError):  # An image's Python may lack ctypes.
        import ctypes

        ctypes.CDLL(None).prctl(SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def _children() -> list[int]:
    return children_by_parent().get(os.getpid(), [])


def _kill_children(except_for: set[int]) -> None:
    """Kill this process's children and wait for them. Their own children are adopted, and killed in the next round."""
    spared = set(except_for)
    while children := set(_children()) - spared:
        for pid in children:
            try:
                os.kill(pid, signal.SIGKILL)
            except OSError:  # It has changed its user, as with sudo.
                spared.add(pid)
        for pid in children - spared:
            with suppress(ChildProcessError):
                os.waitpid(pid, 0)
