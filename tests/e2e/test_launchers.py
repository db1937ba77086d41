"""Test the launchers on the local runtime with stand-ins for Ray and MPI, and the rendezvous that they use."""

import asyncio
import os
import queue
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.launcher_scenario import (
    OUT,
    RAY_GANG,
    WAIT_S,
    artifact_names,
    await_starts,
    check_grace_period,
    submit,
    submit_stoppable,
)
from support.scripts import PYTHON

import ffd
from ffd.plugins.runtime import stack_probe
from ffd.runner.launchers import rendezvous
from ffd.runner.launchers.mpi import open_mpi_env
from ffd.runner.launchers.ray import NODE
from ffd.runner.launchers.rendezvous import Connection, gather_workers, join_leader, sign
from ffd.runner.launchers.replica import LOOPBACK, SPARED, LauncherError, Replica
from ffd.sdk.task_api.stop import StopNotice


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    daemon = RealDaemon(tmp_path_factory.mktemp("s"), "--pretend", "2x8:H100")
    anyio.run(daemon.start)
    try:
        yield daemon.address
    finally:
        daemon.stop()


@pytest.fixture(scope="module")
def client(address: str) -> ffd.Daemon:
    return ffd.connect(address)


@pytest.mark.full
def test_concurrent_ray_clusters_give_their_programs_results(client: ffd.Daemon, tmp_path: Path) -> None:
    describe = {"call": "jobs:describe"}
    results = {"outputs": {"nodes": "json"}, "artifacts": OUT}
    roles = {"store": {"service": True, "command": ["sleep", "999"]}, "job": {**RAY_GANG, **describe}}
    tasks = {
        "plain": {"gang": RAY_GANG, "resources": {"cpus": 0.5, "gpus": 2}, **describe, **results},
        "role": {"roles": roles, **results},
        "failing": {"gang": RAY_GANG, "run": f"{PYTHON} -c 'import ffd; ffd.barrier(\"never\")' || exit 7"},
    }
    run = submit(client, tmp_path, "results", tasks).wait(WAIT_S)
    reasons = {row["task"]: row["reason"] for row in run.tasks}
    assert run["plain"].state == run["role"].state == "succeeded", (reasons, run.logs())
    assert reasons["failing"].startswith("exit code 7: ") and "ffd.barrier does not work with" in run["failing"].logs()
    plain, role = (run[name].outputs["nodes"] for name in ("plain", "role"))
    assert [(node["num-cpus"], node["num-gpus"]) for node in plain] == [("1", "2")] * 2
    assert [(node["node-name"], node["num-gpus"]) for node in role] == [("rank-1", "0"), ("rank-2", "0")]
    assert {node["node-ip-address"] for node in plain + role} == {LOOPBACK}
    directories = {node["temp-dir"] for node in plain + role}
    assert len(directories) == 4 and not any(map(os.path.exists, directories))
    assert artifact_names(run["plain"], tmp_path / "plain") == ["rank-0", "rank-1"]
    assert artifact_names(run["role"], tmp_path / "role") == ["rank-1", "rank-2"]


@pytest.mark.full
def test_a_lost_or_missing_ray_fails_the_attempt(client: ffd.Daemon, tmp_path: Path) -> None:
    tasks = {
        "node": {"gang": RAY_GANG, "call": "jobs:kill", "with": {"key": "pid"}},
        "replica": {"gang": RAY_GANG, "call": "jobs:kill", "with": {"key": "launcher"}},
        "evicted": {"gang": RAY_GANG, "run": "trap : TERM; python3 -c 'import jobs; jobs.stop_worker()'"},
        "head": {"gang": {**RAY_GANG, "replicas": 1}, "run": "true", "env": {"BROKEN_NODE": "rank-0"}},
        "missing": {"gang": {**RAY_GANG, "replicas": 1}, "run": "true", "env": {"PATH": "/nowhere"}},
    }
    run = submit(client, tmp_path, "failures", tasks).wait(WAIT_S)
    reasons = {row["task"]: row["reason"] for row in run.tasks if row["state"] == "failed"}
    assert "Ray ended unexpectedly on rank 1" in reasons["node"], reasons
    assert "SIGKILL" in reasons["replica"], reasons
    assert "SIGTERM" in reasons["evicted"] and "alive after the stop: [True, True]" in run["evicted"].logs(), reasons
    assert "Ray ended unexpectedly on rank 0" in reasons["head"] and "the raylet is broken" in run["head"].logs()
    assert "the command ray was not found on the task's PATH; add ray" in reasons["missing"], reasons


