"""Gangs with roles on the local runtime, with a real daemon: the example, readiness, restarts and artifacts."""

import os
import re
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest
from click.testing import CliRunner
from support.e2e.harness import RealDaemon
from support.e2e.staging import WAIT_S, causes, stored, submit, succeed
from support.waiting import eventually

import ffd
from ffd.cli.main import main
from ffd.compiler.source import parse_source

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).parents[2] / "config/examples/gang-roles.yaml"
REPLICAS_COUNT = 4  # The example has this many, so the machine fits one copy.
IDLE = {"service": True, "run": "sleep 3600"}


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealDaemon]:
    state = tmp_path_factory.mktemp("s")
    (state / "ffd.toml").write_text(f"[local]\nslot_count = {REPLICAS_COUNT}\n")
    started = RealDaemon(state, "--config", str(state / "ffd.toml"))
    anyio.run(started.start)
    yield started
    started.stop()


@pytest.fixture(autouse=True)
def submit_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def replica_log(daemon: RealDaemon, task: str, rank: int) -> str:
    (path,) = daemon.state.glob(f"runs/*/{task}.0.1/{rank}.log" if rank else f"runs/*/{task}.0.1.log")
    return path.read_text()


def example() -> dict[str, Any]:
    return parse_source(EXAMPLE.read_bytes(), EXAMPLE.name).mapping


@pytest.mark.full
@pytest.mark.safety
def test_the_example_survives_a_killed_server_and_daemon_while_a_copy_waits(daemon: RealDaemon) -> None:
    document = example()
    task = document["tasks"]["learn"]
    task["roles"]["trainer"]["run"] = f"echo > started; cat go; {task['roles']['trainer']['run']}"
    for name in ("started", "go"):
        os.mkfifo(name)
    first = submit(daemon, {"gated": task}, params=document["params"])
    Path("started").read_text()
    second = ffd.connect(daemon.address).submit(EXAMPLE, params={"word": "scheduler"})
    assert second["learn"].state != "running"
    daemon.kill()
    pid, port = re.findall(r"process (\d+) listens on port (\d+)", replica_log(daemon, "gated", 2))[0]
    os.kill(int(pid), signal.SIGKILL)
    anyio.run(daemon.start)
    Path("go").write_text("")
    assert first.wait(WAIT_S, check=True)["gated"].outputs["word"] == "flowforge"
    assert second.wait(WAIT_S, check=True)["learn"].outputs["word"] == "scheduler"
    log = replica_log(daemon, "gated", 2)
    assert re.findall(r"listens on port (\d+)", log) == [port, port]
    assert re.findall(r"ffd: (replica 1 of gang role rollout) .*; (restart .*) in", log) == [
        ("replica 1 of gang role rollout", "restart 1 of 3")
    ]


@pytest.mark.full
def test_twenty_copies_of_the_example_finish_on_a_machine_that_fits_one(daemon: RealDaemon) -> None:
    runs = [ffd.connect(daemon.address).submit(EXAMPLE) for _ in range(20)]
    assert {run.wait(10 * WAIT_S, check=True)["learn"].outputs["word"] for run in runs} == {"flowforge"}


def test_a_service_that_keeps_failing_loses_its_children_and_fails_the_attempt(daemon: RealDaemon) -> None:
    # The detached child holds a lock, which the second run gets only if that child was killed.
    script = "exec 9> lock; flock -n 9; echo locked; setsid sleep 3600 < /dev/null & sleep 0; exit 7"
    service = {"service": True, "restart": 1, "ports": ["api"], "ready": {"port": "api"}, "run": script}
    run = submit(daemon, {"failing": {"roles": {"server": service, "client": {"run": "touch ran"}}}}).wait(WAIT_S)
    kind, message = causes(daemon, run)["failing"]
    assert kind == "error" and "gang role server" in message and "code 7" in message
    log = replica_log(daemon, "failing", 0)
    assert log.count("locked") == 2 and "restart 1 of 1" in log and "has no restart left" in log
    assert not Path("ran").exists()


def test_a_service_that_exits_before_it_is_ready_does_not_start_the_others(daemon: RealDaemon) -> None:
    service = {"service": True, "ports": ["api"], "ready": {"port": "api"}, "run": "true"}
    run = submit(daemon, {"early": {"roles": {"server": service, "client": {"run": "touch ran"}}}}).wait(WAIT_S)
    assert "replica 0 of gang role server was never ready on port api" in causes(daemon, run)["early"][1]
    assert not Path("ran").exists()


