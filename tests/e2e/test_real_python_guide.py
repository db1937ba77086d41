"""The Python guide's scikit-learn search works through a daily loop in a shell, under pytest and in a notebook."""

import json
import os
import subprocess
import sys
import sysconfig
import venv
from collections.abc import Iterator
from pathlib import Path

import pytest
import uv
from support import scikit_learn
from support.doc_pages import ROOT, PageRunner

GUIDE = (ROOT / "docs/how-to/python-workflows.md").read_text()
PROJECT = GUIDE.partition("```console")[0]
MAKE_DATA = next(line for line in GUIDE.splitlines() if line.startswith("$ python -c"))

# Runs the cells on its stdin in a real kernel, and prints what each has displayed. The kernel is interrupted once the
# file `started` appears.
NOTEBOOK = """
import json, os, queue, sys
from jupyter_client.manager import KernelManager

manager = KernelManager(transport="ipc", ip=sys.argv[1])
manager.start_kernel()
client = manager.client()
client.start_channels()
try:
    client.wait_for_ready(timeout=120)
    for cell in json.load(sys.stdin):
        request = client.execute(cell, stop_on_error=False)
        shown = {"stdout": "", "stderr": ""}
        while True:
            if os.path.exists("started"):
                os.remove("started")
                manager.interrupt_kernel()
            try:
                message = client.get_iopub_msg(timeout=0.1)
            except queue.Empty:
                continue
            content = message["content"]
            if message["parent_header"].get("msg_id") != request:
                continue
            if content.get("execution_state") == "idle":
                break
            if message["msg_type"] == "stream":
                shown[content["name"]] += content["text"]
            shown.update(content.get("data", {}))
            if "ename" in content:
                shown["error"] = f"{content['ename']}: {content['evalue']}"
        print(json.dumps(shown))
finally:
    client.stop_channels()
    manager.shutdown_kernel()
"""
CELLS = {
    "run": """
%load_ext autoreload
%autoreload 2
import asyncio, ffd, pathlib
from wine import flow
from wine.flow import search
asyncio.get_running_loop()
run = search.execute(data='wine.txt')
run""",
    "load": "print(run.load('model').predict(flow.np.loadtxt('wine.txt')[[0, -1], :-1]))",
    "edit": """
file = pathlib.Path('src/wine/flow.py')
file.write_text(file.read_text().replace('the best model', 'the winner').replace('0.001, 0.03, 1.0', '3.0'))""",
    "edited": """
again = search.execute(data='wine.txt')
print(again['report'].logs(), again.doubts)""",
    "new data": """
data = pathlib.Path('wine.txt')
data.write_text(data.read_text().partition('\\n')[2])
print(flow.search.execute(data=data)['load'].why())""",
    "interrupt": "ffd.execute({'name': 'long', 'tasks': {'a': {'run': 'touch started; sleep 600'}}})",
    "after": "print([run.state for run in ffd.runs()])",
}
# Continues the example. Strict mode reports an unused `ignore`, so each of these lines must be an error.
TYPE_CHECKS = """
from collections.abc import Callable
from typing import assert_type

assert_type(load(ffd.File("wine.txt")), tuple[Rows, Rows])
assert_type(score.options(retry=0)(fit(1.0, np.zeros(1)), np.zeros(1)), float)
assert_type(load.__name__, str)
assert_type(search.execute(data="wine.txt"), ffd.Run)
plain: Callable[[ffd.File], tuple[Rows, Rows]] = load
wrong: ffd.Pickled[int] = ""  # type: ignore[assignment]
fit("large", np.zeros(1))  # type: ignore[arg-type]
fit(1.0)  # type: ignore[call-arg]
fit.stpe(1)  # type: ignore[attr-defined]
"""


def install_as_editable(runner: PageRunner) -> None:
    """Install the project in a new active environment, which also sees the packages of this one."""
    home = runner.home / "venv"
    venv.create(home, symlinks=True)
    (next(home.glob("lib/*/site-packages")) / "outer.pth").write_text(sysconfig.get_path("purelib"))
    runner.python = str(home / "bin/python")
    runner.environment.update(VIRTUAL_ENV=str(home), PATH=f"{home}/bin{os.pathsep}{runner.environment['PATH']}")
    command = [uv.find_uv_bin(), "pip", "install", "--quiet", "--offline", "--no-cache", "--no-deps", "-e", "."]
    subprocess.run(command, cwd=runner.home / "work", env=runner.environment, check=True)


@pytest.fixture
def page(tmp_path: Path) -> Iterator[PageRunner]:
    runner = PageRunner(tmp_path, python_timeout_s=300)  # Each of eight tasks imports scikit-learn.
    runner.environment["PYTHONPATH"] += f"{os.pathsep}{scikit_learn.packages()}"
    runner.run(PROJECT)
    subprocess.run(["git", "init", "--quiet"], cwd=tmp_path / "work", check=True)
    install_as_editable(runner)
    yield runner
    runner.close()


@pytest.mark.full
def test_the_guide_produces_the_documented_output(page: PageRunner) -> None:
    page.run(GUIDE)
    page.check_doubts()


@pytest.mark.full
def test_the_guide_runs_twice_without_a_doubt(page: PageRunner) -> None:
    page.run(GUIDE)
    page.run_again()
    page.check_doubts()


@pytest.mark.full
def test_the_loop_works_in_a_notebook(page: PageRunner, tmp_path: Path) -> None:
    page.run(f"```console\n{MAKE_DATA}\n```\n")
    not_activated = {**page.environment, "PATH": os.defpath, "HOME": str(tmp_path)}
    done = subprocess.run(
        [page.python, "-c", NOTEBOOK, tmp_path / "kernel"],
        input=json.dumps(list(CELLS.values())),
        cwd=tmp_path / "work",
        env=not_activated,
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    shown = dict(zip(CELLS, map(json.loads, done.stdout.splitlines()), strict=True))
    errors = {name: cell["error"] for name, cell in shown.items() if "error" in cell}
    assert errors == {"interrupt": "KeyboardInterrupt: "}
    assert [name for name, cell in shown.items() if "warning" in cell["stderr"]] == []
    assert "search.1 succeeded" in shown["run"]["stderr"]
    assert "<b>search.1 succeeded</b>" in shown["run"]["text/html"]
    assert shown["load"]["stdout"] == "[0. 2.]\n"
    assert shown["edited"]["stdout"].startswith("the winner has C=3.0")
    assert shown["edited"]["stdout"].endswith(" []\n")
    assert "cached result" not in shown["new data"]["stderr"]
    assert "cache miss" in shown["new data"]["stdout"]
    assert shown["after"]["stdout"] == "['cancelled', 'succeeded', 'succeeded', 'succeeded']\n"


@pytest.mark.full
def test_the_example_passes_mypy_and_wrong_calls_do_not(page: PageRunner, tmp_path: Path) -> None:
    flow = tmp_path / "work/src/wine/flow.py"
    flow.write_text(flow.read_text() + TYPE_CHECKS)
    options = ["--strict", "--follow-imports=silent", "--config-file=", f"--cache-dir={tmp_path}/cache"]
    command = [sys.executable, "-m", "mypy", *options, str(flow.parent)]
    done = subprocess.run(command, cwd=ROOT, env=page.environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