@pytest.mark.full
def test_a_stopped_program_keeps_its_cluster_or_mpirun(client: ffd.Daemon, address: str, tmp_path: Path) -> None:
    run = submit_stoppable(client, tmp_path)
    await_starts(run, 3)
    command = [sys.executable, "-m", "ffd.cli.main", "exec", f"{run.handle}/ray", "--", "printenv", "RAY_TMPDIR"]
    found = subprocess.run(command, env={**os.environ, "FFD_ADDRESS": address}, capture_output=True)
    check_grace_period(run)
    assert found.returncode == 0 or sys.platform != "linux", "`ffd exec -- ray status` would not find the cluster"


@pytest.mark.parametrize(
    ("command", "is_shown"),
    [
        (f"python3\0-c\0{NODE}\0start", False),
        ("/env/ray/core/src/ray/raylet/raylet\0--node_ip_address=127.0.0.1", False),
        ("python3\0-u\0/env/ray/_private/log_monitor.py", False),
        ("ray::DashboardAgent", False),
        ("ray::Trainer.step", True),
        ("python3\0monitor.py", True),
    ],
    ids=range(6),
)
def test_stacks_leave_out_the_system_of_ray(monkeypatch: pytest.MonkeyPatch, command: str, is_shown: bool) -> None:
    monkeypatch.setattr(stack_probe, "_read", lambda path: command)
    monkeypatch.setattr(stack_probe, "_environment", lambda pid: SPARED)
    assert stack_probe._is_user_process(1) == is_shown


def test_open_mpi_gets_an_agent_whose_program_is_in_every_pod() -> None:
    env = open_mpi_env({}, "/leader/agent")
    assert env["OMPI_MCA_plm_rsh_agent"] == env["PRTE_MCA_plm_ssh_agent"] == "/bin/sh /leader/agent"


@pytest.mark.parametrize(("module", "is_replaced"), [("ray._private.worker", True), ("train", False)])
def test_should_stop_replaces_the_handler_of_ray_init(module: str, is_replaced: bool) -> None:
    def handler(number: int, frame: object) -> None: ...

    handler.__module__, handler.__qualname__ = module, "init.<locals>.sigterm_handler"
    original = signal.signal(signal.SIGTERM, handler)
    StopNotice("").catch_sigterm()
    assert (signal.signal(signal.SIGTERM, original) is not handler) == is_replaced


class Board:
    """Stands in for the daemon: a worker gets what the leader has published."""

    def __init__(self) -> None:
        self.published: queue.Queue[dict[str, str]] = queue.Queue()
        self.answer: dict[str, str] = {}

    def wait_for_gang(self, phase: str, parts: dict[str, str]) -> list[dict[str, str]]:
        if phase == "leading":
            self.published.put(parts)
        return [self.answer]


@pytest.mark.safety
@pytest.mark.anyio
async def test_only_workers_with_the_key_join(monkeypatch: pytest.MonkeyPatch) -> None:
    board: Any = Board()
    leader, worker = Replica(0, 2, 0, LOOPBACK), Replica(1, 2, 0, LOOPBACK)
    gathering = asyncio.ensure_future(gather_workers(leader, "key", board))
    address = await anyio.to_thread.run_sync(board.published.get)
    earlier = ""
    for node, key, replays in ((1, "other", False), (1, "key", True), (0, "key", False), (2, "key", False)):
        with closing(Connection(*await asyncio.open_connection(LOOPBACK, address["port"]))) as connection:
            challenge = (await connection.receive())["challenge"]
            connection.send(node=node, proof=sign(key, f"worker {node} {earlier if replays else challenge}"))
            assert await connection.receive() == {}
            earlier = challenge
    monkeypatch.setattr(rendezvous, "CONNECT_S", -1)
    board.answer = {**address, "key": "other"}
    with pytest.raises(LauncherError, match=r"cannot connect to rank 0 .* does not have the gang's key"):
        await join_leader(worker, board)
    assert not gathering.done()
    board.answer = address
    with closing((await join_leader(worker, board))[0]) as near, closing((await gathering)[1]) as far:
        far.send(done=True)
        assert await near.receive() == {"done": True}


@pytest.mark.safety
@pytest.mark.anyio
async def test_a_worker_refuses_a_leader_without_the_key(monkeypatch: pytest.MonkeyPatch) -> None:
    async def pose(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(Connection(reader, writer)) as connection:
            connection.send(challenge="a")
            connection.send(proof=(await connection.receive())["proof"])

    monkeypatch.setattr(rendezvous, "CONNECT_S", -1)
    board: Any = Board()
    async with await asyncio.start_server(pose, LOOPBACK, 0) as server:
        board.answer = {"host": LOOPBACK, "port": server.sockets[0].getsockname()[1], "key": "key"}
        with pytest.raises(LauncherError, match="does not have the gang's key"):
            await join_leader(Replica(1, 2, 0, LOOPBACK), board)
