"""`ffd diff` names the one difference that was planted between two runs of a real program, and nothing false.

Each pair lists all that may be named: the planted difference first, and then its true consequences.
"""

import os
import shlex
import subprocess
import sys
from collections.abc import Callable
from importlib.metadata import version
from pathlib import Path
from typing import NamedTuple

import pytest
import uv
from support import scikit_learn
from support.cli.workstation import workstation
from support.python_envs.tiny_wheels import publish
from support.servers.lifecycle import installed, run

pytestmark = pytest.mark.process

FILES = {
    "sales.csv": "shop,amount\nnorth,3\nsouth,5\nnorth,4\n",
    "words.txt": "b\na\nb\n",
    "count.sh": "#!/bin/sh\nsort words.txt | uniq -c | sort -rn | head -n 1\n",
    "svm.py": """import sys
from sklearn.datasets import load_wine
from sklearn.model_selection import cross_val_score
from sklearn.svm import SVC

model = SVC(C=float(sys.argv[1]), kernel="rbf")
print("accuracy", cross_val_score(model, *load_wine(return_X_y=True), cv=3).mean())
""",
    "solve.py": """import sys
import numpy as np

points = np.random.default_rng(0).normal(size=(int(sys.argv[1]), 3))
print("residual", np.linalg.lstsq(points[:, :2], points[:, 2])[1][0])
""",
    "totals.py": 'import pandas as pd\nprint(pd.read_csv("sales.csv").groupby("shop").amount.sum())\n',
    "descend.py": """import os, sys
import ffd

state = ffd.load_checkpoint() or {"step": 0, "x": 5.0}
while state["step"] < 4:
    state = {"step": state["step"] + 1, "x": state["x"] * 0.8}
    ffd.save_checkpoint(state)
    if state["step"] == 2 and os.path.exists(sys.argv[1]):
        sys.exit(1)
""",
    "flow.py": """import ffd

SCALE = 2


@ffd.task
def load(data: ffd.File) -> list[int]:
    return [int(line.split(",")[1]) for line in open(data).read().split()[1:]]


@ffd.task
def total(amounts: list[int], scale: int, offset: int) -> int:
    return sum(amounts) * scale + offset


@ffd.workflow
def main(data: ffd.File = "../sales.csv", offset: int = 0) -> int:
    return total.step(load.step(data), SCALE, offset)
""",
    "svm.yaml": """code: .
params: {c: 1.0}
tasks:
  fit: {run: '$PYTHON svm.py ${{ params.c }}', env: {PYTHONPATH: '$PACKAGES'}}
""",
    "totals.yaml": "code: .\ntasks:\n  totals: {run: $PYTHON totals.py, env: {PYTHONPATH: '$PACKAGES'}}\n",
    "count.yaml": """code: .
params: {sort: {type: map, default: {order: -r, locale: C}}}
tasks:
  prepare: {run: tr a-z A-Z < words.txt, cache: true}
  count:
    needs: [prepare]
    run: |
      sh count.sh > "$FFD_RUN_DIR/top-${{ run.id }}"
      sort ${{ params.sort.order }} words.txt
""",
    "outer.yaml": "code: .\ntasks:\n  step: {use: ./steps/inner.yaml}\n",
    "steps/inner.yaml": "tasks:\n  solve: {run: $PYTHON solve.py 10}\n",
    "place.yaml": "tasks:\n  count: {run: sh count.sh, cache: {files: [words.txt]}}\n",
    "locked.yaml": """code: .
tasks:
  use:
    run: python -c 'import tokens; print(tokens.VERSION)'
    python: {requirements: [tokens]}
    env: {UV_INDEX_URL: '$INDEX'}
""",
    "image.yaml": """params: {tag: '3.12'}
tasks:
  solve: {run: $PYTHON solve.py 10, image: 'python:${{ params.tag }}'}
""",
    "stored.yaml": """code: .
tasks:
  export: {run: cp $HOME_DIR/sales.csv out.csv, artifacts: {table: {path: out.csv, store: true}}}
  sum: {run: "awk -F, '{s += $2} END {print s}' in.csv", inputs: {in.csv: '${{ tasks.export.artifacts.table.uri }}'}}
""",
    "flaky.yaml": """code: .
tasks:
  solve: {run: '! rm $HOME_DIR/fault && $PYTHON solve.py 10', retry: {max: 1, backoff: 10ms}}
""",
    "resume.yaml": """code: .
tasks:
  descend: {run: $PYTHON descend.py $HOME_DIR/fault, checkpoint: true, retry: {max: 1, backoff: 10ms}}
""",
    "gpu.yaml": "code: .\ntasks:\n  solve: {run: $PYTHON solve.py 10, resources: {gpus: 1}}\n",
    "elastic.yaml": """code: .
tasks:
  solve: {run: $PYTHON solve.py 10, resources: {gpus: 8, gpu_type: H100}, gang: {replicas: 2, min: 1}}
""",
}
SOLVE = "-- $PYTHON solve.py"


