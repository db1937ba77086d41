"""What ffd does on macOS, as far as `macos_simulation` can show it on Linux."""

import json
import os
import resource
import shutil
import socket
import struct
import subprocess
import sys
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest
from support.e2e import macos_simulation
from support.e2e.harness import RealDaemon
from support.waiting import eventually_async

from ffd.api.auth import peers
from ffd.host import open_files
from ffd.plugins.runtime.local import supervisor

PROGRAM = """import os, socket, sys
import ffd
def check():
    assert not (os.path.isdir("/proc") or os.path.exists("/proc/self"))
    assert not (hasattr(os, "waitid") or hasattr(socket, "SO_PEERCRED"))
    ffd.progress(step=1, loss=0.5)
    return {"rows": 1000}
"""
WORKFLOW = """
name: llm
code: .
tasks:
  data: {call: "program:check", outputs: {rows: int}}
  train:
    gang: 2
    resources: {gpus: 8}
    retry: {max: 1, backoff: 1ms}
    run: |
      [ "$FFD_ATTEMPT" = 2 ] || exit 3
      echo "rank $FFD_RANK has ${{ tasks.data.outputs.rows }} rows"
  save:
    retry: {max: 1, backoff: 1ms}
    artifacts: {model: {path: model, store: true, store_on_failure: true}}
    run: mkdir -p model; echo "weights $FFD_ATTEMPT" > model/w; [ "$FFD_ATTEMPT" = 2 ] || kill -KILL $$
  load:
    inputs: {model: "${{ tasks.save.artifacts.model.uri }}"}
    metrics: {regex: 'weights (?P<size>[0-9]+)'}
    outputs: {size: float}
    run: cat model/w
"""


@pytest.fixture
def mac(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Make the stand-in the Python of all new processes, and return the empty project directory that they start in."""
    if not shutil.which("unshare") or subprocess.run([*macos_simulation.HIDE_PROC, "true"], check=False).returncode:
        pytest.skip("hiding /proc needs the unshare command and user namespaces")
    monkeypatch.setattr(sys, "executable", macos_simulation.install(str(tmp_path / "bin")))
    monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    return tmp_path / "project"


def ffd(*arguments: str, exit_code: int = 0) -> str:
    command = [sys.executable, "-m", "ffd.cli.main", *arguments]
    result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert result.returncode == exit_code and "Traceback" not in result.stdout, result.stdout
    return result.stdout


@pytest.mark.full
def test_a_workflow_runs_without_a_daemon(mac: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FFD_STATE", str(mac.parent / "s"))
    (mac / "program.py").write_text(PROGRAM)
    (mac / "train.yaml").write_text(WORKFLOW)
    output = ffd("run", "train.yaml", "--pretend", "2x8:H100")
    assert "exit code 3" in output and "SIGKILL" in output and "4 succeeded" in output, output
    log = ffd("logs", "llm")
    assert "rank 1 has 1000 rows" in log and "weights 2" in log, log
    assert "cannot reach them" in ffd("doctor")


@pytest.mark.full
@pytest.mark.anyio
async def test_a_daemon_runs_and_stops_tasks_and_says_what_it_cannot_do(mac: Path) -> None:
    script = 'echo "key $KEY"; mkdir "$FFD_CHECKPOINT_DIR/kept"; sleep 999 & wait'
    task = {"run": script, "checkpoint": True, "secrets": {"KEY": "w/key"}, "resources": {"cpus": 0.1}}
    tasks = {"hung": task, "idle": {**task, "timeout": {"idle": "1s"}}}
    daemon = RealDaemon(mac.parent / "s")
    await daemon.start()
    try:
        async with daemon.client() as client:
            await client.set_secret("w/key", "hunter-22", project="default")
            await client.submit(json.dumps({"name": "w", "fail_fast": False, "tasks": tasks}).encode())
            with anyio.fail_after(120):
                for name, state in (("hung", "running"), ("idle", "failed")):
                    await eventually_async(
                        partial(client.items, "w", name), lambda items, state=state: items[0].state == state
                    )
                while not list(daemon.state.glob("runs/*/hung.*.checkpoint/kept")):
                    await client.items("w", "hung")
            daemon.kill()
            await daemon.start()
        address = ("--address", daemon.address)
        assert "only on Linux" in ffd("stack", "w/hung", *address, exit_code=7)
        assert "only on Linux" in ffd("shell", "--detach", *address, exit_code=7)
        assert (daemon.state / "s").stat().st_mode & 0o777 == 0o600
        ffd("cp", "--checkpoint", "w/hung:kept", *address)
        assert (mac / "kept").is_dir()
        async with daemon.client() as client:
            (item,) = await client.items("w", "hung")
            assert (item.state, item.attempt) == ("running", 1)
            await client.cancel("w")
            await eventually_async(lambda: client.items("w", "hung"), lambda items: items[0].state == "cancelled")
        log = ffd("logs", "w", *address)
        assert "hung#1 | key ***" in log and "cannot record the stacks" in log, log
    finally:
        daemon.stop()


@pytest.mark.safety
@pytest.mark.parametrize(
    ("platform", "answer", "peer"),
    [
        ("darwin", struct.pack("II68x", 0, 501), "unix:uid=501"),
        ("darwin", struct.pack("II68x", 1, 501), "remote"),
        ("darwin", bytes(8), "remote"),
        ("darwin", OSError("the peer has disconnected"), "remote"),
        ("sunos5", bytes(76), "remote"),
    ],
    ids=["complete", "other layout", "short", "error", "other system"],
)
def test_only_complete_peer_credentials_identify_a_user(
    monkeypatch: pytest.MonkeyPatch, platform: str, answer: bytes | OSError, peer: str
) -> None:
    def get_option(*arguments: int) -> bytes:
        assert arguments == (*macos_simulation.LOCAL_PEERCRED, 76)
        if isinstance(answer, OSError):
            raise answer
        return answer

    monkeypatch.delattr(socket, "SO_PEERCRED", raising=False)
    monkeypatch.setattr(peers, "sys", SimpleNamespace(platform=platform))
    assert peers._unix_peer(SimpleNamespace(getsockopt=get_option)) == peer


def test_the_limit_on_open_files_is_raised_as_far_as_macos_allows(monkeypatch: pytest.MonkeyPatch) -> None:
    accepted = []

    def set_limit(kind: int, limits: tuple[int, int]) -> None:
        if limits[0] > 24_576:
            raise ValueError("current limit exceeds maximum limit")
        accepted.append(limits[0])

    monkeypatch.setattr(resource, "getrlimit", lambda kind: (256, resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    open_files.raise_limit()
    assert accepted == [10_240]


def test_the_supervisor_starts_without_a_limit_on_open_files(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    closed = []
    system = SimpleNamespace(
        listdir=lambda path: os.listdir(tmp_path / "missing"),
        sysconf=lambda name: (1 << 63) - 1,
        closerange=lambda *bounds: closed.append(bounds),
    )
    monkeypatch.setattr(supervisor, "os", system)
    supervisor.close_descriptors()
    assert closed == [(3, 1 << 20)]
