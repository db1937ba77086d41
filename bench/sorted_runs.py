"""Measure the daemon's CPU time for the requests of `ffd ls --sort`, at 5,000 runs and at 10,000.

The runs have the form of one-line jobs. The repeated sort is the median of three.
"""

import asyncio
import json
from statistics import median

from bench.daemon import Daemon, daemon, document
from bench.table import show, verdict

RUNS_COUNTS = (5_000, 10_000)
BATCH_COUNT = 500
REPEATS_COUNT = 3
TARGET_RATIO = 1.2
POLL_S = 0.2
OUTPUTS = {f"metric_{number}": number / 7 for number in range(10)}
TASK = {"run": "train", "env": {"VIRTUAL_OUTPUTS": json.dumps(OUTPUTS)}}


async def add_runs(server: Daemon, count: int) -> None:
    async with server.client() as client:
        for _ in range(count // BATCH_COUNT):
            await client.submit_many([document("job", {"main": TASK}, description="train")] * BATCH_COUNT)
            while True:
                await asyncio.sleep(POLL_S)
                if not await client.list(states=("accepted", "running"), limit=1):
                    break


async def sort_us_per_run(server: Daemon, count: int) -> float:
    async with server.client() as client:
        began_s = server.cpu_s()
        before = 0
        while pages := await client.list(before=before, limit=BATCH_COUNT, outputs=True):
            assert len(pages[0].outputs or ()) == len(OUTPUTS)
            before = pages[-1].id
    return 1e6 * (server.cpu_s() - began_s) / count


async def measure() -> None:
    repeated_us = []
    stored_count = 0
    async with daemon("--runtime", "virtual") as server:
        for count in RUNS_COUNTS:
            added_count = count - stored_count
            await add_runs(server, added_count)
            stored_count = count
            first_us = await sort_us_per_run(server, added_count)
            repeated_us.append(median([await sort_us_per_run(server, count) for _ in range(REPEATS_COUNT)]))
            show([(f"{count:,} runs", f"{repeated_us[-1]:.0f} µs per run", f"at first {first_us:.0f} µs per new run")])
    ratio = repeated_us[-1] / repeated_us[0]
    show([("time per run", f"{ratio:.2f} times", verdict(ratio, TARGET_RATIO, less=True))])


def main() -> None:
    asyncio.run(measure())
