"""Measure what ffd adds to a task that reads or registers artifacts in place, beside the same task without them.

`ffd run` is timed from the start of the command to its end, without a daemon. A reader's cost is the time per task of a
chain on a running daemon, in which each task has an input and, except the last, a dependent. The cases take turns.
"""

import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import Any
from unittest.mock import patch

import anyio

import ffd
from bench.daemon import Daemon, document, scratch
from bench.table import show, verdict

ITEMS_COUNT, ARTIFACTS_COUNT, READERS_COUNT = 4, 40, 30
TARGET = 1.5


def fan_out(has_artifacts: bool) -> dict[str, Any]:
    names = [f"a{number}" for number in range(ARTIFACTS_COUNT)]
    task = {"foreach": list(range(ITEMS_COUNT)), "run": "\n".join(f"echo 1 > {name}-$FFD_ITEM" for name in names)}
    if has_artifacts:
        task["artifacts"] = {name: {"path": f"{name}-${{{{ item }}}}"} for name in names}
    return {"write": task}


def readers(has_input: bool) -> dict[str, Any]:
    path = "${{ tasks.t0.artifacts.data.uri }}" if has_input else "data"
    tasks = {f"t{k}": {"command": ["cat", path], "needs": [f"t{k - 1}"]} for k in range(1, READERS_COUNT + 1)}
    return {"t0": {"run": "echo 1 > data", "artifacts": {"data": {"path": "data"}}}, **tasks}


def write_project(directory: Path, tasks: dict[str, Any]) -> Path:
    path = Path(mkdtemp(dir=directory), "flow.json")
    path.write_bytes(document("flow", tasks))
    return path


def time_command(directory: Path, tasks: dict[str, Any]) -> float:
    path = write_project(directory, tasks)
    start_s = time.perf_counter()
    subprocess.run([sys.executable, "-m", "ffd", "run", path], cwd=path.parent, check=True, capture_output=True)
    return time.perf_counter() - start_s


def time_run(server: Daemon, directory: Path, tasks: dict[str, Any]) -> float:
    path = write_project(directory, tasks)
    start_s = time.perf_counter()
    ffd.connect(server.address).submit(path).wait(check=True)
    return time.perf_counter() - start_s


def medians(measure: Callable[..., float], build: Callable[[bool], object], rounds: int) -> list[float]:
    """Return the median times without and with artifacts. The first round warms up."""
    times = [[measure(build(has_artifacts)) for has_artifacts in (False, True)] for _ in range(rounds + 1)]
    return [statistics.median(each) for each in zip(*times[1:], strict=True)]


def main(rounds: str = "5") -> None:
    with scratch() as home, patch.dict(os.environ, HOME=home, XDG_STATE_HOME=home):
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
        bare_s, command_s = medians(partial(time_command, Path(home)), fan_out, int(rounds))
        server = Daemon(Path(mkdtemp(dir=home)), "--runtime", "local")
        try:
            anyio.run(server.start)
            chain_s = medians(partial(time_run, server, Path(home)), readers, int(rounds))
        finally:
            server.stop()
    bare_ms, reader_ms = (seconds * 1000 / READERS_COUNT for seconds in chain_s)
    ratio = command_s / bare_s
    show(
        [
            (f"ffd run, {ITEMS_COUNT} items that write {ARTIFACTS_COUNT} files", f"{bare_s:.2f} s", "baseline"),
            ("the same as artifacts", f"{command_s:.2f} s", f"{ratio:.2f} times, {verdict(ratio, TARGET, less=True)}"),
            ("a task that reads a file", f"{bare_ms:.1f} ms", "baseline"),
            ("the same as an input", f"{reader_ms:.1f} ms", f"{reader_ms - bare_ms:.1f} ms more"),
        ]
    )
