"""Which foreground jobs keep a shell from being idle, and that an unused shell ends."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from ffd._runner.shell import activity
from ffd._runner.shell.activity import Activity

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"), pytest.mark.process]
JOB = """
import fcntl, socket, termios, time, tty
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
{}
print(flush=True)
input()
"""
NOT_THE_JOB = 1 << 30  # as the shell's PID


@pytest.mark.parametrize(
    ("code", "busy_cores", "is_in_use"),
    [
        ("", 1e9, True),
        ("tty.setcbreak(0)", 1e9, False),
        ("server = socket.create_server(('127.0.0.1', 0))", 1e9, False),
        ("tty.setcbreak(0)\nwhile time.process_time() < 0.05: pass", 1e-9, True),
    ],
)
def test_a_job_counts_unless_it_waits_for_keys_or_clients(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: str, busy_cores: float, is_in_use: bool
) -> None:
    monkeypatch.setattr(activity, "BUSY_CORES", busy_cores)
    watch, (ours, theirs) = Activity(str(tmp_path)), os.openpty()
    command, env = [sys.executable, "-IS", "-c", JOB.format(code)], {**os.environ, "FFD_SPOOL_DIR": str(tmp_path)}
    with subprocess.Popen(command, stdin=theirs, stdout=subprocess.PIPE, env=env, start_new_session=True) as job:
        try:
            assert job.stdout.readline() == b"\n"
            assert watch.is_in_use(NOT_THE_JOB, ours) == is_in_use
        finally:
            job.kill()
            os.close(ours)
            os.close(theirs)


def test_a_shell_that_nobody_enters_ends_and_keeps_its_changed_files(tmp_path: Path) -> None:
    (tmp_path / "work/__pycache__").mkdir(parents=True)
    for name in ("notes", "__pycache__/a.pyc"):
        (tmp_path / "work" / name).touch()
    (tmp_path / "work/link").symlink_to("/")
    settings = {"idle": "10ms", "idle_s": 0.01, "root": str(tmp_path / "work"), "since_ns": 0}
    (tmp_path / "settings.json").write_text(json.dumps(settings))
    code = f"from ffd._runner.shell.main import main; main({str(tmp_path)!r}, 'serve')"
    env = {**os.environ, "FFD_SPOOL_DIR": str(tmp_path), "FFD_RUN": "shell.1"}
    result = subprocess.run(
        [sys.executable, "-c", code], env=env, capture_output=True, text=True, timeout=120, check=True
    )
    assert "was idle for 10ms" in result.stderr and os.listdir(tmp_path / "shell-files") == ["notes"]
