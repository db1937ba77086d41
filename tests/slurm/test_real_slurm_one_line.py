"""A one-line sweep on a real Slurm, from a terminal that closes while the trials are queued."""

import json
import sys

import pytest
from support.cli.workstation import is_daemon
from support.slurm.slurm_user import slurm_user, until

CLOSING_TERMINAL = """
import os, pty, signal, sys
os.chdir(sys.argv[1])
pid, terminal = pty.fork()
if not pid:
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # The tests may be running under nohup.
    os.execvp("ffd", ["ffd", *sys.argv[2:]])
shown = b""
while b"submitted to" not in shown:
    shown += os.read(terminal, 4096)
    print(shown, file=sys.stderr)
os.close(terminal)
os.kill(pid, signal.SIGHUP)
os.kill(pid, signal.SIGTERM)
assert os.waitstatus_to_exitcode(os.wait()[1]) in (129, -signal.SIGTERM)
"""
# At logout, systemd sends both signals. The job script waits for the file `go`.
LOGOUT_UNDER_NOHUP = """
cd "$1"
printf '#!/bin/sh\\nuntil test -e go; do sleep 1; done\\n' >job.sh
CI= nohup ffd run --sbatch -- job.sh >run.log 2>&1 &
until grep -q 'main running' run.log; do kill -0 $! || exit; sleep 0.5; done
kill -TERM $!; kill -HUP $!
wait $!
test $? = 130
"""


def wait_for_the_temporary_daemon(user):
    until(lambda: not any(is_daemon(str(each.command)) for each in user.cluster.processes()), "its exit")


@pytest.mark.full
def test_queued_work_can_be_seen_and_cancelled_without_a_daemon():
    with slurm_user("") as user:
        user.cluster.run("scontrol", "update", "nodename=ALL", "state=drain", "reason=test", as_root=True)
        line = ("run", "--runtime", "slurm", "--gpus", "1", "--", "true")
        user.cluster.run(sys.executable, "-c", CLOSING_TERMINAL, user.home, *line, env=user.env, timeout_s=200)
        until(user.jobs, "the temporary daemon's job")
        user.ffd("daemon", "stop")
        wait_for_the_temporary_daemon(user)
        jobs_count = user.jobs_count()
        assert "never" not in user.ffd("ls")
        assert "no daemon is running" in user.ffd("why", "true/main")
        user.ffd("set", "true", "priority=7")
        user.ffd("cancel", "true")
        assert "cancelled" in user.ffd("get", "true")
        assert user.jobs_count() == jobs_count
        user.wait_until_nothing_is_left()


@pytest.mark.full
def test_a_job_script_outlives_a_logout_under_nohup():
    with slurm_user("") as user:
        user.cluster.run("sh", "-c", LOGOUT_UNDER_NOHUP, "sh", user.home, env=user.env, timeout_s=200)
        assert "ffd cancel job.1" in (user.home / "run.log").read_text()
        (user.home / "go").touch()
        wait_for_the_temporary_daemon(user)
        assert "succeeded" in user.ffd("get", "job")


@pytest.mark.full
def test_a_sweep_outlives_its_terminal():
    with slurm_user("") as user:
        project = user.home / "project"
        user.cluster.run("mkdir", "-p", project / "data")
        (project / "data/text").write_text("text")
        (project / "job.sh").write_text('echo "$(cat data/text) $1 $FFD_GPU_COUNT $HF_HOME" | tee model')
        line = (
            "run",
            "--runtime",
            "slurm",
            "--logs",
            "--env=HF_HOME",
            "--gpus",
            "2",
            "--sweep",
            "lr=1,1e-3",
            r"--regex=text (?P<loss>\S+)",
            "--minimize=loss",
            "--",
            "sh",
            "job.sh",
            "{lr}",
        )
        env = user.env | {"HF_HOME": "/hf"}
        user.cluster.run(sys.executable, "-c", CLOSING_TERMINAL, project, *line, env=env, timeout_s=200)
        wait_for_the_temporary_daemon(user)
        user.ffd("cp", "job/main[1]:model", user.home / "model")
        assert (user.home / "model").read_text() == "text 1e-3 2 /hf\n"
        user.ffd("run", "--runtime", "slurm", "--after", "job", "--", "sh", "-c", 'grep 1e-3 "$FFD_AFTER_DIR/model"')
        user.wait_until_nothing_is_left()


@pytest.mark.full
def test_a_run_is_repeated_after_its_files_are_gone():
    with slurm_user("") as user:
        user.start_daemon()
        project = user.home / "project"
        user.cluster.run("mkdir", project)
        (project / "job.sh").write_text('echo "$1 $2 on $FFD_GPU_COUNT"')
        task = {"run": "sh job.sh ${{ params.a }} ${{ params.b }}", "resources": {"gpus": 1}}
        params = {"a": {"type": "int"}, "b": {"type": "int"}}
        (project / "w.json").write_text(json.dumps({"name": "w", "code": ".", "params": params, "tasks": {"t": task}}))
        user.ffd("run", project / "w.json", "-p", "a=1", "-p", "b=2")
        user.cluster.run("rm", "-r", project)
        user.ffd("run", "--from", "w", "-p", "b=3")
        assert user.ffd("logs", "w.2").strip() == "1 3 on 1"
