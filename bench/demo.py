"""`ffd demo`: how soon its dashboard shows the cluster, and what the cluster costs while nobody looks.

`python -m bench demo` measures plain Python, which is what a visitor has; `./dev bench demo` the compiled core.
"""

from __future__ import annotations

import re
import sys
import time
from pathlib import Path

import anyio

from bench.daemon import scratch
from bench.table import show, verdict
from bench.tui import in_terminal
from ffd.daemon import bootstrap
from ffd.demo.serve import Asked, cluster

BEFORE_S, SECONDS = 10, 60
ROUNDS = 3
DAY_S = 86_400


async def cost(asked: Asked) -> tuple[float, float]:
    """(percent of one core, tasks that are started in a day of the cluster's time)."""
    bootstrap.tune()
    with scratch() as folder:
        async with cluster(Path(folder), asked) as running:

            def started_count() -> float:
                found = re.search(r"^ffd_launches_total (\S+)$", running.engine.metrics(), re.MULTILINE)
                assert found is not None
                return float(found[1])

            await anyio.sleep(BEFORE_S)
            cpu_s, start_s, count = time.process_time(), time.perf_counter(), started_count()
            await anyio.sleep(SECONDS)
            took_s = time.perf_counter() - start_s
            per_s = (started_count() - count) / took_s
            return 100 * (time.process_time() - cpu_s) / took_s, per_s * DAY_S / asked.speed


def main() -> None:
    floor_s = min(in_terminal([sys.executable, "-c", "import ffd.tui.app, ffd.demo.serve"]) for _ in range(ROUNDS))
    opened = [sys.executable, "-m", "ffd.cli.main", "demo"]
    first_s = min(in_terminal(opened, until="● running".encode()) for _ in range(ROUNDS))
    cpu, per_day = anyio.run(cost, Asked())
    show(
        [
            ("the dashboard shows workflows after", f"{first_s:.1f} s", verdict(first_s, 2, 1, less=True)),
            ("  floor: to import both", f"{floor_s:.1f} s", ""),
            ("the cluster's process", f"{cpu:.0f} % of a core", verdict(cpu, 50, 25, less=True)),
            ("  tasks started in one of its days", f"{per_day:,.0f}", ""),
        ]
    )
