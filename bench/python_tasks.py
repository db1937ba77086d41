"""Measure what ffd adds to a Python task that has `code`, `metrics` or `call`, and compare a fan-out with Metaflow's.

Each case is a chain of tasks whose program prints one line. The cases take turns on one daemon, after a warm-up.
The fan-outs are timed from the start of the command to its end, and run as many items at once as there are cores.
Metaflow runs if it is installed beside the other peers (see `bench.peers`).
"""

import os
import statistics
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import Any
from unittest.mock import patch

import anyio

import ffd
from bench import peers
from bench.daemon import Daemon, document, scratch
from bench.table import show, verdict
from bench.task_cost import Cost, Row, Stopwatch, alternate
from ffd.plugins.runtime.local.stops import descendants

CORES_COUNT = len(os.sched_getaffinity(0))
BASELINE = "run: python m.py"
RUN, CALL, METRICS = {"run": "python m.py"}, {"call": "m:f"}, {"metrics": {"regex": r"loss (?P<loss>\S+)"}}
# Label -> the task's fields, whether the workflow has `code`, and the target for the time relative to the baseline's.
# A case without a target is dominated by imports, which `tests/test_costs.py` limits.
CASES: dict[str, tuple[dict[str, Any], bool, float | None]] = {
    BASELINE: (RUN, False, 1),
    "code": (RUN, True, 4),
    "code and metrics": ({**RUN, **METRICS}, True, None),
    "call": (CALL, False, 2.5),
    "call and code": (CALL, True, None),
}
METAFLOW_TARGET = 3
SETTLE_S = 2  # how long the helpers of a sleeping task run before their memory is read
FILES = {
    "m.py": "print('loss 1')\ndef f(): pass\n",
    "flow.py": """import ffd

@ffd.task(resources={"cpus": 1})
def square(x: int) -> int:
    return x * x

@ffd.task
def total(squares: list[int]) -> None:
    assert sum(squares) == sum(x * x for x in range(ITEMS))

@ffd.workflow
def squares():
    total.step(squares=square.map(x=list(range(ITEMS))).result)
""",
    "peer.py": """from metaflow import FlowSpec, step

class Squares(FlowSpec):
    @step
    def start(self):
        self.xs = list(range(ITEMS))
        self.next(self.square, foreach="xs")

    @step
    def square(self):
        self.result = self.input * self.input
        self.next(self.total)

    @step
    def total(self, inputs):
        assert sum(each.result for each in inputs) == sum(x * x for x in range(ITEMS))
        self.next(self.end)

    @step
    def end(self):
        pass

if __name__ == "__main__":
    Squares()
""",
}


def submit_chain(server: Daemon, project: Path, fields: dict[str, Any], has_code: bool, count: int) -> ffd.Run:
    fields = fields if has_code else {**fields, "workdir": str(project)}
    tasks = {f"t{k}": {**fields, "needs": [f"t{k - 1}"] if k else []} for k in range(count)}
    (project / "chain.json").write_bytes(document("chain", tasks, **({"code": "."} if has_code else {})))
    return ffd.connect(server.address).submit(project / "chain.json")


def time_chain(server: Daemon, project: Path, case: str, count: int) -> Cost:
    stopwatch = Stopwatch(server.supervisor_pid())
    submit_chain(server, project, *CASES[case][:2], count).wait(check=True)
    return stopwatch.stop(count)


def chain_rows(server: Daemon, project: Path, count: int, repetitions: int) -> list[Row]:
    for fields, has_code, _ in CASES.values():
        submit_chain(server, project, fields, has_code, 1).wait(check=True)
    results = alternate({case: partial(time_chain, server, project, case, count) for case in CASES}, repetitions)
    rows = []
    for case, costs in results.items():
        rate, cpu_ms = map(statistics.median, zip(*costs, strict=True))
        pairs = zip(results[BASELINE], costs, strict=True)
        ratio = statistics.median(baseline.tasks_per_s / cost.tasks_per_s for baseline, cost in pairs)
        remark = f"; {ratio:.1f} times the baseline"
        if target := CASES[case][2]:
            remark += f", {verdict(ratio, target, less=True)}"
        rows.append((case, f"{1e3 / rate:.0f} ms", f"{cpu_ms:.0f} ms of CPU{remark if case != BASELINE else ''}"))
    return rows


def memory_row(server: Daemon, project: Path, case: str) -> Row:
    """Sum the memory of ffd's Python processes beside a program that sleeps."""
    run = submit_chain(server, project, {**CASES[case][0], "run": "echo loss 1; sleep 60"}, True, 1)
    time.sleep(SETTLE_S)
    kib = 0
    for pid in descendants(server.supervisor_pid()):
        if Path(f"/proc/{pid}/comm").read_text().startswith("python"):
            kib += int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("Pss_Anon:")[2].split()[0])
    run.cancel()
    run.wait()
    return f"memory beside a replica, {case}", f"{kib / 1024:.1f} MiB", "without shared libraries"


def fan_out_rows(server: Daemon, project: Path, count: int) -> list[Row]:
    commands = {"ffd": [sys.executable, "-m", "ffd", "run", "flow.py"]}
    if any(peers.VENV.glob("lib/*/site-packages/metaflow")):
        options = ["--no-pylint", "--metadata=local", "--datastore=local"]
        limits = [f"--max-workers={CORES_COUNT}", f"--max-num-splits={count}"]
        commands["Metaflow"] = [str(peers.PYTHON), "peer.py", *options, "run", *limits]
    else:
        print(
            f"skipped Metaflow; install it with: python3 -m venv {peers.VENV} && {peers.VENV}/bin/pip install metaflow"
        )
    env = {**os.environ, "FFD_ADDRESS": server.address, "USER": "bench"}
    rows, rates = [], []
    for name, command in commands.items():
        stopwatch = Stopwatch(server.supervisor_pid())
        result = subprocess.run(command, cwd=project, env=env, capture_output=True, text=True)
        if result.returncode:
            raise RuntimeError(f"{name} failed:\n{result.stdout[-2000:]}{result.stderr[-2000:]}")
        rate, cpu_ms = stopwatch.stop(count)
        rates.append(rate)
        rows.append((f"{count} items, {name}", f"{rate:.1f} items/s", f"{cpu_ms:.0f} ms of CPU per item"))
    for ratio in (rates[0] / rate for rate in rates[1:]):
        rows.append(("ffd / Metaflow, throughput", f"{ratio:.1f}", verdict(ratio, METAFLOW_TARGET)))
    return rows


def main(tasks: str = "40", repetitions: str = "3", items: str = "200") -> None:
    """Run chains of `tasks` tasks, and fan-outs of `items` items. A count of 0 skips that part."""
    with scratch() as home, patch.dict(os.environ, HOME=home, PATH=f"{Path(sys.executable).parent}:{os.defpath}"):
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
        project, server = Path(mkdtemp(dir=home)), Daemon(Path(mkdtemp(dir=home)), "--runtime", "local")
        for name, text in FILES.items():
            (project / name).write_text(text.replace("ITEMS", items))
        try:
            anyio.run(server.start)
            submit_chain(server, project, CALL, True, 1).wait(check=True)  # starts the process supervisor
            if int(tasks):
                show(chain_rows(server, project, int(tasks), int(repetitions)))
                show([memory_row(server, project, case) for case in ("code", "code and metrics")])
            if int(items):
                show(fan_out_rows(server, project, int(items)))
        finally:
            server.stop()
