"""Measure throughput, CPU time and task start latency for a chain of 200 /bin/true tasks.

The daemon first runs a warm-up chain and then idles briefly, which lets it preallocate the files for the measured run.
"""

import statistics
from pathlib import Path
from tempfile import mkdtemp

import anyio

from bench import peers
from bench.baseline import chain_per_s
from bench.daemon import WARMUP_PAUSE_S, daemon, document, follow, scratch
from bench.table import show, verdict
from bench.task_cost import BASELINE, FFD, REPETITIONS, Cost, Stopwatch, alternate, summary, time_baseline
from ffd.client.client import Client
from ffd.core.pages import EventPage

COUNT = 200
RATE_TARGET, CPU_TARGET = 0.75, 1.5  # ffd's throughput and CPU time, relative to the baseline's


def source(name: str, count: int) -> bytes:
    tasks: dict[str, object] = {"t0": {"command": ["/bin/true"]}}
    for k in range(1, count):
        tasks[f"t{k}"] = {"command": ["/bin/true"], "needs": [f"t{k - 1}"]}
    return document(name, tasks)


async def measure(directory: str) -> tuple[Cost, list[EventPage]]:
    """Run the chain on a warmed-up daemon and return its cost and the workflow's events."""
    async with daemon("--runtime", "local", inside=directory) as server, server.client() as client:
        await _run(client, "warm")
        await anyio.sleep(WARMUP_PAUSE_S)
        stopwatch = Stopwatch(server.supervisor_pid())
        events = await _run(client, "chain")
        return stopwatch.stop(COUNT), events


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


def main(repetitions: str = str(REPETITIONS)) -> None:
    latencies_ms: list[float] = []

    def chain(directory: str) -> Cost:
        cost, events = anyio.run(measure, directory)
        latencies_ms.extend(start_latencies_ms(events))
        return cost

    with scratch() as directory:
        engines = {
            BASELINE: lambda: time_baseline(lambda: chain_per_s(Path(mkdtemp(dir=directory)), COUNT), COUNT),
            FFD: lambda: chain(directory),
            **peers.installed("chain", COUNT, directory),
        }
        results = alternate(engines, int(repetitions))
    p50, p99 = statistics.median(latencies_ms), sorted(latencies_ms)[int(len(latencies_ms) * 0.99)]
    show(
        [
            *summary(results, rate_targets={BASELINE: RATE_TARGET}, cpu_targets={BASELINE: CPU_TARGET}),
            ("dependency met -> process started, p50", f"{p50:.1f} ms", verdict(p50, 5, 2, less=True)),
            ("dependency met -> process started, p99", f"{p99:.1f} ms", verdict(p99, 25, 10, less=True)),
        ]
    )
