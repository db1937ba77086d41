"""The whole program gets its grace period on the local runtime, however it was started and whatever stops it."""

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from support.e2e import launcher_scenario
from support.e2e.grace_scenario import FILES, FORMS, GRACE, LOADER, check_all_save, loader_protection, write_workflow
from support.e2e.harness import RealDaemon
from support.e2e.staging import WAIT_S, daemon, submit, submit_directory, succeed
from support.forked_cli import run_ffd
from support.waiting import eventually

import ffd
from ffd.portable.process_tree import ProcessStat

__all__ = ["daemon", "submit_directory"]  # fixtures

pytestmark = [pytest.mark.slow, pytest.mark.safety]

SECRETS = {"secrets": {"KEY": "wandb/KEY"}}
LAYERS = {"plain": {}, "masked": {"defaults": SECRETS}, "wrapped": {"code": "."}}
STUBBORN = "(trap '' TERM; echo started; touch ready; exec sleep 600) &"


@pytest.fixture
def cli(daemon: RealDaemon) -> Callable[..., str]:
    return lambda *arguments: run_ffd("--address", daemon.address, *arguments).stdout


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("layer", LAYERS)
def test_every_form_saves(cli: Callable[..., str], tmp_path: Path, layer: str) -> None:
    more = {
        "gpu": {"command": ["bash", "job.sh", "gpu"], "resources": {"gpus": 1}},
        "artifact": {"command": ["bash", "job.sh", "artifact"], "artifacts": {"out": {"path": f"{tmp_path}/out"}}},
        "tee": {"command": ["bash", "-c", "python3 train.py tee 2>&1 | tee /dev/null; echo went on"]},
        "piped": {"run": "exec > >(tee /dev/null); sh job.sh piped | tee /dev/null"},
        "server": {"command": ["python3", "loader.py", "server", "forkserver"]},
        "trap": {"command": ["bash", "-c", "trap 'echo bye' EXIT; python3 train.py trap >>/dev/stdout"]},
    }
    check_all_save(cli, write_workflow(tmp_path / layer, FORMS | more, **LAYERS[layer]))


@pytest.mark.full
@pytest.mark.parametrize("reason", ["timeout", "idle", "restart", "drain", "failure", "preemption"])
def test_every_reason_lets_it_save(daemon: RealDaemon, cli: Callable[..., str], tmp_path: Path, reason: str) -> None:
    failing = f"[ $FFD_RANK != 0 ] || sh job.sh t; until [ -e {tmp_path}/fail ]; do sleep 0.1; done; exit 1"
    all_gpus = {"gang": 2, "resources": {"gpus": 2}}
    urgent = write_workflow(tmp_path / "urgent", {"t": {"run": "true", **all_gpus}})
    fields, stop = {
        "timeout": ({"timeout": {"run": "5s"}}, lambda: None),
        "idle": ({"timeout": {"idle": "5s"}}, lambda: None),
        "restart": ({}, lambda: cli("restart", "restart/t")),
        "drain": ({}, lambda: cli("nodes", "drain", *cli("nodes", "-o", "name").split())),
        "failure": ({"run": failing, "gang": 2}, (tmp_path / "fail").touch),
        "preemption": (all_gpus, lambda: cli("submit", urgent, "--priority", "900")),
    }[reason]
    check_all_save(cli, write_workflow(tmp_path / reason, {"t": {"run": "sh job.sh t", **fields}}), stop)
    cli("nodes", "uncordon", *cli("nodes", "-o", "name").split())


def test_the_wrapper_waits_for_the_save_at_a_shutdown(cli: Callable[..., str], tmp_path: Path) -> None:
    def shut_down() -> None:
        group = os.getpgid(int((tmp_path / "pid").read_text()))
        os.kill(ProcessStat(group).parent, signal.SIGTERM)  # the supervisor
        os.killpg(group, signal.SIGTERM)

    task = {**SECRETS, "run": f"echo $$ >'{tmp_path}/pid'; sh job.sh t"}
    file = write_workflow(tmp_path / "shutdown", {"t": task}, code=".")
    (file.parent / "job.sh").write_text(FILES["job.sh"].replace('train.py "$1"', 'loader.py "$1" fork'))
    (file.parent / "loader.py").write_text("".join([*loader_protection(), LOADER]))  # Its worker outlives the program.
    check_all_save(cli, file, shut_down)


