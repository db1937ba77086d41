"""Measure the CPU and memory use of an idle daemon."""

import time

import anyio

from bench.daemon import daemon
from bench.table import show, verdict

SECONDS = 20


async def measure() -> tuple[float, float]:
    """Return the idle daemon's CPU use in percent of a core, and its resident memory in MB."""
    async with daemon("--runtime", "local") as server:
        await anyio.sleep(3)
        before, start = server.cpu_s(), time.perf_counter()
        await anyio.sleep(SECONDS)
        return 100 * (server.cpu_s() - before) / (time.perf_counter() - start), server.rss_bytes() / 1e6


def main() -> None:
    cpu, memory = anyio.run(measure)
    show(
        [
            ("idle daemon, CPU", f"{cpu:.2f} % of a core", verdict(cpu, 1, 0.1, less=True)),
            ("idle daemon, memory", f"{memory:.0f} MB", verdict(memory, 120, 80, less=True)),
        ]
    )
