"""Start a temporary daemon while a stopped lasting daemon has unfinished runs."""

import json
import os
import subprocess
import sys

import pytest
from support.cli.workstation import workstation
from support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="uses /proc")]
GPUS = "CUDA_VISIBLE_DEVICES"
JOB = ("--gpus", "1", "--cpus", "0.1", "--", "sh", "-c", "echo got $FFD_GPU_UUIDS")


@pytest.fixture
def machine(home):
    lines = [f"echo NVIDIA H100, 81920, {number}, 0:0:{number}.0, Disabled, GPU-{number}\n" for number in range(4)]
    (home / "nvidia-smi").write_text("#!/bin/sh\n" + "".join(lines))
    (home / "nvidia-smi").chmod(0o755)
    with workstation(home) as started:
        started.env["PATH"] = f"{home}:{os.environ['PATH']}"
        started.env.pop(GPUS, None)
        yield started


def leave_runs(machine, *options, header=None, gpus="3", has_terminal=True, **task):
    """Stop a daemon while a.1 runs and a.2 is queued. Without `has_terminal`, they get the daemon's variables."""
    script = "echo got $FFD_GPU_UUIDS $TZ; until [ -e $HOME/go ]; do sleep 0.1; done"
    task |= {"run": script, "resources": {"gpus": 1 if gpus else 4}}
    (machine.work / "a.json").write_text(json.dumps({"name": "a", "tasks": {"t": task}, **(header or {})}))
    plain = machine.env
    machine.env = plain | {"TZ": "Asia/Tokyo"} | ({GPUS: gpus} if gpus else {})
    machine.ffd("daemon", "start", *options)
    machine.env = plain
    if has_terminal:
        machine.ffd("submit", "a.json", "a.json")
    else:
        program = "import ffd, ffd.sdk.calls; ffd.sdk.calls.Calls.variables = lambda self: {}"
        subprocess.run([sys.executable, "-c", program + "; ffd.submit('a.json')" * 2], env=plain, check=True)
    eventually(lambda: "got" in machine.ffd("logs", "a.1").stdout)
    machine.ffd("daemon", "stop")


def finish(machine):
    """Let the runs end, and return the log of a.2."""
    (machine.home / "go").touch()
    machine.wait_until_nothing_is_left()
    assert machine.json("get", "a.2")["state"] == "succeeded"
    return machine.ffd("logs", "a.2").stdout


@pytest.mark.safety
def test_the_queue_keeps_its_gpus_until_it_is_empty(machine):
    leave_runs(machine, has_terminal=False)
    said = machine.ffd("submit", *JOB).stderr
    assert f"left a.1, a.2 unfinished, so all runs get its {GPUS}=3" in said and "warning" not in said
    assert "got GPU-3 Asia/Tokyo" in finish(machine)

    later = machine.ffd("run", "--gpus", "4", *JOB[2:])
    assert "GPU-0,GPU-1,GPU-2,GPU-3" in later.stdout and "last daemon" not in later.stderr
    assert not (machine.state / "lasting.json").exists()


@pytest.mark.full
@pytest.mark.safety
@pytest.mark.parametrize("successor", ["temporary", "lasting"])
def test_a_command_with_other_gpus_gets_them_and_the_queue_waits(machine, successor):
    leave_runs(machine)
    (machine.home / "go").touch()
    machine.wait_until_nothing_is_left()
    machine.env[GPUS] = "1"
    result = machine.ffd("run", *JOB)
    assert "got GPU-1" in result.stdout and "warning: suspended a.1, a.2" in result.stderr
    machine.wait_until_nothing_is_left()
    assert machine.json("get", "a.2")["state"] == "suspended"

    if successor == "lasting":
        machine.env[GPUS] = "3"
        machine.ffd("daemon", "start")
        machine.ffd("wait", "a.2")
        machine.ffd("daemon", "stop")
    else:
        del machine.env[GPUS]
        machine.ffd("run", "--", "true")
    assert "got GPU-3" in finish(machine)


