"""Check whether a task that logs 200 MB/s slows the daemon's event loop.

The benchmark compares the latency of status calls with and without that task.
"""

import time

import anyio

from bench.daemon import Daemon, daemon, document
from bench.table import show, verdict

SECONDS = 8
WRITER = f"""
import os, time
block = (b"x" * 99 + b"\\n") * 10_000
end = time.monotonic() + {SECONDS}
sent, start = 0, time.monotonic()
while time.monotonic() < end:
    os.write(1, block)
    sent += len(block)
    ahead = sent / 200e6 - (time.monotonic() - start)
    if ahead > 0:
        time.sleep(ahead)
"""


async def lags_ms(server: Daemon, seconds: float) -> list[float]:
    """Call `status` at 20 ms intervals for `seconds` and return the sorted latencies."""
    lags = []
    async with server.client() as client:
        end = time.perf_counter() + seconds
        while time.perf_counter() < end:
            start = time.perf_counter()
            await client.status()
            lags.append((time.perf_counter() - start) * 1e3)
            await anyio.sleep(0.02)
    return sorted(lags)


async def measure() -> tuple[list[float], list[float]]:
    async with daemon("--runtime", "local") as server, server.client() as client:
        quiet = await lags_ms(server, 3)
        await client.submit(document("flood", {"write": {"command": ["python3", "-c", WRITER]}}))
        return quiet, await lags_ms(server, SECONDS - 1)


def p99(values: list[float]) -> float:
    return values[int(len(values) * 0.99)]


def main() -> None:
    quiet, flooded = anyio.run(measure)
    lag = p99(flooded)
    show(
        [
            ("baseline: status latency, idle daemon, p99", f"{p99(quiet):.1f} ms", ""),
            ("status latency while a task logs 200 MB/s, p99", f"{lag:.1f} ms", verdict(lag, 50, 10, less=True)),
        ]
    )
