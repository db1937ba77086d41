"""Measure throughput for a 1 -> 1000 -> 1 fan-out of real processes, running 4 at a time.

The daemon first runs a warm-up workflow and then idles briefly, which lets it preallocate the files for the measured
run.
"""

from __future__ import annotations

import time
from pathlib import Path
from tempfile import mkdtemp

import anyio

from bench.baseline import fanout_per_s
from bench.comparison import compare
from bench.daemon import WARMUP_PAUSE_S, daemon, document, follow, scratch
from bench.table import show, verdict
from ffd.client.client import Client

COUNT, CONCURRENCY = 1000, 4
TRUE = {"command": ["/bin/true"]}


async def measure(directory: str) -> float:
    async with daemon("--runtime", "local", inside=directory) as server, server.client() as client:
        await _run(client, "warm")
        await anyio.sleep(WARMUP_PAUSE_S)
        return await _run(client, "fanout")


async def _run(client: Client, name: str) -> float:
    """Run the fan-out and return the tasks per second, timed from submission to the last event."""
    number = (await client.status()).commit_number
    tasks = {
        "first": TRUE,
        "work": {**TRUE, "needs": ["first"], "foreach": list(range(COUNT)), "max_parallel": CONCURRENCY},
        "last": {**TRUE, "needs": ["work"]},
    }
    start = time.perf_counter()
    await client.submit(document(name, tasks))
    await follow(client, f"{number}.999999", 1)
    return (COUNT + 2) / (time.perf_counter() - start)


def main() -> None:
    with scratch() as directory:
        comparison = compare(
            lambda: fanout_per_s(Path(mkdtemp(dir=directory)), COUNT, CONCURRENCY),
            lambda: anyio.run(measure, directory),
        )
    show(
        [
            (
                "baseline: minimal loop, 4 at once, each start and end committed",
                f"{comparison.baseline:,.0f} tasks/s",
                "",
            ),
            ("1 -> 1000 -> 1 /bin/true, 4 at once", f"{comparison.measured:,.0f} tasks/s", ""),
            ("ratio", f"{comparison.ratio:.2f}", f"{verdict(comparison.ratio, 0.6, 0.9)}; {comparison.spread}"),
        ]
    )