class Site:
    """A project directory, and a daemon with two simulated nodes of H100s and one of A100s."""

    def __init__(self, machine, packages):
        self.machine, self.index = machine, machine.home / "index"
        self.values = {"$PYTHON": sys.executable, "$PACKAGES": packages, "$HOME_DIR": str(machine.home)}
        self.values["$INDEX"] = publish(self.index, "tokens", "1.0", "regexes")
        publish(self.index, "regexes", "1.0")
        (machine.work / "steps").mkdir()
        for name, text in FILES.items():
            (machine.work / name).write_text(self.filled(text))
        (machine.home / "sales.csv").write_text(FILES["sales.csv"])
        machine.ffd("daemon", "start", "--pretend", "2x8:H100,1x8:A100")

    def filled(self, text):
        for name, value in self.values.items():
            text = text.replace(name, value)
        return text

    def run(self, arguments):
        words = map(self.filled, shlex.split(arguments))
        handle = self.machine.ffd("submit", *words).stdout.strip()
        self.machine.ffd("wait", handle)
        return handle

    def use_only(self, model):
        for node in self.machine.json("nodes"):
            self.machine.ffd("nodes", "uncordon" if node["gpu_type"] == model else "cordon", node["name"])


def edit(name, old, new):
    def change(site):
        path = site.machine.work / name
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))

    return change


def commit(site):
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@localhost"]
    for command in (["init", "-q"], ["add", "."], ["commit", "-q", "--allow-empty", "-m", "Work"]):
        subprocess.run([*git, *command], check=True)


def fault(site):
    (site.machine.home / "fault").touch()


def lose_node(site):
    names = [node["name"] for node in site.machine.json("nodes") if node["gpu_type"] == "H100"]
    site.machine.ffd("nodes", "cordon", names[0])


def nothing(site):
    pass


class Pair(NamedTuple):
    first: str
    second: str
    named: list[str]
    plant: Callable[[Site], object] = nothing
    prepare: Callable[[Site], object] = nothing


def twice(arguments, plant, *named, prepare=nothing):
    return Pair(arguments, arguments, list(named), plant, prepare)


