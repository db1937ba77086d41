"""Measure throughput and task start latency for a chain of 200 /bin/true tasks.

The daemon first runs a warm-up chain and then idles briefly, which lets it preallocate the files for the measured run.
"""

from __future__ import annotations

import statistics
import time
from pathlib import Path
from tempfile import mkdtemp

import anyio

from bench.baseline import chain_per_s
from bench.comparison import compare
from bench.daemon import WARMUP_PAUSE_S, daemon, document, follow, scratch
from bench.table import show, verdict
from ffd.client.client import Client
from ffd.core.pages import EventPage

COUNT = 200


def source(name: str, count: int) -> bytes:
    tasks: dict[str, object] = {"t0": {"command": ["/bin/true"]}}
    for k in range(1, count):
        tasks[f"t{k}"] = {"command": ["/bin/true"], "needs": [f"t{k - 1}"]}
    return document(name, tasks)


async def measure(directory: str) -> tuple[float, list[EventPage]]:
    """Run the chain on a warmed-up daemon and return (tasks per second, workflow events)."""
    async with daemon("--runtime", "local", inside=directory) as server, server.client() as client:
        await _run(client, "warm")
        await anyio.sleep(WARMUP_PAUSE_S)
        start = time.perf_counter()
        events = await _run(client, "chain")
        return COUNT / (time.perf_counter() - start), events


async def _run(client: Client, name: str) -> list[EventPage]:
    """Submit a chain, wait for it to finish and return its events."""
    number = (await client.status()).commit_number
    await client.submit(source(name, COUNT))
    return await follow(client, f"{number}.999999", 1)


def start_latencies_ms(events: list[EventPage]) -> list[float]:
    """Return the delay between the commit that ends each task and the reported start of the next task."""
    ended = {event.task: event.at_ms for event in events if event.kind == "TaskEnded"}
    running = {event.task: event.at_ms for event in events if event.kind == "AttemptRunning"}
    return [running[f"t{k}"] - ended[f"t{k - 1}"] for k in range(1, COUNT)]


def main() -> None:
    latencies_ms: list[float] = []

    def chain(directory: str) -> float:
        rate, events = anyio.run(measure, directory)
        latencies_ms.extend(start_latencies_ms(events))
        return rate

    with scratch() as directory:
        comparison = compare(lambda: chain_per_s(Path(mkdtemp(dir=directory)), COUNT), lambda: chain(directory))
    p50, p99 = statistics.median(latencies_ms), sorted(latencies_ms)[int(len(latencies_ms) * 0.99)]
    show(
        [
            ("baseline: minimal loop, each transition committed", f"{comparison.baseline:,.0f} tasks/s", ""),
            ("chain of 200 /bin/true", f"{comparison.measured:,.0f} tasks/s", ""),
            ("ratio", f"{comparison.ratio:.2f}", f"{verdict(comparison.ratio, 0.7, 0.95)}; {comparison.spread}"),
            ("dependency met -> process started, p50", f"{p50:.1f} ms", verdict(p50, 5, 2, less=True)),
            ("dependency met -> process started, p99", f"{p99:.1f} ms", verdict(p99, 25, 10, less=True)),
        ]
    )
