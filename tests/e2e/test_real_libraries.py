"""Test `checkpoint.each` with the real Accelerate and DeepSpeed, and `read_only` with the real `datasets`."""

import json
import re
import shutil
from pathlib import Path

import pytest
from support.doc_pages import ROOT
from support.e2e.harness import RealDaemon
from support.e2e.staging import daemon, stored, submit, submit_directory
from support.forked_cli import run_ffd
from support.pytorch import trainer_env

__all__ = ["daemon", "submit_directory"]  # fixtures
pytestmark = [pytest.mark.server, pytest.mark.full, pytest.mark.timeout(1200)]

WAIT_S = 1100
BEST = "${{ tasks.eval.succeeded.item[argmax(tasks.eval.succeeded.outputs.weight)].path }}"
PREPARE = "import datasets; datasets.Dataset.from_dict({'x': range(100)}).save_to_disk('data')"
MAP = """
import glob, os, datasets
assert not glob.glob("data/cache-*")
factor = int(os.environ["FFD_ITEM"]) + 2
data = datasets.load_from_disk("data").map(lambda row: {"x": row["x"] * factor})
assert sum(data["x"]) == 4950 * factor
assert len(glob.glob("data/cache-*")) == 1
print(os.stat(glob.glob("data/data-*")[0]).st_ino)
"""


def documented_pattern(program: str) -> str:
    table = (ROOT / "docs/reference/checkpoints.md").read_text()
    return re.findall(rf"^\| {program}[^|]* \| `(.+?)`", table, re.MULTILINE)[0]


def environment(packages: str, directory: Path) -> dict[str, str]:
    caches = {name: str(directory / name) for name in ("HF_HOME", "TORCH_EXTENSIONS_DIR", "TRITON_CACHE_DIR")}
    return trainer_env(packages) | caches | {"DS_ACCELERATOR": "cpu"}


@pytest.mark.parametrize(
    ("library", "fields", "weights"),
    [
        ("Accelerate", {}, {0: -1, 1: -2, 3: -3, 4: -4}),
        ("DeepSpeed", {"gang": {"replicas": 2, "launcher": "torchrun"}}, {1: -1, 2: -2, 4: -4, 5: -5}),
    ],
)
def test_each_complete_save_is_scored_and_a_cut_one_is_not(
    daemon: RealDaemon, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, library, fields, weights
) -> None:
    shutil.copy(ROOT / f"tests/support/e2e/trainers/{library.lower()}_program.py", "train.py")
    checkpoint = {"path": "out", "each": documented_pattern(library)}
    train = "train.py" if fields else "python train.py"
    tasks = {
        "train": {"run": train, "retry": 1, "checkpoint": checkpoint, "resources": {"gpus": 1}, **fields},
        "eval": {
            "foreach": "tasks.train.checkpoints",
            "max_parallel": 1,
            "outputs": {"weight": "int"},
            "run": 'python train.py "${{ item.path }}" | grep ^weight= >>"$FFD_OUTPUT"',
        },
        "export": {"run": f'python train.py "{BEST}"'},
    }
    env = environment(library.lower(), tmp_path_factory.mktemp("caches"))
    run = submit(daemon, tasks, code=".", defaults={"env": env}).wait(WAIT_S)
    assert run.state == "succeeded", run.logs()
    items = json.loads(run_ffd("--address", daemon.address, "items", f"{run.handle}/eval", "-o", "json").stdout)
    assert [(each["values"]["item"]["step"], each["outputs"]["weight"]) for each in items] == list(weights.items())
    assert "weight=-1" in run["export"].logs()  # The program has deleted this checkpoint.
    assert not run.doubts


def test_datasets_writes_its_cache_beside_a_shared_input(daemon: RealDaemon, tmp_path: Path) -> None:
    data = {"uri": "${{ tasks.prepare.artifacts.out.uri }}", "read_only": True}
    tasks = {
        "prepare": {"command": ["python", "-c", PREPARE], "artifacts": stored("data")},
        "train": {"foreach": [0, 1], "inputs": {"data": data}, "command": ["python", "-c", MAP]},
        "later": {"needs": ["train"], "inputs": {"data": data}, "command": ["python", "-c", MAP]},
    }
    run = submit(daemon, tasks, defaults={"env": environment("accelerate", tmp_path)}).wait(WAIT_S)
    assert run.state == "succeeded", run.logs()
    (shared,) = daemon.state.glob("envs/inputs-*/*/*/content/data-*")
    assert str(shared.stat().st_ino) in run["later"].logs()
    assert not run.doubts
