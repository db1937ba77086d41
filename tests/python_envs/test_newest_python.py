"""Run tasks on Python 3.15, which is newer than ffd's own Python and has syntax that ffd cannot parse."""

import json
import os
import shutil
import subprocess

import pytest
from support.e2e.team import team_daemon
from support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.process]

JOB = """\
import sys
lazy import ffd
lazy from lib import FACTOR
lazy from pathlib import Path

def main():
    ffd.set_output("seen", f"{sys.version_info.minor} {FACTOR} {Path('data.txt').read_text()}")

if __name__ == "__main__":
    main()
"""
WORKFLOW = """\
name: w
defaults: {env: {LC_ALL: C}}
tasks:
  gate: {run: "until [ -e go ]; do sleep 0.05; done"}
  script: {needs: [gate], run: python3 job.py, outputs: {seen: string}}
  function: {needs: [gate], call: "job:main", outputs: {seen: string}, env: {PYTHON_LAZY_IMPORTS: all}}
"""
FLOW = """\
import ffd
lazy from helpers import size_of

@ffd.task
def invert(x: int) -> float:
    return 1 / x

@ffd.workflow
def plain():
    return invert.step(0)

@ffd.workflow
def guess(model: str = "big"):
    return invert.step(size_of(f"m-{model}"))
"""


@pytest.fixture(scope="module")
def owner(tmp_path_factory):
    """Provide the owner of a daemon. Both have an active environment with Python 3.15."""
    home, python = tmp_path_factory.mktemp("new"), shutil.which("python3.15")
    # A version manager's shim may be on the PATH without the version, and depends on the directory.
    if not python or subprocess.run([python, "-m", "venv", "--without-pip", "env"], cwd=home).returncode:
        pytest.skip("python3.15 is not on the PATH")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("VIRTUAL_ENV", str(home / "env"))
        patch.setenv("PATH", str(home / "env/bin"), prepend=os.pathsep)
        with team_daemon(home) as users:
            yield users["owner"]


@pytest.fixture
def user(owner, tmp_path):
    return owner.at(tmp_path)


def test_lazily_imported_modules_have_their_submitted_text(user):
    user.write({"w.yaml": WORKFLOW, "job.py": JOB, "lib.py": "FACTOR = 1", "data.txt": "é"})
    user("submit", "w.yaml")
    user.write({"lib.py": "FACTOR = 22", "go": ""})
    user("wait", "w")
    assert [user.tasks("w")[name]["outputs"]["seen"] for name in ("script", "function")] == ["15 1 é"] * 2


def test_the_cache_follows_lazy_imports_and_reads(user):
    task = {"run": "python3 -X lazy_imports=all job.py", "cache": True, "outputs": {"seen": "string"}}
    user.write({"c.json": json.dumps({"name": "c", "tasks": {"a": task}}), "job.py": JOB})
    for edits, seen in (
        ({"lib.py": "FACTOR = 1", "data.txt": "a"}, "15 1 a"),
        ({"lib.py": "FACTOR = 22"}, "15 22 a"),
        ({"data.txt": "b"}, "15 22 b"),
    ):
        user.write(edits)
        user.run("c.json")
        assert user.tasks("c")["a"]["outputs"]["seen"] == seen
    assert "cached result" in user.run("c.json")["said"]


def test_the_checks_of_python_workflows_see_through_lazy_imports(user):
    user = user.at(user.directory, PYTHON_LAZY_IMPORTS="all")
    user.write({"flow.py": FLOW, "helpers.py": "def size_of(name):\n    return 1 if name[2:] == 'big' else 2\n"})
    assert "the workflow function assumed" in user("run", "flow.py:guess", code=1).stderr

    user("submit", "flow.py:plain")
    user("wait", "plain", "-o", "json", code=1)
    user.write({"flow.py": FLOW.replace("step(0)", "step(1)")})
    assert "your edits of flow.py change the graph" in user("retry", "plain", "--code", ".", code=None).stderr


def test_stacks_are_shown(user):
    user.write({"hang.py": "import time\ndef stuck():\n    open('ready', 'w')\n    time.sleep(300)\nstuck()\n"})
    user("submit", "--name", "h", "--", "python3", "hang.py")
    try:
        eventually((user.directory / "ready").exists)
        assert " in stuck" in user("stack", "h").stdout
    finally:
        user("cancel", "h")
