"""Run tasks with artifacts on an installed ffd, to show that it has its shell files.

In both checks, `ffd` runs a command in `directory`, which is outside the checkout, and returns its output.
"""

from collections.abc import Callable
from hashlib import sha256
from pathlib import Path

SHELL_WORKFLOW = """
name: shell
tasks:
  make:
    run: echo weights > "$FFD_ARTIFACT_model"
    artifacts: {model: {path: $FFD_RUN_DIR/model}}
  use:
    run: echo "$(cat ${{ tasks.make.artifacts.model.uri }}) ${{ tasks.make.artifacts.model.sha256 }}"
"""
# The empty Python environment has no ffd, so the program gets the standalone SDK. That SDK also writes its `pip`.
SDK_WORKFLOW = """
name: sdk
code: .
tasks:
  make:
    run: echo weights > "$FFD_ARTIFACT_model"
    artifacts: {model: {path: $FFD_RUN_DIR/model}}
  use:
    needs: [make]
    python: {requirements: requirements.txt}
    env: {UV_OFFLINE: "1"}
    run: python3 program.py
    artifacts: {report: {path: report, store: true}}
"""
PROGRAM = """
import importlib.util, pathlib, subprocess, sys, ffd

assert not importlib.util.find_spec("ffd.core")
pip = subprocess.run([f"{sys.prefix}/bin/pip"], env={"PATH": f"{sys.prefix}/bin"}, capture_output=True, text=True)
assert "environment has no pip" in pip.stderr
model = pathlib.Path(ffd.get_input("make.model")["uri"])
pathlib.Path("report").write_text("read " + model.read_text())
"""


def check_shell_tasks(ffd: Callable[..., str], directory: Path) -> None:
    (directory / "shell.yaml").write_text(SHELL_WORKFLOW)
    ffd("run", "shell.yaml")
    checksum = sha256(b"weights\n").hexdigest()
    assert f"weights {checksum}" in ffd("logs", "shell/use")


def check_sdk_task(ffd: Callable[..., str], directory: Path) -> None:
    (directory / "sdk").mkdir()
    for name, text in {"flow.yaml": SDK_WORKFLOW, "program.py": PROGRAM, "requirements.txt": ""}.items():
        (directory / "sdk" / name).write_text(text)
    ffd("run", "sdk/flow.yaml")
    ffd("artifact", "get", "sdk/use", "report", "fetched")
    assert (directory / "fetched").read_text() == "read weights\n"
