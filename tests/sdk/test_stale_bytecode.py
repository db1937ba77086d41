"""Test Python workflows after an edit that keeps a file's size and the second of its modification."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from ffd.cli.python_source import build_document

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.safety]

FLOW = """
import ffd
from settings import rate

@ffd.task
def train(x: int) -> None: pass  # old

@ffd.workflow
def main(): train.step(10 + rate())
"""
FILES = {"flow.py": FLOW, "settings.py": "def rate(): return 1"}
each_edit = pytest.mark.parametrize(
    ("name", "old", "new", "x"),
    [("flow.py", "10", "20", 21), ("settings.py", "1", "2", 12), ("flow.py", "old", "new", 11)],
)


def write(name, text):
    Path(name).write_text(text)
    os.utime(name, (10**9, 10**9))


def build_in_script():
    """Return the task's argument and the warnings of a user's script that imports the workflow."""
    script = "import flow; print(flow.main.document()['tasks']['train']['with']['x']); flow.main.source_text()"
    built = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    return int(built.stdout), built.stderr


@pytest.fixture(autouse=True)
def edited_project(tmp_path, monkeypatch, name, old, new):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    for path, text in FILES.items():
        write(path, text)
    assert build_in_script() == (11, "")
    write(name, FILES[name].replace(old, new))


@each_edit
def test_the_command_line_builds_the_current_graph(capfd, x):
    assert json.loads(build_document("flow.py", ""))["tasks"]["train"]["with"] == {"x": x}
    assert capfd.readouterr().err == ""


@each_edit
def test_a_script_is_warned_only_if_the_code_differs_and_the_advice_works(x):
    built, warning = build_in_script()
    if built != x:
        os.remove(warning.partition("; delete ")[2].partition(", restart")[0])
        built, warning = build_in_script()
    assert (built, warning) == (x, "")
