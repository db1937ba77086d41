"""A replica that Slurm signals before the supervisor is interrupted, whatever its exit code."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TextIO

import pytest
from support.waiting import eventually

from ffd.plugins.runtime.local import stops, supervisor
from ffd.portable.process_tree import ProcessStat

pytestmark = [
    pytest.mark.process,
    pytest.mark.safety,
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"),
]

UNUSED_PID = 1 << 30
# It starts the supervisor. Given a replica's PID, a thread signals that replica, and stays awake until it gets a line.
STEPD = """
import os, pathlib, select, signal, subprocess, sys, threading

def signal_all(replica):
    os.kill(replica, signal.SIGTERM)
    while not select.select([0], [], [], 0)[0]:
        pass
    os.kill(int(pathlib.Path(sys.argv[2]).read_text()), signal.SIGTERM)

pathlib.Path("/proc/self/comm").write_text("slurmstepd")
subprocess.run([sys.executable, "-I", "-S", sys.argv[1], "."], stdin=subprocess.DEVNULL, check=True)
print(flush=True)
if line := input():
    threading.Thread(target=signal_all, args=[int(line)]).start()
"""


class Job:
    """A supervisor below a stand-in for slurmstepd. Its only replica is named `a`."""

    def __init__(self, root: Path, stepd: subprocess.Popen[str], connection: TextIO) -> None:
        self.root, self.stepd, self._connection = root, stepd, connection

    def start(self, script: str) -> int:
        process = {"program": "/bin/sh", "argv": ["sh", "-c", script], "env": {"PATH": os.defpath}}
        return self.ask(do="start", name="a", boot_id="b", cwd=str(self.root), log=f"{self.root}/log", **process)["pid"]

    def ask(self, **request: object) -> dict[str, Any]:
        print(json.dumps(request), file=self._connection, flush=True)
        return self.receive()

    def receive(self) -> dict[str, Any]:
        return json.loads(self._connection.readline())

    def tell_stepd(self, line: object = "") -> None:
        print(line, file=self.stepd.stdin, flush=True)


@contextmanager
def slurm_job(root: Path) -> Iterator[Job]:
    (root / "live").mkdir()
    command = [sys.executable, "-I", "-S", "-c", STEPD, supervisor.__file__, supervisor.LOCK]
    with subprocess.Popen(command, cwd=root, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as stepd:
        stepd.stdout.readline()
        with socket.socket(socket.AF_UNIX) as link, chdir(root):
            link.connect(supervisor.SOCKET)
            with link.makefile("rw") as connection:
                yield Job(root, stepd, connection)


@pytest.mark.parametrize(
    ("trap", "status"), [("-", {"signal": 15}), ("'exit 143'", {"exit": 143}), ("'exit 0'", {"exit": 0})]
)
def test_an_exit_during_slurms_signals_is_interrupted(tmp_path: Path, trap: str, status: dict[str, int]) -> None:
    with slurm_job(tmp_path) as job:
        replica = ProcessStat(job.start(f"trap {trap} TERM; : > ready; while :; do sleep 0.01; done"))
        eventually((tmp_path / "ready").exists, what="the trap")
        job.tell_stepd(replica.pid)
        eventually(lambda: not replica.is_running(), what="the exit")
        for _ in range(2):  # By its second answer, the supervisor has seen the exit.
            assert job.ask(do="ask", id=1, names=["a"]) == {"told": "asked", "id": 1, "pids": {"a": replica.pid}}
        job.tell_stepd()
        assert job.receive().items() >= {"told": "ended", "is_interrupted": True, **status}.items()


def test_an_exit_while_slurm_sleeps_is_the_replicas_own(tmp_path: Path) -> None:
    with slurm_job(tmp_path) as job:
        job.start("exit 143")
        ended = job.receive()
        assert (ended["exit"], ended.get("is_interrupted")) == (143, None)
        job.tell_stepd()


def test_exits_wait_only_while_slurmstepd_is_awake_and_not_forever(monkeypatch: pytest.MonkeyPatch) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as sleeper:
        monkeypatch.setattr(stops, "_ancestor_named", lambda name: sleeper.pid)
        eventually(lambda: ProcessStat(sleeper.pid).state == b"S", what="the sleep")
        assert not stops.Stops(list, stops.SlurmStep()).is_stopping(1)

    monkeypatch.setattr(stops, "_ancestor_named", lambda name: os.getpid())  # The thread that asks is awake.
    sender = stops.Stops(list, stops.SlurmStep())
    assert sender.is_stopping(1)
    monkeypatch.setattr(stops, "MAX_STEPD_WAIT_S", 0)
    assert not sender.is_stopping(1)


@pytest.mark.parametrize(("is_hidden", "is_worker"), [(True, True), (True, False), (False, True)])
def test_each_exit_waits_for_a_moment_if_slurmstepd_is_hidden(
    monkeypatch: pytest.MonkeyPatch, is_hidden: bool, is_worker: bool
) -> None:
    def only_own_process(pid: int) -> SimpleNamespace:
        if is_hidden and pid != os.getppid():
            raise FileNotFoundError(pid)
        return SimpleNamespace(name=b"python", parent=0 if pid == UNUSED_PID else UNUSED_PID)

    if is_worker:
        monkeypatch.setenv(stops.WORKER_VARIABLE, "n1")
    with monkeypatch.context() as hidepid:
        hidepid.setattr(stops.process_tree, "ProcessStat", only_own_process)
        sender = stops.Stops(list, stops.SlurmStep())
    assert sender.is_stopping(1) == (is_hidden and is_worker)
    eventually(lambda: not sender.is_stopping(1), what="the end of the wait")
    assert sender.is_stopping(2) == (is_hidden and is_worker)
