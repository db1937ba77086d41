"""Test the shell commands that link a relative `checkpoint.path` in a pod without the task wrapper."""

import os
import subprocess
from pathlib import Path

import pytest
from support.kubernetes.containers import container_of

pytestmark = pytest.mark.process

SCRIPT = "cat out/a/step; echo saved >out/a/step"


def attempt(root: Path, number: int) -> subprocess.CompletedProcess[str]:
    fields = {"keeps_checkpoint": True, "checkpoint_path": "out", "files": {"out/a/step": "it's $HOME\n"}}
    command, env = container_of(root, script=SCRIPT, volumes=(), **fields)
    for name in (str(number), "claim"):
        (root / name).mkdir(exist_ok=True)
    env |= {"PATH": os.environ["PATH"], "FFD_CHECKPOINT_DIR": str(root / "claim")}
    return subprocess.run(command, cwd=root / str(number), env=env, capture_output=True, text=True, check=False)


def test_second_pod_finds_what_the_first_saved(tmp_path: Path) -> None:
    assert [attempt(tmp_path, number).stdout for number in (1, 2)] == ["it's $HOME\n", "saved\n"]
    assert os.listdir(tmp_path / "claim/a") == ["step"]


def test_program_does_not_start_if_it_would_save_to_a_directory_of_the_image(tmp_path: Path) -> None:
    (tmp_path / "1/out/weights").mkdir(parents=True)
    done = attempt(tmp_path, 1)
    assert done.returncode == 1 and "set checkpoint.path to a directory that the image does not have" in done.stderr
    assert os.listdir(tmp_path / "1/out") == ["weights"]
