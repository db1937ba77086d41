"""Measure `ffd run` of one task and `ffd ls`, both without a daemon.

The baseline is a process that only imports the libraries that any such command needs. The three take turns, so that
changes in the machine's speed affect all of them. An unmeasured first round creates the database and the bytecode.

`ffd run` has no CPU time here, because its temporary daemon is not a child that the command waits for. There are no
targets either: `tests/test_costs.py` limits the modules that these commands import.
"""

import os
import sys
from pathlib import Path
from statistics import median

from bench.daemon import scratch
from bench.executable import measure
from bench.table import show

BASELINE = "import asyncio, click, msgspec, grpclib.client, grpclib.server, google.protobuf.descriptor_pool"
WORKFLOW = "name: one\ntasks:\n  only:\n    command: [/bin/true]\n"


def main(rounds_count: str = "20") -> None:
    with scratch() as directory:
        workflow = Path(directory, "one.yaml")
        workflow.write_text(WORKFLOW)
        env = {"HOME": directory, "XDG_RUNTIME_DIR": directory, "PATH": os.defpath}
        env["PYTHONPATH"] = os.environ.get("PYTHONPATH", "")
        commands = (["-c", BASELINE], ["-m", "ffd", "run", str(workflow)], ["-m", "ffd", "ls"])
        rounds = [[measure([sys.executable, *each], env) for each in commands] for _ in range(1 + int(rounds_count))]

    rows = []
    for index, clock in enumerate(("elapsed", "CPU")):
        baseline, run, ls = (median(times[index] for times in column) for column in zip(*rounds[1:], strict=True))
        rows.append((f"baseline: imports, median {clock} time", f"{baseline:.0f} ms", ""))
        measured = {"ffd run": run, "ffd ls": ls} if clock == "elapsed" else {"ffd ls": ls}
        for label, took_ms in measured.items():
            rows.append((f"  {label}", f"{took_ms:.0f} ms", f"{took_ms / baseline:.2f} times"))
    show(rows)
