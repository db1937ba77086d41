"""Whatever happens to the model before a retry, a work queue gives the results of a plain loop by hand."""

import subprocess
import sys
from pathlib import Path

import pytest
from support.e2e.staging import WAIT_S, submit, submit_directory
from support.forked_cli import run_ffd

__all__ = ["submit_directory"]  # a fixture
pytestmark = [pytest.mark.slow, pytest.mark.safety]

PROGRAM = """
import pathlib, sys
import ffd

model, out = map(pathlib.Path, sys.argv[1:])
weights = (model / "weights").read_text()

def predict(shard):
    assert shard != 3 or (out.parent / "repaired").exists()
    (out / str(shard)).write_text(f"{shard} {weights}")

ffd.work_queue(range(6), predict, durable=True)
"""
HARMLESS = "touch notes.txt model/.lock; ln model/weights backup"
CHANGES = [
    ("echo 2 >model/weights", True),
    ("mv next/weights model/", False),
    ("mv model old; mv next model", False),
    ("mv model old; ln -s next model", True),
    (HARMLESS, False),
]


def shell(command):
    subprocess.run(["sh", "-ec", command], check=True)


def results(directory):
    return sorted(path.read_text() for path in Path(directory).iterdir())


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("change", "has_code"), CHANGES)
def test_retry_gives_the_results_of_the_current_model(runner, tmp_path, change, has_code):
    shell("mkdir model next out by-hand; echo 1 >model/weights; echo 2 >next/weights")
    Path("infer.py").write_text(PROGRAM)
    fields = {"code": ".", "params": {"model": f"{tmp_path}/model"}} if has_code else {}
    model = "${{ params.model }}" if has_code else "model"
    task = {"foreach": [0, 1], "run": f"{sys.executable} infer.py {model} {tmp_path}/out"}
    run = submit(runner, {"infer": task}, fail_fast=False, **fields).wait(WAIT_S)
    assert len(results("out")) == 5

    shell(f"sleep 0.02; touch repaired; {change}")  # File times lag behind the clock.
    retried = run_ffd("--address", runner.address, "retry", run.handle, "--yes", "--wait")
    assert retried.returncode == 0, retried
    assert ("will start over" in retried.stderr) == (change != HARMLESS)
    shell(f"{sys.executable} infer.py model by-hand")
    assert results("out") == results("by-hand")
