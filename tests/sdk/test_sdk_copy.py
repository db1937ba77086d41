"""Tests that a copy of the SDK next to a program works without any installed packages."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.sdk.sdk_fakes import TIMEOUT_S, Daemon, Task, in_background

from ffd.cli.authoring.sdk import copy_to
from ffd.errors import Refusal

pytestmark = [pytest.mark.slow, pytest.mark.process]

INTERPRETERS = [sys.executable, *(f"python3.{minor}" for minor in range(9, 15))]  # skipped if not installed
TRAIN = """
import importlib.util, sys, ffd
assert not any(map(importlib.util.find_spec, ("grpclib", "msgspec", "google")))
assert all(getattr(ffd, name) for name in ffd.__all__) and ffd.aio.submit  # no module is missing
rank = ffd.current().rank
state = ffd.load_checkpoint() or {"step": 0}
assert ffd.get_input("tokenize.size") == 7 and ffd.params() == {"lr": 0.1}
ffd.barrier("loaded")
ffd.progress(state["step"] + 1, 9, loss=0.5)
assert ffd.save_checkpoint({"step": state["step"] + 1}) is True
ffd.set_output(f"loss_{rank}", 0.5)
try:
    ffd.get_input("tokenize.sise")
except ffd.errors.Refusal as error:
    assert "did you mean size?" in str(error) and error.code == "not_found"
print("done")
"""


@pytest.fixture
def program_dir(tmp_path: Path) -> Path:
    copy_to(tmp_path / "program" / "ffd")
    (tmp_path / "program" / "train.py").write_text(TRAIN.replace("sys, ffd", "sys, ffd, ffd.errors"))
    return tmp_path / "program"


def run(interpreter: str, program: Path, **env: str) -> subprocess.CompletedProcess[str]:
    """Run a program without site-packages (-S) and with warnings as errors."""
    command = [interpreter, "-S", "-W", "error", str(program)]
    return subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def find_interpreter(interpreter: str) -> str:
    """Return the interpreter's real path, or skip the test. The command on PATH may be only a shim."""
    if shutil.which(interpreter):
        command = [interpreter, "-c", "import sys; print(sys.executable)"]
        result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        if result.returncode == 0:
            return result.stdout.strip()
    pytest.skip(f"{interpreter} is not installed")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("interpreter", INTERPRETERS)
def test_copied_sdk_needs_no_installed_packages(daemon: Daemon, program_dir: Path, interpreter: str) -> None:
    task = Task(daemon, str(program_dir))
    daemon.start()
    result = run(find_interpreter(interpreter), program_dir / "train.py", **task.env)
    assert (result.returncode, result.stdout, result.stderr) == (0, "done\n", "")
    assert daemon.outputs == {"loss_0": 0.5}
    assert daemon.saved == {"step": 1}
    assert daemon.reports[-1] == (1, 9, {"loss": 0.5})


def test_ranks_with_and_without_grpc_work_together(daemon: Daemon, program_dir: Path) -> None:
    daemon.replicas = 2
    daemon.start()
    task = Task(daemon, str(program_dir))
    session = task.session(FFD_RANK="1", NNODES="2")  # runs in this process, which has grpclib
    waiting = in_background(lambda: session.wait(session.barrier("loaded", None)))
    daemon.wait_calls("Barrier", 1)
    assert not waiting.done()
    result = run(sys.executable, program_dir / "train.py", **task.env, NNODES="2")
    assert (result.returncode, result.stderr) == (0, "")
    waiting.result(TIMEOUT_S)
    task.close()


def test_copy_overwrites_only_an_earlier_copy(tmp_path: Path) -> None:
    from click.testing import CliRunner

    from ffd.cli.authoring.sdk import sdk

    assert CliRunner().invoke(sdk, ["--copy", str(tmp_path)]).exit_code == 0
    (tmp_path / "ffd" / "errors.py").write_text("")
    assert CliRunner().invoke(sdk, ["--copy", str(tmp_path)]).exit_code == 0
    assert (tmp_path / "ffd" / "errors.py").read_text()
    assert [path.name for path in tmp_path.iterdir()] == ["ffd"]
    (tmp_path / "ffd" / "COPY").unlink()
    rejected = CliRunner().invoke(sdk, ["--copy", str(tmp_path)])
    assert isinstance(rejected.exception, Refusal)
    assert rejected.exception.code == "conflict"
