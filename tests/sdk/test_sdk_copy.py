"""The SDK as a folder beside a program, with interpreters that have no other package."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from sdk_fakes import PATIENCE_S, Daemon, Task, in_background

from ffd.cli.sdk import copy_to
from ffd.errors import Refusal

INTERPRETERS = [sys.executable, *(f"python3.{minor}" for minor in range(9, 15))]  # as far as they are installed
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
except ffd.errors.Refusal as fault:
    assert "did you mean size?" in str(fault) and fault.code == "not_found"
print("done")
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    copy_to(tmp_path / "beside" / "ffd")
    (tmp_path / "beside" / "train.py").write_text(TRAIN.replace("sys, ffd", "sys, ffd, ffd.errors"))
    return tmp_path / "beside"


def run(interpreter: str, program: Path, **env: str) -> subprocess.CompletedProcess[str]:
    """Without the interpreter's packages (-S), and with all warnings as errors."""
    command = [interpreter, "-S", "-W", "error", str(program)]
    return subprocess.run(command, env=env, capture_output=True, text=True, timeout=PATIENCE_S, check=False)


def found(interpreter: str) -> str:
    """Its own path: what is on the PATH may be a script that chooses one."""
    if shutil.which(interpreter):
        command = [interpreter, "-c", "import sys; print(sys.executable)"]
        asked = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        if asked.returncode == 0:
            return asked.stdout.strip()
    pytest.skip(f"there is no {interpreter}")


@pytest.mark.parametrize("interpreter", INTERPRETERS)
def test_a_program_beside_the_folder_needs_no_package(daemon: Daemon, folder: Path, interpreter: str) -> None:
    task = Task(daemon, str(folder))
    daemon.start()
    done = run(found(interpreter), folder / "train.py", **task.env)
    assert (done.returncode, done.stdout, done.stderr) == (0, "done\n", "")
    assert daemon.outputs == {"loss_0": 0.5}
    assert daemon.saved == {"step": 1}
    assert daemon.reports[-1] == (1, 9, {"loss": 0.5})


def test_ranks_with_and_without_grpc_work_together(daemon: Daemon, folder: Path) -> None:
    daemon.replicas = 2
    daemon.start()
    task = Task(daemon, str(folder))
    session = task.session(FFD_RANK="1", NNODES="2")  # of this process, which has grpclib
    waiting = in_background(lambda: session.wait(session.barrier("loaded", None)))
    daemon.wait_calls("Barrier", 1)
    assert not waiting.done()
    done = run(sys.executable, folder / "train.py", **task.env, NNODES="2")
    assert (done.returncode, done.stderr) == (0, "")
    waiting.result(PATIENCE_S)
    task.close()


def test_only_a_copy_is_replaced(tmp_path: Path) -> None:
    from click.testing import CliRunner

    from ffd.cli.sdk import sdk

    assert CliRunner().invoke(sdk, ["--copy", str(tmp_path)]).exit_code == 0
    (tmp_path / "ffd" / "errors.py").write_text("")
    assert CliRunner().invoke(sdk, ["--copy", str(tmp_path)]).exit_code == 0
    assert (tmp_path / "ffd" / "errors.py").read_text()
    assert [path.name for path in tmp_path.iterdir()] == ["ffd"]
    (tmp_path / "ffd" / "COPY").unlink()
    refused = CliRunner().invoke(sdk, ["--copy", str(tmp_path)])
    assert isinstance(refused.exception, Refusal)
    assert refused.exception.code == "conflict"
