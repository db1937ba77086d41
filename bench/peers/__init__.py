"""Run the `chain` and `fanout` workloads on other workflow engines, if they are installed.

The peers live in their own virtual environment: `.peers` in the repository, or the directory FFD_BENCH_PEERS. Each run
starts `driver.py` there, in new Linux namespaces. HyperQueue always listens on all interfaces, so the network namespace
has only a loopback interface. It also stops any traffic to other machines. The PID namespace keeps detached workers
among the driver's descendants, where their CPU time is counted, and ends them with the driver.
"""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from bench.task_cost import Cost, Stopwatch

RAY, HYPERQUEUE = "Ray", "HyperQueue"
VENV = Path(os.environ.get("FFD_BENCH_PEERS", Path(__file__).resolve().parents[2] / ".peers"))
PYTHON = VENV / "bin" / "python"
DRIVER = Path(__file__).with_name("driver.py")
ISOLATED = ("unshare", "--user", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")


def installed(workload: str, count: int, directory: str) -> dict[str, Callable[[], Cost]]:
    """Return a function for each available peer that runs `workload` once. Print why any other peer is skipped."""
    peers = {}
    for name in (RAY, HYPERQUEUE):
        package = name.lower()
        if not _succeeds(PYTHON, "-I", "-c", f"import {package}"):
            print(f"skipped {name}; install it with: python3 -m venv {VENV} && {VENV}/bin/pip install {package}")
        elif not _succeeds(*ISOLATED, "true"):
            print(f"skipped {name}; it needs permission to create namespaces with `{' '.join(ISOLATED)}`")
        else:
            peers[name] = partial(_measure, package, workload, count, directory)
    return peers


def _succeeds(program: str | Path, *args: str) -> bool:
    return bool(shutil.which(program)) and not subprocess.run([program, *args], capture_output=True).returncode


def _measure(package: str, workload: str, count: int, directory: str) -> Cost:
    state = Path(tempfile.mkdtemp(dir=directory))
    command = [*ISOLATED, PYTHON, "-I", DRIVER, package, workload, str(count)]
    with (
        (state / "driver.log").open("w") as log,
        subprocess.Popen(command, cwd=state, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log) as driver,
    ):
        assert driver.stdin and driver.stdout
        try:
            if driver.stdout.readline():  # The warm-up run has finished.
                stopwatch = Stopwatch()
                os.write(driver.stdin.fileno(), b"\n")
                if result := driver.stdout.readline():
                    task_count, elapsed_s = result.split()
                    return Cost(int(task_count) / float(elapsed_s), stopwatch.stop(int(task_count)).cpu_ms)
            raise RuntimeError(f"{package} failed:\n{(state / 'driver.log').read_text()[-4000:]}")
        finally:
            driver.kill()
