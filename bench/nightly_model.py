"""Measure the disk space of a job that replaces a 1 MB model each night, beside the same command in a terminal.

Each night is a run with another parameter, whose directory artifact has the model. The target covers the project and
ffd's records of its files. The rest of the state directory, with the runs' history and logs, is shown separately.
"""

import math
import os
import subprocess
import time
from contextlib import chdir
from pathlib import Path
from tempfile import mkdtemp

import anyio

import ffd
from bench.daemon import Daemon, scratch
from bench.table import show, verdict
from ffd.host.tree_size import TreeSize

SCRIPT = "mkdir -p out; head -c 1000000 /dev/urandom > out/model.bin; echo {} > out/date.txt"
WORKFLOW = f"""
name: night
params: {{night: 0}}
tasks:
  train:
    run: {SCRIPT.format("${{ params.night }}")}
    artifacts: {{model: {{path: out}}}}
"""
TARGET_MB = 3


def size_mb(*directories: Path) -> float:
    total = TreeSize(math.inf, time.monotonic)
    for directory in directories:
        total.add_tree(os.fspath(directory))
    return total.size_bytes / 1e6


def main(nights: str = "400") -> None:
    with scratch() as home:
        terminal, project, state = (Path(mkdtemp(dir=home)) for _ in range(3))
        (project / "night.yaml").write_text(WORKFLOW)
        server = Daemon(state, "--runtime", "local")
        try:
            anyio.run(server.start)
            daemon = ffd.connect(server.address)
            for night in range(int(nights)):
                subprocess.run(["sh", "-c", SCRIPT.format(night)], cwd=terminal, check=True)
                with chdir(project):
                    daemon.submit("night.yaml", params={"night": night}).wait(check=True)
        finally:
            server.stop()
        assert (project / "out/date.txt").read_text() == (terminal / "out/date.txt").read_text()
        records = (state / "runs/checksums", state / "runs/submitted")
        used_mb = size_mb(project, *records)
        show(
            [
                (f"{nights} nights in a terminal", f"{size_mb(terminal):.2f} MB", "baseline"),
                ("the same under ffd", f"{used_mb:.2f} MB", verdict(used_mb, TARGET_MB, less=True)),
                ("the runs' history and logs", f"{size_mb(state) - size_mb(*records):.2f} MB", ""),
            ]
        )
