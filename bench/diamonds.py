"""Measure throughput for 300 diamond-shaped workflows of 4 no-op tasks, submitted concurrently over gRPC.

Timing ends with the last event. The daemon is warmed up with 300 other workflows, and every workflow file is unique.
"""

import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import anyio

from bench.baseline import transitions_per_s
from bench.daemon import daemon, document, follow
from bench.table import show, verdict
from ffd.client.client import Client

COUNT = 300
NOOP = {"command": ["true"]}
DIAMOND = {
    "a": NOOP,
    "b": {**NOOP, "needs": ["a"]},
    "c": {**NOOP, "needs": ["a"]},
    "d": {**NOOP, "needs": ["b", "c"]},
}


async def measure() -> tuple[float, float]:
    """Return the tasks per second for 300 concurrent Submit calls, and for one SubmitBatch call."""
    async with daemon("--runtime", "virtual", "--pretend", "64x8:H100") as server, server.client() as client:
        await _run(client, _submit_separately, "warm")
        return await _run(client, _submit_separately, "single"), await _run(client, _submit_batch, "batch")


async def _run(client: Client, submit: Callable[[Client, list[bytes]], Awaitable[None]], name: str) -> float:
    sources = [document(f"{name}{k}", DIAMOND) for k in range(COUNT)]
    number = (await client.status()).commit_number
    start = time.perf_counter()
    async with anyio.create_task_group() as group:
        group.start_soon(follow, client, f"{number}.999999", COUNT)  # Watch events, like `ffd run`.
        await submit(client, sources)
    return 4 * COUNT / (time.perf_counter() - start)


async def _submit_separately(client: Client, sources: list[bytes]) -> None:
    async with anyio.create_task_group() as group:
        for source in sources:
            group.start_soon(client.submit, source)


async def _submit_batch(client: Client, sources: list[bytes]) -> None:
    await client.submit_many(sources)


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="ffd-bench-") as directory:
        baseline = transitions_per_s(Path(directory), 20 * COUNT, 500) / 5
    results = [anyio.run(measure) for _ in range(3)]
    single, batch = (max(rates) for rates in zip(*results, strict=True))
    show(
        [
            ("baseline: plain SQLite, 5 transitions per task, 500 per commit", f"{baseline:,.0f} tasks/s", ""),
            ("300 diamonds, one Submit each", f"{single:,.0f} tasks/s", verdict(single, 3000, 8000)),
            ("300 diamonds, one SubmitBatch", f"{batch:,.0f} tasks/s", verdict(batch, 3000, 8000)),
        ]
    )
