"""Measure the startup time of `ffd demo`, and its CPU use without a dashboard.

`python -m bench demo` measures plain Python, which a default installation uses. `./dev bench demo` measures the
compiled core.
"""

import re
import sys
import time
from pathlib import Path

import anyio

from bench.daemon import scratch
from bench.table import show, verdict
from bench.tui import in_terminal
from ffd.cli.demo.serve import DemoOptions, cluster
from ffd.daemon import bootstrap

WARMUP_S, SECONDS = 10, 60
ROUNDS = 3
DAY_S = 86_400


async def cost(options: DemoOptions) -> tuple[float, float]:
    """Run the demo and return (CPU use in percent of a core, tasks started per simulated day)."""
    bootstrap.tune()
    with scratch() as directory:
        async with cluster(Path(directory), options) as running:

            def started_count() -> float:
                match = re.search(r"^ffd_launches_total (\S+)$", running.engine.metrics(), re.MULTILINE)
                assert match is not None
                return float(match[1])

            await anyio.sleep(WARMUP_S)
            cpu_s, start_s, count = time.process_time(), time.perf_counter(), started_count()
            await anyio.sleep(SECONDS)
            took_s = time.perf_counter() - start_s
            per_s = (started_count() - count) / took_s
            return 100 * (time.process_time() - cpu_s) / took_s, per_s * DAY_S / options.speed


def main() -> None:
    baseline_s = min(
        in_terminal([sys.executable, "-c", "import ffd.tui.app, ffd.cli.demo.serve"]) for _ in range(ROUNDS)
    )
    command = [sys.executable, "-m", "ffd.cli.main", "demo"]
    first_s = min(in_terminal(command, until="● running".encode()) for _ in range(ROUNDS))
    cpu, per_day = anyio.run(cost, DemoOptions())
    show(
        [
            ("time until the dashboard shows workflows", f"{first_s:.1f} s", verdict(first_s, 2, 1, less=True)),
            ("  baseline: imports only", f"{baseline_s:.1f} s", ""),
            ("CPU use of the simulated cluster", f"{cpu:.0f} % of a core", verdict(cpu, 50, 25, less=True)),
            ("  tasks started per simulated day", f"{per_day:,.0f}", ""),
        ]
    )
