"""Test how the process supervisor recognizes work that a script has left running."""

import os
import subprocess
import sys

import pytest

from ffd.plugins.runtime.local import background_jobs

pytestmark = [pytest.mark.process, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]

# Two GPU tasks each leave a job. The second exits just before the supervisor kills what the first has left.
TWO_EXITS = """
import os, socket
from ffd.plugins.runtime.local.supervisor import Connection, Supervisor, reserve_record_fd
reserve_record_fd()
os.mkdir("live")
listener, link = socket.socketpair()
supervisor = Supervisor(listener)

def run(name):
    script = f"exec >/dev/null 2>&1; mkfifo {name}; setsid sort {name} &"
    env = {"PATH": os.defpath, "FFD_STOP_FILE": f"{name}.stop"}
    request = dict(name=name, boot_id="", log=f"{name}.log", cwd=".", env=env, adopts=True)
    supervisor.do_start(Connection(link), dict(request, program="/bin/sh", argv=["sh", "-c", script]))
    os.waitid(os.P_PID, supervisor.pids[name], os.WEXITED | os.WNOWAIT)

def kill_orphans_late():
    del supervisor.kill_orphans
    run("b")
    supervisor.kill_orphans()

supervisor.kill_orphans = kill_orphans_late
run("a")
supervisor.reap_children()
supervisor.reap_children()
while supervisor.children():
    os.wait()
"""


def count_doubts(directory, command, times):
    env = {"PATH": os.defpath, "PADDING": "x" * 50_000, "FFD_STOP_FILE": f"{directory}/t.stop"}
    (directory / "t.output").touch()
    for _ in range(times):
        with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, start_new_session=True) as job:
            background_jobs.report(0, f"{directory}/t.log", {job.pid})
            job.kill()
    return (directory / "t.output").read_text().count("stopped 1 process")


def test_a_job_in_its_own_session_is_found_while_it_calls_exec(tmp_path):
    assert count_doubts(tmp_path, ["env", "env", "env", "sort"], 200) == 200


def test_the_exit_of_another_task_does_not_kill_a_job_before_it_is_found(tmp_path):
    subprocess.run([sys.executable, "-c", TWO_EXITS], cwd=tmp_path, check=True, timeout=120)
    assert [path.read_text().count("stopped 1 process") for path in tmp_path.glob("*.output")] == [1, 1]


@pytest.mark.parametrize("options", [[], ["-B"], ["-s", "-X", "utf8", "-Wignore"]])
def test_a_fork_server_is_a_helper_although_its_script_has_paths(tmp_path, options):
    script = "from multiprocessing.forkserver import main; input(); main(3, 4, [], sys_path=['/usr/lib/python3'])"
    assert count_doubts(tmp_path, [sys.executable, *options, "-c", script], 1) == 0
