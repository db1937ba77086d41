"""Measure throughput and CPU time for a 1 -> 1000 -> 1 fan-out of real processes, running 4 at a time.

The daemon first runs a warm-up workflow and then idles briefly, which lets it preallocate the files for the measured
run.
"""

from pathlib import Path
from tempfile import mkdtemp

import anyio

from bench import peers
from bench.baseline import fanout_per_s
from bench.daemon import WARMUP_PAUSE_S, daemon, document, follow, scratch
from bench.table import show
from bench.task_cost import BASELINE, FFD, REPETITIONS, Cost, Stopwatch, alternate, summary, time_baseline
from ffd.client.client import Client

COUNT, CONCURRENCY = 1000, 4
RATE_TARGET = 1.3  # ffd's throughput, relative to Ray's
CPU_TARGET = 1.0  # ffd's CPU time for a task, relative to Ray's
TRUE = {"command": ["/bin/true"]}


async def measure(directory: str) -> Cost:
    async with daemon("--runtime", "local", inside=directory) as server, server.client() as client:
        await _run(client, "warm")
        await anyio.sleep(WARMUP_PAUSE_S)
        stopwatch = Stopwatch(server.supervisor_pid())
        await _run(client, "fanout")
        return stopwatch.stop(COUNT + 2)


async def _run(client: Client, name: str) -> None:
    """Submit the fan-out and wait for its last event."""
    number = (await client.status()).commit_number
    tasks = {
        "first": TRUE,
        "work": {**TRUE, "needs": ["first"], "foreach": list(range(COUNT)), "max_parallel": CONCURRENCY},
        "last": {**TRUE, "needs": ["work"]},
    }
    await client.submit(document(name, tasks))
    await follow(client, f"{number}.999999", 1)


def main(repetitions: str = str(REPETITIONS)) -> None:
    def baseline(directory: str) -> Cost:
        return time_baseline(lambda: fanout_per_s(Path(mkdtemp(dir=directory)), COUNT, CONCURRENCY), COUNT)

    with scratch() as directory:
        engines = {
            BASELINE: lambda: baseline(directory),
            FFD: lambda: anyio.run(measure, directory),
            **peers.installed("fanout", COUNT, directory),
        }
        results = alternate(engines, int(repetitions))
    show(summary(results, rate_targets={peers.RAY: RATE_TARGET}, cpu_targets={peers.RAY: CPU_TARGET}))
