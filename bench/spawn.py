"""Measure the local runtime's overhead for running /bin/true, in sequence and 16 at a time.

The baseline only spawns a process, waits on its pidfd and reaps it. It uses no working directory, log, shell or exit
record. The two measurements alternate, so that background load affects both equally.
"""

import os
import select
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import anyio

from bench.baseline import spawn_true
from bench.table import show
from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Place
from ffd.core.reports import ReplicaExited
from ffd.plugins.runtime.local.runtime import LocalRuntime

ROUNDS, PER_ROUND, CONCURRENCY = 20, 16, 16


def baseline_ms(count: int, concurrency: int) -> float:
    """Spawn `count` processes directly and return the milliseconds per process."""
    start = time.perf_counter()
    poller = select.poll()
    pids: dict[int, int] = {}
    started = 0
    while started < count or pids:
        while started < count and len(pids) < concurrency:
            pid = spawn_true()
            fd = os.pidfd_open(pid)
            pids[fd] = pid
            poller.register(fd, select.POLLIN)
            started += 1
        for fd, _ in poller.poll():
            poller.unregister(fd)
            os.waitpid(pids.pop(fd), 0)
            os.close(fd)
    return (time.perf_counter() - start) * 1e3 / count


class Spawner:
    """A driver that launches /bin/true repeatedly on the local runtime, each time as a separate task."""

    def __init__(self, runtime: LocalRuntime) -> None:
        self.runtime = runtime
        self.reports = runtime.watch()
        self.number = 0

    async def ms(self, count: int, concurrency: int) -> float:
        """Launch `count` replicas, wait for their exit reports and return the milliseconds per replica."""
        start = time.perf_counter()
        started = ended = 0
        while ended < count:
            while started < count and started - ended < concurrency:
                await self._launch()
                started += 1
            exits = [report for report in await anext(self.reports) if isinstance(report, ReplicaExited)]
            assert all(report.exit_code == 0 for report in exits)
            ended += len(exits)
            await self.runtime.forget([report.attempt for report in exits])
        return (time.perf_counter() - start) * 1e3 / count

    async def _launch(self) -> None:
        self.number += 1
        attempt = AttemptId(1, f"t{self.number}", 0, 1)
        launch = Launch(attempt, "spawn.1", "bench", (Place("here"),), argv=("/bin/true",), base_dir="/")
        await self.runtime.launch(launch, dict)


async def measure(concurrency: int) -> tuple[float, float]:
    """Return the median milliseconds per process for the baseline and for the local runtime."""
    baselines, measurements = [], []
    with tempfile.TemporaryDirectory(prefix="ffd-bench-") as directory:
        runtime = LocalRuntime(Path(directory))
        spawner = Spawner(runtime)
        run: Callable[[], Awaitable[float]] = lambda: spawner.ms(PER_ROUND, concurrency)  # noqa: E731
        await run()
        for _ in range(ROUNDS):
            baselines.append(baseline_ms(PER_ROUND, concurrency))
            measurements.append(await run())
        await runtime.close()
    return statistics.median(baselines), statistics.median(measurements)


def main() -> None:
    rows = []
    for mode, concurrency in (("in sequence", 1), (f"{CONCURRENCY} at once", CONCURRENCY)):
        baseline, measured = anyio.run(measure, concurrency)
        remark = f"{measured:.2f} ms, {baseline / measured:.2f} of baseline throughput"
        rows += [
            (f"baseline: bare process, {mode}", f"{1e3 / baseline:,.0f}/s", f"{baseline:.2f} ms"),
            (f"local runtime, {mode}", f"{1e3 / measured:,.0f}/s", remark),
        ]
    show(rows)


if __name__ == "__main__":
    main()