@pytest.mark.full
@pytest.mark.parametrize(("hides", "seen"), [("false", "[3]"), ("true", "[]")])
@pytest.mark.parametrize("selects", [True, False])
def test_a_run_that_requests_no_more_gpus_continues_beside_a_command_with_others(machine, hides, seen, selects):
    show = f"echo sees [${GPUS}]"
    tasks = {
        "train": {"run": "true", "resources": {"gpus": 1}},
        "wait": {"needs": ["train"], "run": "touch began; until [ -e $HOME/go ]; do sleep 0.1; done"},
        "report": {"needs": ["wait"], "run": show},
    }
    (machine.work / "a.json").write_text(json.dumps({"tasks": tasks}))
    (machine.work / "ffd.toml").write_text(f"local.hide_unrequested_gpus = {hides}")
    machine.env[GPUS] = "3"
    machine.ffd("daemon", "start", "--config", "ffd.toml")
    machine.ffd("submit", "a.json")
    eventually((machine.work / "began").exists)
    machine.ffd("daemon", "stop")

    del machine.env[GPUS]
    machine.env |= {GPUS: "1"} if selects else {}
    task = {"run": show} if selects else {"run": show, "resources": {"gpus": 4}}
    (machine.work / "b.json").write_text(json.dumps({"tasks": {"t": task}}))
    result = machine.ffd("run", "b.json")
    assert f"sees [{'1' if selects else '0,1,2,3'}]" in result.stdout and "suspended" not in result.stderr
    (machine.home / "go").touch()
    machine.wait_until_nothing_is_left()
    assert f"sees {seen}" in machine.ffd("logs", "a.1/report").stdout


@pytest.mark.full
def test_a_failed_task_of_an_unfinished_run_is_retried_on_its_gpus(machine):
    tasks = {
        "train": {"run": "[ $FFD_ATTEMPT != 1 ]; echo got $FFD_GPU_UUIDS", "resources": {"gpus": 1}},
        "wait": {"run": "until [ -e $HOME/go ]; do sleep 0.1; done"},
    }
    (machine.work / "a.json").write_text(json.dumps({"tasks": tasks, "fail_fast": False}))
    machine.env[GPUS] = "3"
    machine.ffd("daemon", "start")
    machine.ffd("submit", "a.json")
    eventually(lambda: machine.json("get", "a.1/train")["state"] == "failed")
    machine.ffd("daemon", "stop")

    del machine.env[GPUS]
    machine.ffd("submit", "--", "true")
    machine.ffd("retry", "a.1")
    (machine.home / "go").touch()
    machine.wait_until_nothing_is_left()
    assert machine.json("get", "a.1")["state"] == "succeeded"
    assert "got GPU-3" in machine.ffd("logs", "a.1/train").stdout


@pytest.mark.full
def test_containers_do_not_suspend_runs_without_an_image(machine):
    leave_runs(machine)
    assert "suspended" not in machine.ffd("run", "--containers", "--", "true").stderr
    assert "got GPU-3" in finish(machine)


@pytest.mark.full
def test_the_settings_apply_without_listeners_or_deletion(machine):
    (machine.home / "blobs").mkdir()
    (machine.work / "keys/hub").mkdir(parents=True, mode=0o700)
    (machine.work / "keys/hub/token").write_text("a-secret-value")
    (machine.work / "code").mkdir()
    (machine.work / "code/t.py").touch()
    (machine.work / "ffd.toml").write_text(
        'daemon.http = ["http://127.0.0.1:0"]\nlocal.secrets_dir = "keys"\nretention.success_ms = 1\n'
        f'blobs.url = "{(machine.home / "blobs").as_uri()}"\nscheduling.gpu_error_patterns = ["x"]\n'
    )
    leave_runs(machine, "--config", "ffd.toml", header={"code": "code"}, secrets={"TOKEN": "hub/token"})
    (machine.work / "ffd.toml").unlink()
    record = machine.state / "lasting.json"
    assert record.stat().st_mode & 0o777 == 0o600 and "http" not in json.loads(record.read_text())["tables"]["daemon"]

    assert "get its settings and" in machine.ffd("submit", "--", "true").stderr
    assert "nothing is deleted without --config" in json.dumps(machine.json("daemon", "status"))
    assert "got GPU-3" in finish(machine)


