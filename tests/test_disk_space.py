"""The plugin that deletes the temporary files of slow tests."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.process

TESTS = """
import pytest
pytestmark = pytest.mark.slow
def test_passes(tmp_path):
    (tmp_path / "image").touch()
def test_fails(tmp_path):
    (tmp_path / "log").touch()
    assert False
"""


def test_only_a_failed_test_keeps_its_files(tmp_path):
    (tmp_path / "test_files.py").write_text(TESTS)
    env = {**os.environ, "PYTHONPATH": str(Path(__file__).parent), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "support.disk_space", "--basetemp", "base"]
    result = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert "1 failed, 1 passed" in result.stdout
    assert os.listdir(tmp_path / "base/test_passes0") == []
    assert os.listdir(tmp_path / "base/test_fails0") == ["log"]
