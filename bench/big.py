"""Measure the submission time, memory per task and total run time of a workflow with 100,000 tasks."""

import tempfile
import time
from pathlib import Path
from typing import Any

import anyio
import msgspec

from bench.baseline import transitions_per_s
from bench.daemon import daemon, document, until_idle
from bench.table import show, verdict

COUNT = 100_000
WIDTH = 1000


def layered(count: int, width: int) -> bytes:
    """Build a workflow of `count` tasks in layers of `width`. Each task depends on one task in the previous layer."""
    tasks: dict[str, Any] = {}
    for k in range(count):
        tasks[f"t{k}"] = {"command": ["true"], "needs": [f"t{k - width}"]} if k >= width else {"command": ["true"]}
    return document("big", tasks)


async def measure(source: bytes) -> tuple[float, float, float]:
    """Run the workflow and return (seconds until accepted, bytes per live task, seconds until finished)."""
    args = ("--runtime", "virtual", "--pretend", "64x8:H100")
    async with daemon(*args) as server, server.client() as client:
        number = (await client.status()).commit_number
        before = server.rss_bytes()
        start = time.perf_counter()
        await client.submit(source, params={}, priority=0)
        accepted = time.perf_counter() - start
        per_task = (server.rss_bytes() - before) / COUNT
        await until_idle(client, f"{number}.999999")
        return accepted, per_task, time.perf_counter() - start


def main() -> None:
    source = layered(COUNT, WIDTH)
    start = time.perf_counter()
    msgspec.json.decode(source)
    decode = time.perf_counter() - start
    with tempfile.TemporaryDirectory(prefix="ffd-bench-") as directory:
        baseline = 5 * COUNT / transitions_per_s(Path(directory), 5 * COUNT, 500)
    accepted, per_task, finished = anyio.run(measure, source)
    show(
        [
            ("baseline: decode the JSON", f"{decode:.2f} s", ""),
            ("time to accept 100,000 tasks", f"{accepted:.2f} s", verdict(accepted, 5, 1.5, less=True)),
            ("memory per live task when accepted", f"{per_task:,.0f} bytes", verdict(per_task, 2048, 1024, less=True)),
            ("baseline: plain SQLite, 5 transitions per task", f"{baseline:.1f} s", ""),
            ("time to finish", f"{finished:.1f} s", f"{COUNT / finished:,.0f} tasks/s"),
        ]
    )
