"""Measure throughput for 1 -> 5000 -> 1 no-op tasks on the virtual runtime.

SQLite uses synchronous=FULL. Timing starts at submission and ends when the client receives the last event.
"""

import tempfile
import time
from pathlib import Path

import anyio

from bench.baseline import transitions_per_s
from bench.daemon import daemon, document, follow
from bench.table import show, verdict

COUNT = 5000
NOOP = {"command": ["true"]}


async def measure() -> float:
    async with daemon("--runtime", "virtual", "--pretend", "64x8:H100") as server, server.client() as client:
        tasks = {
            "first": NOOP,
            "work": {**NOOP, "needs": ["first"], "foreach": list(range(COUNT))},
            "last": {**NOOP, "needs": ["work"]},
        }
        number = (await client.status()).commit_number
        start = time.perf_counter()
        await client.submit(document("noop", tasks))
        await follow(client, f"{number}.999999", 1)
        return (COUNT + 2) / (time.perf_counter() - start)


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="ffd-bench-") as directory:
        baseline = transitions_per_s(Path(directory), 5 * COUNT, 500)
    measured = max(anyio.run(measure) for _ in range(3))
    show(
        [
            ("baseline: plain SQLite, 5 transitions per task, 500 per commit", f"{baseline / 5:,.0f} tasks/s", ""),
            ("1 -> 5000 -> 1 no-op tasks", f"{measured:,.0f} tasks/s", verdict(measured, 5000, 12000)),
            ("ratio", f"{measured / (baseline / 5):.2f}", ""),
        ]
    )