def test_why_names_the_failed_role_while_the_next_attempt_waits_for_its_server(daemon: RealDaemon) -> None:
    script = '[ "$FFD_ATTEMPT" != 1 ] || exit 7; sleep 3600'
    service = {"service": True, "ports": ["api"], "ready": {"port": "api"}, "run": script}
    task = {"roles": {"server": service, "client": {"run": "true"}}, "retry": {"max": 1, "backoff": "10ms"}}
    run = submit(daemon, {"reloading": task})

    def why() -> str:
        return " ".join(CliRunner().invoke(main, ["why", run.handle, "--address", daemon.address]).output.split())

    try:
        eventually(
            why, lambda text: re.search("waiting for port api.* attempt 1 .* gang role server: exit code 7", text)
        )
    finally:
        run.cancel()
        run.wait(WAIT_S)


@pytest.mark.full
def test_the_lead_role_has_the_artifacts_although_a_service_has_rank_0(daemon: RealDaemon) -> None:
    # The service would restart after its clean exit, if a stop request did not prevent that.
    script = "trap 'exit 0' TERM; mkdir out; touch out/server; echo > $FFD_RUN_DIR/up; sleep 3600 & wait"
    write = """until [ -e $FFD_RUN_DIR/up ]; do sleep 0.1; done
        mkdir -p out $FFD_ARTIFACT_shared; touch {out,$FFD_ARTIFACT_shared}/$FFD_RANK-$NODE_RANK"""
    roles = {
        "server": {"service": True, "restart": 2, "run": script},
        "trainer": {"replicas": 2, "run": write},
        "judge": {"run": 'mkdir out; touch out/judge; [ -z "${FFD_ARTIFACT_out-}" ]'},
    }
    Path("code").mkdir()
    Path("code/empty").touch()
    artifacts = {**stored("out"), "shared": {"path": "$FFD_RUN_DIR/shared"}}
    run = succeed(daemon, {"lead": {"roles": roles, "artifacts": artifacts}}, code="code")
    for directory in (run["lead"].download("out", "got"), run["lead"].outputs["shared"]["uri"]):
        assert sorted(os.listdir(directory)) == ["1-0", "2-1"]
    assert "restart" not in replica_log(daemon, "lead", 0)


def test_a_function_sees_its_own_role_and_returns_the_outputs(daemon: RealDaemon) -> None:
    source = "import ffd\ndef main(a): now = ffd.current(); return {'seen': [a, now.role, now.rank, now.world_size]}"
    roles = {"server": IDLE, "trainer": {"call": "program:main", "with": {"a": 1}, "files": {"program.py": source}}}
    run = succeed(daemon, {"called": {"roles": roles, "outputs": {"seen": "json"}}})
    assert run["called"].outputs["seen"] == [1, "trainer", 0, 1]


SERVER = """import os, socket
open("loading", "w").close(), open("loaded").read()
server = socket.create_server(("127.0.0.1", int(os.environ["FFD_PORT_api"])))
while True:
    with server.accept()[0] as link:
        link.send(b"up")
"""
TRAINER = """import os, signal, socket
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
open("training", "w").close(), signal.sigwait([signal.SIGTERM]), open("saving", "w").close(), open("save").read()
with socket.create_connection(os.environ["FFD_ADDRS_server_api"].split(":")) as link:
    print("the server is", link.recv(2).decode())
"""


@pytest.mark.full
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_service_can_be_inspected_while_it_loads_and_outlasts_a_stopped_trainer(daemon: RealDaemon) -> None:
    def cli(line: str) -> str:
        return CliRunner().invoke(main, [*line.split(), "--address", daemon.address]).output

    for name in ("loading", "loaded", "training", "saving", "save"):
        os.mkfifo(name)
    server = {"service": True, "ports": ["api"], "ready": {"port": "api"}, "command": [sys.executable, "-c", SERVER]}
    roles = {"trainer": {"command": [sys.executable, "-c", TRAINER]}, "server": server}
    run = submit(daemon, {"saved": {"roles": roles, "checkpoint": {"grace": "10m"}}})
    try:
        Path("loading").read_text()
        Path("config").write_text("slow")
        assert re.findall(r"Stacks of (\w+)", cli(f"stack {run.handle}")) == ["server"]
        assert "select one, e.g. with --role server" in cli(f"stack {run.handle} --role trainer")
        cli(f"cp {run.handle}/saved:config copy --role server")
        assert Path("copy").read_text() == "slow"
        Path("loaded").write_text("")
        Path("training").read_text()
        run.cancel()
        Path("saving").read_text()
        Path("save").write_text("")
        run.wait(WAIT_S)
    finally:
        cli(f"cancel {run.handle} --now")
    assert "the server is up" in replica_log(daemon, "saved", 0)