def test_launchers_outlast_a_program_in_a_script(daemon: RealDaemon, tmp_path: Path) -> None:
    ray = "import jobs, ray, time; jobs.await_stop(); time.sleep(1); print('nodes:', len(ray.nodes()))"
    tasks = {
        "ray": {**GRACE, "gang": launcher_scenario.RAY_GANG, "command": ["sh", "-c", f'python3 -c "{ray}"; exit']},
        "mpi": {**GRACE, "gang": {"replicas": 2, "launcher": "mpi"}, "files": FILES, "run": "sh job.sh mpi"},
    }
    run = launcher_scenario.submit(ffd.connect(daemon.address), tmp_path, "launchers", tasks)
    eventually(run.logs, lambda log: log.count("started") == 3, timeout_s=WAIT_S)
    run.cancel()
    log = run.wait(WAIT_S).logs()
    assert "nodes: 2" in log and log.count("saved mpi after 1 signal") == 2, log


def test_mpi_processes_keep_their_data_loaders(daemon: RealDaemon, tmp_path: Path) -> None:
    task = {**GRACE, "gang": {"replicas": 2, "launcher": "mpi"}, "files": FILES, "run": "python3 loader.py mpi fork"}
    run = launcher_scenario.submit(ffd.connect(daemon.address), tmp_path, "loaders", {"mpi": task})
    eventually(run.logs, lambda log: log.count("started") == 2, timeout_s=WAIT_S)
    run.cancel()
    log = run.wait(WAIT_S).logs()
    assert log.count("saved mpi after 1 signal") == 2, log


def test_the_data_loader_of_a_program_without_a_handler_does_not_delay_the_stop(daemon: RealDaemon) -> None:
    files = {**FILES, "train.py": "import time; print('started', flush=True); time.sleep(600)"}
    task = {**GRACE, "files": files, "run": "python3 loader.py t fork | tee /dev/null"}
    launcher_scenario.stop_when_started(submit(daemon, {"t": task}), 1)


def test_artifacts_are_stored_after_the_save_and_the_grace_period_still_ends(daemon: RealDaemon) -> None:
    script = "(trap 'sleep 3; echo saved >out; sleep 600' TERM; echo started; while :; do sleep 0.1; done); exit"
    task = {"command": ["sh", "-c", script], "checkpoint": {"grace": "6s"}}
    artifacts = {"out": {"path": "out", "store": True, "store_on_failure": True}}
    run = submit(daemon, {"plain": task, "stores": {**task, "artifacts": artifacts}})
    log = launcher_scenario.stop_when_started(run, 2)
    assert "killing the program" in log and "stored artifact out" in log, log


def test_a_sourced_trap_decides_how_the_script_ends(daemon: RealDaemon) -> None:
    files = {**FILES, "lib.sh": "trap 'stopping=1' TERM"}
    script = ". ./lib.sh; loss=$(exec python3 train.py t 3>&1 >&2); echo copied $stopping"
    run = submit(daemon, {"t": {**GRACE, "files": files, "run": script}})
    eventually(run.logs, lambda log: "started" in log, timeout_s=WAIT_S)
    run.cancel()
    assert "copied 1" in run.wait(WAIT_S).logs()


@pytest.mark.full  # A busy machine can use up so short a period.
def test_a_short_grace_period_begins_with_sigterm(daemon: RealDaemon) -> None:
    script = "trap 'echo saved; exit 143' TERM; echo started; while :; do x=$(sleep 0.2); done"
    run = submit(daemon, {"t": {"checkpoint": {"grace": "490ms"}, "run": script}})
    assert "saved" in launcher_scenario.stop_when_started(run, 1)


@pytest.mark.full
@pytest.mark.parametrize("script", ["sleep 600", "sleep 600 $(nproc)", ". /dev/null; trap : EXIT; sleep 600 $(nproc)"])
def test_a_cancel_just_after_the_launch_does_not_use_up_the_grace_period(daemon: RealDaemon, script: str) -> None:
    for delay_ms in range(40):
        run = submit(daemon, {"t": {**GRACE, "run": script}})
        time.sleep(delay_ms / 1000)
        run.cancel()
        assert run.wait(WAIT_S).state == "cancelled"


def test_a_process_that_got_no_signal_is_not_awaited(daemon: RealDaemon) -> None:
    script = "(setsid sleep 600 &); trap 'sleep 1; sleep 600 & exit' TERM; sleep 1; echo started; sleep 600 & wait"
    tasks = {"plain": {**GRACE, "run": script}, "masked": {**GRACE, **SECRETS, "run": script}}
    launcher_scenario.stop_when_started(submit(daemon, tasks), 2)


def test_a_script_that_signals_its_own_group_is_not_being_stopped(daemon: RealDaemon) -> None:
    script = f"{STUBBORN} until [ -e ready ]; do sleep 0.1; done; trap '' TERM; kill 0"
    succeed(daemon, {"t": {**GRACE, **SECRETS, "run": script}}, code=".")
