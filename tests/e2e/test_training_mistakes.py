"""A real daemon notices a hang that keeps printing, and a checkpoint that was left in the project."""

import json
import os
from pathlib import Path

import pytest
from support.forked_cli import run_ffd

pytestmark = pytest.mark.full


def run(directory: Path, task: dict, **fields: object) -> str:
    project = directory / "project"
    project.mkdir(exist_ok=True)
    (project / "w.json").write_text(json.dumps({"name": "w", "tasks": {"t": task}, **fields}))
    env = {"HOME": str(directory), "PATH": os.defpath}
    return run_ffd("run", "w.json", env=env, cwd=project, merges_stderr=True).stdout


def test_a_hang_that_keeps_printing_is_stopped(tmp_path: Path) -> None:
    task = {
        "run": "while true; do echo step 1 loss 2; sleep 0.2; done",
        "metrics": {"regex": r"step (?P<step>\d+) loss (?P<loss>\S+)"},
        "timeout": {"step": "1s"},
    }
    assert "timeout: no new step for 1s" in run(tmp_path, task)


@pytest.mark.parametrize(("include", "found"), [([], "out/.gitkeep"), (["/out/"], "out/.gitkeep out/step")])
def test_a_task_starts_from_an_old_checkpoint_only_on_request(tmp_path: Path, include: list[str], found: str) -> None:
    (tmp_path / "project/out").mkdir(parents=True)
    for name in ("out/step", "out/.gitkeep", "out.txt"):
        (tmp_path / "project" / name).write_text("100")
    task = {"run": "echo found $(find out/ -type f | sort) and out.*", "checkpoint": {"path": "./out/"}}
    output = run(tmp_path, task, code={"path": ".", "include": include})
    assert f"found {found} and out.txt" in output
    assert ("such as 'out/step'" in output) == (not include)