@pytest.mark.full
def test_an_old_task_names_its_changed_variables_and_a_new_run_gets_no_lower_limit(machine):
    (machine.work / "ffd.toml").write_text("limits.live_workflows_count = 2")
    machine.env |= {"DATASET": "a-private-value", "OWN": "1", "SSH_TTY": "1"}
    leave_runs(machine, "--config", "ffd.toml", has_terminal=False, inherit_env=True, env={"OWN": "2"})
    assert "a-private-value" not in (machine.state / "lasting.json").read_text()
    for name in ("DATASET", "OWN", "SSH_TTY"):
        del machine.env[name]
    machine.ffd("submit", "a.json")
    finish(machine)
    assert 'differ in DATASET"' in machine.ffd("events", "a.2", "-o", "jsonl").stdout
    assert "DATASET" in machine.ffd("describe", "a.2").stdout
    assert "DATASET" not in machine.ffd("describe", "a.3").stdout


@pytest.mark.full
def test_simulated_gpus_do_not_run_the_queue(machine):
    leave_runs(machine)
    said = machine.ffd("run", "--pretend", "1x8:H100", *JOB).stderr
    assert "differs from it in --pretend" in said and "daemon start --pretend" not in said
    machine.ffd("submit", "--", "true")
    assert "got GPU-3" in finish(machine)
    assert machine.ffd("logs", "a.1").stdout.count("got GPU-3") == 1


@pytest.mark.full
def test_containers_suspend_the_queue_and_a_wait_says_so(machine):
    leave_runs(machine, image="local.sif")
    said = machine.ffd("run", "--containers", "--", "true").stderr
    assert "differs from it in --containers" in said and "continues a.1" not in said
    assert "waiting for suspended" in machine.ffd("wait", "a.2", "--timeout", "1s", code=8).stderr


@pytest.mark.full
def test_a_daemon_with_the_defaults_is_continued_without_a_notice(machine):
    leave_runs(machine, gpus="")
    assert "last daemon" not in machine.ffd("submit", "--", "true").stderr
    assert "GPU-0,GPU-1,GPU-2,GPU-3" in finish(machine)


@pytest.mark.full
def test_a_damaged_record_suspends_the_queue_and_the_users_own_suspension_stays(machine):
    leave_runs(machine)
    (machine.state / "lasting.json").write_text("{")
    assert "lasting.json cannot be read" in machine.ffd("submit", "--", "true").stderr
    machine.ffd("resume", "a.1")
    machine.ffd("suspend", "a.1")
    machine.ffd("daemon", "start")
    assert [machine.json("get", run)["state"] for run in ("a.1", "a.2")] == ["suspended", "running"]


@pytest.mark.full
def test_only_the_tasks_that_name_an_unassigned_gpu_get_a_warning(machine):
    wait = "sh -c 'until [ -e $HOME/go ]; do sleep 0.2; done'"
    converted = f'$(nvidia-smi | grep "${GPUS}" | cut -d, -f3 | tr -d " " | paste -sd,)'  # right for a UUID
    one = {"resources": {"gpus": 1}}
    tasks = {
        "converted": {**one, "run": f"{GPUS}={converted} {wait}"},
        "numbers": {**one, "run": wait},
        "uuids": {**one, "run": f"{GPUS}=$FFD_GPU_UUIDS {wait}"},
        "inherited": {"run": wait},
        "hidden": {"run": f"{GPUS}=-1 {wait}"},
        "unrequested": {"run": f"{GPUS}=0 {wait}"},
        "excluded": {"resources": {"gpus": 0}, "run": f"{GPUS}=GPU-3 {wait}"},
    }
    (machine.work / "w.json").write_text(json.dumps({"tasks": tasks}))
    machine.env[GPUS] = "0,1,2"
    machine.ffd("submit", "w.json")

    def warned():
        events = machine.ffd("events", "w.1", "-o", "jsonl").stdout.splitlines()
        return [name for name in tasks if any("did not assign" in event and f'"{name}"' in event for event in events)]

    eventually(warned, lambda names: len(names) >= 3)
    (machine.home / "go").touch()
    machine.wait_until_nothing_is_left()
    assert warned() == ["converted", "unrequested", "excluded"]
    assert machine.ffd("describe", "w.1/converted").stdout.count(f"{GPUS}=0,1,2,3, which names a GPU") == 1
    assert not machine.json("get", "w.1")["doubts"]
