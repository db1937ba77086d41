"""Test how the process supervisor recognizes work that a script has left running."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from ffd.plugins._runtime.local import background_jobs

pytestmark = [pytest.mark.process, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]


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


def test_a_fork_server_is_a_helper_although_its_script_has_paths(tmp_path):
    script = "from multiprocessing.forkserver import main; input(); main(3, 4, [], sys_path=['/usr/lib/python3'])"
    assert count_doubts(tmp_path, [sys.executable, "-c", script], 1) == 0
