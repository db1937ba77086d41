"""Measure what the probes of CUDA cost a fan-out of short GPU tasks.

    python -m bench.gpu_fanout [OTHER_FFD]

The machine has four stand-in GPUs, whose CUDA needs two seconds to start. Each run has a new daemon. The baseline is
the command OTHER_FFD, such as that of an earlier release, or else this version with a CUDA that starts at once.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from bench.table import verdict

sys.path.append(str(Path(__file__).parents[1] / "tests"))

from support.gpus.stand_in_machine import StandInMachine

FFD = str(Path(sys.executable).with_name("ffd"))
TASKS_COUNT = 200
CUDA_START_MS = 2_000
SCRIPTS = ("true", "sleep 0.2")
PAIRS_COUNT = 5
TARGET = 1.1


def run_seconds(ffd: str, script: str, cuda_start_ms: int) -> float:
    # The stopped daemon may still be writing when the directory is removed.
    with tempfile.TemporaryDirectory(prefix="ffd-", ignore_cleanup_errors=True) as home:
        machine = StandInMachine(Path(home), os.environ["PATH"])
        machine.set_cuda(delay_ms=cuda_start_ms)
        task = {"run": script, "resources": {"gpus": 1}, "foreach": list(range(TASKS_COUNT))}
        Path(home, "sweep.json").write_text(json.dumps({"tasks": {"t": task}}))

        def call(*arguments: str) -> None:
            subprocess.run(
                [ffd, *arguments], cwd=home, env={"HOME": home, **machine.env}, capture_output=True, check=True
            )

        call("daemon", "start")
        try:
            call("run", "--", "true")  # Warm up everything but CUDA.
            started_s = time.perf_counter()
            call("run", "sweep.json")
            return time.perf_counter() - started_s
        finally:
            call("daemon", "stop")


def main(other_ffd: str = "") -> None:
    for script in SCRIPTS:
        ours = []
        baseline = []
        for _ in range(PAIRS_COUNT):
            baseline.append(run_seconds(other_ffd or FFD, script, CUDA_START_MS if other_ffd else 0))
            ours.append(run_seconds(FFD, script, CUDA_START_MS))
        ratios = sorted(one / other for one, other in zip(ours, baseline, strict=True))
        ratio = statistics.median(ratios)
        times = f"{statistics.median(ours):.2f} s, baseline {statistics.median(baseline):.2f} s"
        line = f"{TASKS_COUNT} times `{script}`: {times}, ratio {ratio:.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        if other_ffd:
            line += f", {verdict(ratio, TARGET, less=True)}"
        print(line, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