PAIRS = {
    "shell-script": twice("count.yaml", edit("count.sh", "-n 1", "-n 2"), "file count.sh"),
    "job-argument": Pair(f"{SOLVE} 10", f"{SOLVE} 20", ["definition tasks.main.argv"]),
    "gpu-model": twice(
        "gpu.yaml", lambda site: site.use_only("A100"), "gpu GPU model", prepare=lambda site: site.use_only("H100")
    ),
    "sklearn-param": Pair("svm.yaml", "svm.yaml -p c=10", ["param c"]),
    "sklearn-code": twice("svm.yaml", edit("svm.py", "rbf", "linear"), "file svm.py"),
    "pandas-data": twice("totals.yaml", edit("sales.csv", "south,5", "south,6"), "file sales.csv"),
    "pandas-new-file": twice("totals.yaml", lambda site: Path("setup.cfg").write_text("[x]"), "file setup.cfg"),
    "map-param": Pair("count.yaml", """count.yaml -p 'sort={"order":"-u","locale":"C"}'""", ["param sort.order"]),
    "workflow-file": twice("count.yaml", edit("count.yaml", "      sort ", "      sort -u "), "definition count.yaml"),
    "sub-workflow": twice("outer.yaml", edit("steps/inner.yaml", "py 10", "py 30"), "definition steps/inner.yaml"),
    "in-place-file": twice("place.yaml", edit("words.txt", "a", "c"), "file words.txt"),
    "job-commit": twice(f"{SOLVE} 10", commit, "file git commit", prepare=commit),
    "job-variable": Pair(f"--env SEED=1 {SOLVE} 10", f"--env SEED=2 {SOLVE} 10", ["definition tasks.main.env.SEED"]),
    "sweep-values": Pair(
        f"--sweep n=10,20 {SOLVE} {{n}}",
        f"--sweep n=10,20,30 {SOLVE} {{n}}",
        ["definition tasks.main.matrix.n", "attempts items"],
    ),
    "sweep-code": twice(f"--sweep n=10,20 {SOLVE} {{n}}", edit("solve.py", "rng(0)", "rng(1)"), "file solve.py"),
    "python-param": Pair("flow.py", "flow.py -p offset=1", ["param offset"]),
    "python-constant": twice(
        "flow.py", edit("flow.py", "SCALE = 2", "SCALE = 3"), "file flow.py", "definition tasks.total.with.scale"
    ),
    "python-input": twice("flow.py", edit("../sales.csv", "south,5", "south,6"), "input data", "param data"),
    "stored-input": twice("stored.yaml", edit("../sales.csv", "south,5", "south,6"), "input in.csv"),
    "package-release": twice(
        "locked.yaml --no-cache", lambda site: publish(site.index, "tokens", "2.0", "regexes"), "package tokens"
    ),
    "dependency-release": twice(
        "locked.yaml --no-cache", lambda site: publish(site.index, "regexes", "1.1"), "package regexes"
    ),
    "job-image": Pair(f"--image python:3.12 {SOLVE} 10", f"--image python:3.13 {SOLVE} 10", ["image image"]),
    "image-tag": Pair("image.yaml", "image.yaml -p tag=3.13", ["image image", "param tag"]),
    "retried": twice("flaky.yaml", fault, "attempts attempts"),
    "resumed": twice("resume.yaml", fault, "attempts attempts after a checkpoint", "attempts attempts"),
    "gang-size": twice("elastic.yaml", lose_node, "attempts gang size"),
}
IN_CI = ("shell-script", "job-argument", "gpu-model")


def library(name):
    """Return the PYTHONPATH for the pair with this name."""
    numpy = version("numpy")

    def install(path):
        options = ("--python", sys.executable, "--target", path, "--compile-bytecode")
        run(uv.find_uv_bin(), "pip", "install", *options, "pandas>=2", f"numpy=={numpy}")

    if name.startswith("pandas"):
        return installed(f"pandas-numpy-{numpy}-{sys.implementation.cache_tag}", "pandas/__init__.py", install)
    return scikit_learn.packages() if name.startswith("sklearn") else os.curdir


def case(name):
    marks = [pytest.mark.slow if name in IN_CI else pytest.mark.full]
    return pytest.param(name, marks=[*marks, pytest.mark.server] if name.startswith(("pandas", "sklearn")) else marks)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", [case(name) for name in PAIRS])
def test_diff_names_the_planted_difference_and_nothing_false(home, name):
    pair = PAIRS[name]
    with workstation(home) as machine:
        site = Site(machine, str(library(name)))
        pair.prepare(site)
        first = site.run(pair.first)
        pair.plant(site)
        second = site.run(pair.second)
        page = machine.json("diff", first, second)
        text = machine.ffd("diff", first, second).stdout
    print(text)
    assert sorted(f"{each['kind']} {each['name']}" for each in page["differences"]) == sorted(pair.named)
    assert pair.named[0].partition(" ")[2] in text
