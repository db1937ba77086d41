"""Measure the CPU time that a task's `metrics` cost its replica, on a real daemon.

The same program runs in the task wrapper with and without `metrics`. It writes four metrics ten times a second, both
to its log and to a TensorBoard file, and measures the CPU time of the wrapper and of the wrapper's other children.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from bench.table import show, verdict

ROOT = Path(__file__).parent.parent
SECONDS = 30
PROGRAM = f"""
import os, sys, time
sys.path[:0] = [{str(ROOT)!r}, {str(ROOT / "tests")!r}]
from bench.task_cost import descendants, process_cpu_s
from support.curves.event_writer import file_name, scalar, start

def cpu_s():
    return sum(process_cpu_s(pid) for pid in {{os.getppid(), *descendants(os.getppid())}} - {{os.getpid()}})

os.mkdir("runs")
with open(f"runs/{{file_name()}}", "wb", buffering=0) as events:
    events.write(start())
    for step in range(-50, 10 * int(sys.argv[1])):
        if step == 0:  # The reader has started up by now.
            started_s, before_s = time.monotonic(), cpu_s()
        print(f"iter {{step + 50}}: a {{step / 7}} b 0.5 c 0.25 d 3e-4", flush=True)
        events.write(b"".join(scalar(tag, step + 50, step / 7) for tag in "abcd"))
        time.sleep(0.1)
with open(os.path.join(sys.argv[2], os.environ["FFD_TASK"]), "w") as result:
    print(100 * (cpu_s() - before_s) / (time.monotonic() - started_s), before_s, file=result)
"""
CASES = {
    "baseline": None,
    "tensorboard": {"tensorboard": "runs"},
    "regex": {"regex": r"iter (?P<step>\d+): a (?P<a>\S+) b (?P<b>\S+) c (?P<c>\S+) d (?P<d>\S+)"},
}


def main(seconds: str = str(SECONDS)) -> None:
    with tempfile.TemporaryDirectory(prefix="ffd-") as directory:
        task = {"command": [sys.executable, "program.py", seconds, directory]}
        tasks = {name: task | ({"metrics": metrics} if metrics else {}) for name, metrics in CASES.items()}
        project = Path(directory, "project")
        project.mkdir()
        (project / "program.py").write_text(PROGRAM)
        (project / "curves.json").write_text(json.dumps({"code": ".", "tasks": tasks}))
        command = [sys.executable, "-m", "ffd.cli.main", "run", "curves.json"]
        subprocess.run(command, cwd=project, env=_isolated(directory), capture_output=True, check=True)
        results = {name: Path(directory, name).read_text().split() for name in CASES}
    rows = []
    for name in CASES:
        percent, start_s = map(float, results[name])
        rows.append(
            (f"{name}: CPU use beside the program", f"{percent:.2f}% of a core", verdict(percent, 1, less=True))
        )
        rows.append((f"{name}: CPU time of the start and the first 5 s", f"{start_s:.2f} s", ""))
    show(rows)


def _isolated(directory: str) -> dict[str, str]:
    """Return an environment in which `ffd run` finds no daemon, and starts a temporary one."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("FFD_")}
    return inherited | dict.fromkeys(("XDG_STATE_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"), directory)
