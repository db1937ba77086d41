"""The plugin that finds the processes which tests leave behind."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.leftover_processes import IS_SUPPORTED

pytestmark = pytest.mark.process

LEAKING_TEST = """
import subprocess
from support import leftover_processes
leftover_processes.EXIT_S = 0.1
def test_leak():
    subprocess.Popen(["sleep", "600"], start_new_session=True)
    subprocess.Popen(["sleep", "601"], start_new_session=True, env={})
"""


@pytest.mark.skipif(not IS_SUPPORTED, reason="needs Linux")
def test_a_detached_process_fails_the_session(tmp_path):
    (tmp_path / "test_leak.py").write_text(LEAKING_TEST)
    env = {**os.environ, "PYTHONPATH": str(Path(__file__).parent), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "support.leftover_processes"]
    result = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert "1 passed" in result.stdout and "left running by test_leak.py::test_leak (call): " in result.stdout
    assert f"left running by {tmp_path}: sleep 601" in result.stdout
