"""Measure `ffd ls` and `ffd logs` without a daemon, against an earlier commit.

Each version reads a state directory that it has written itself. The two take turns, and the result is the median ratio
of a pair's times. An unmeasured first round creates the bytecode. `saved_state 20 against=COMMIT` names another commit.
"""

import os
import subprocess
import sys
import tomllib
from pathlib import Path
from statistics import median

from bench.daemon import scratch
from bench.executable import measure
from bench.table import show, verdict

ROOT = Path(__file__).parents[1]
RELEASE_0_5_0 = "13bc7188"
FFD = (sys.executable, "-P", "-m", "ffd")  # -P keeps the current directory's ffd out of the import path
COMMANDS = (("ls",), ("logs", "one"))
WORKFLOW = "name: one\ntasks:\n  only:\n    run: seq 100\n"
TARGET_RATIO = 0.8


def unpack_source(commit: str, directory: Path) -> Path:
    """Unpack a release for PYTHONPATH. It gets its own entry points, because its plugins may have other modules."""
    directory.mkdir()
    archive = subprocess.check_output(["git", "archive", commit, "ffd", "pyproject.toml"], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=directory, check=True)
    project = tomllib.loads((directory / "pyproject.toml").read_text())["project"]
    lines = []
    for group, points in project["entry-points"].items():
        lines += [f"[{group}]", *(f"{name} = {target}" for name, target in points.items())]
    metadata = directory / "flowforge_daemon-0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text(f"Name: {project['name']}\nVersion: 0\n")
    (metadata / "entry_points.txt").write_text("\n".join(lines))
    return directory


def install(home: Path, source: Path) -> dict[str, str]:
    """Run one workflow with the ffd in `source`, and return the environment in which it finds that run."""
    home.mkdir()
    (home / "one.yaml").write_text(WORKFLOW)
    env = {"HOME": str(home), "XDG_RUNTIME_DIR": str(home), "PATH": os.defpath, "PYTHONPATH": str(source)}
    subprocess.run([*FFD, "run", str(home / "one.yaml")], env=env, check=True, capture_output=True)
    return env


def main(*arguments: str) -> None:
    rounds_count = next((int(each) for each in arguments if each.isdecimal()), 20)
    commit = next((each.removeprefix("against=") for each in arguments if each.startswith("against=")), RELEASE_0_5_0)
    rows = []
    with scratch() as directory:
        earlier = unpack_source(commit, Path(directory, "source"))
        envs = install(Path(directory, "old"), earlier), install(Path(directory, "new"), ROOT)
        for command in COMMANDS:
            pairs = [[measure([*FFD, *command], env) for env in envs] for _ in range(1 + rounds_count)][1:]
            for index, clock in enumerate(("elapsed", "CPU")):
                old_ms = median(old[index] for old, _ in pairs)
                new_ms = median(new[index] for _, new in pairs)
                ratio = median(new[index] / old[index] for old, new in pairs)
                remark = f"{ratio:.2f} times, {verdict(ratio, TARGET_RATIO, less=True)}"
                rows.append((f"ffd {command[0]}, {clock} time", f"{new_ms:.0f} ms against {old_ms:.0f} ms", remark))
    show(rows)
