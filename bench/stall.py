"""Measure API latency while a huge workflow is submitted, run, cancelled and retried.

A client calls `status` every 10 ms. The commands run as separate CLI processes.

Two extra measurements help separate daemon stalls from machine noise. The first is the latency of a second, idle
daemon. The second is the busy daemon's CPU time during each call, summed over all threads. Latency beyond that CPU time
is attributed to the machine.
"""

import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from uuid import uuid4

import anyio

from bench.daemon import Daemon, daemon, document
from bench.table import show, verdict
from ffd.client.client import Client

POLL_INTERVAL_S = 0.01
RUN_S = 5.0  # How long the workflow runs before it is cancelled.
TARGET_MS, STRETCH_MS = 250, 100
CLUSTER = ("--runtime", "virtual", "--pretend", "64x8:H100")
TRUE = {"run": "true"}


def tasks(count: int, **fields: Any) -> dict[str, Any]:
    return {f"t{number}": {**TRUE, **fields} for number in range(count)}


CASES: dict[str, Callable[[], bytes]] = {
    "200,000 tasks, the maximum allowed": lambda: document("tasks", tasks(200_000, env={"NAME": "a value"})),
    "200,000 tasks, the last with a misspelled field": lambda: document(
        "faulty", {**tasks(199_999), "last": {"runs": "true"}}
    ),
    "200,001 tasks, one too many": lambda: document("many", tasks(200_001)),
    "100,000 tasks with a `when` each": lambda: document(
        "when", tasks(100_000, when="${{ params.go }}"), params={"go": {"type": "bool", "default": True}}
    ),
    "1,000,000 items in 10 tasks": lambda: document("items", tasks(10, foreach="${{ range(100000) }}")),
}


class LatencyProbe:
    """A probe that polls a daemon's status and records the worst latencies.

    Attributes:
        longest: The highest latency in each phase of the benchmark, in milliseconds.
        max_cpu_ms: The most CPU time that the daemon used during one call.
    """

    def __init__(self, daemon: Daemon) -> None:
        self.daemon = daemon
        self.longest: dict[str, float] = {}
        self.max_cpu_ms = 0.0
        self.phase = ""

    async def poll(self, client: Client) -> None:
        while True:
            cpu_s, start, phase = self.daemon.cpu_s(), time.perf_counter(), self.phase
            await client.status()
            wait_s = time.perf_counter() - start
            self.max_cpu_ms = max(self.max_cpu_ms, 1000 * (self.daemon.cpu_s() - cpu_s))
            self.longest[phase] = max(self.longest.get(phase, 0), 1000 * wait_s)
            await anyio.sleep(max(0.0, POLL_INTERVAL_S - wait_s))

    @asynccontextmanager
    async def during(self, client: Client) -> AsyncIterator[None]:
        async with anyio.create_task_group() as group:
            group.start_soon(self.poll, client)
            yield
            group.cancel_scope.cancel()


async def ffd(address: str, *args: str) -> tuple[int, str]:
    """Run a CLI command and return its exit code and output.

    The command is retried if it times out. An idempotency key ensures that it takes effect only once.
    """
    command = [sys.executable, "-m", "ffd.cli.main", *args, "--address", address, "--idempotency-key", uuid4().hex]
    while True:
        result = await anyio.run_process(command, check=False, stderr=subprocess.STDOUT)
        output = result.stdout.decode()
        if "did not answer" not in output:
            return result.returncode, output


async def until_ended(client: Client) -> None:
    while (await client.status()).workflow_count:
        await anyio.sleep(0.2)


async def exercise(busy: Daemon, client: Client, probe: LatencyProbe, source: Path) -> None:
    """Submit the workflow. If it is accepted, let it run, cancel it, retry it and cancel it again."""
    probe.phase = "submit"
    code, output = await ffd(busy.address, "submit", str(source))
    if code:
        probe.phase = "rejected"
        return
    handle = output.split()[-1]
    probe.phase = "run"
    await anyio.sleep(RUN_S)
    for command in ("cancel", "retry", "cancel"):
        probe.phase = command
        code, output = await ffd(busy.address, command, handle)
        if code:
            print(f"ffd {command}: {output}", flush=True)
            return
        await (until_ended(client) if command == "cancel" else anyio.sleep(RUN_S))


async def measure(source: Path) -> tuple[LatencyProbe, LatencyProbe, int]:
    """Run one case and return (busy daemon's probe, idle daemon's probe, number of times the lease was lost)."""
    async with (
        daemon(*CLUSTER) as busy,
        daemon(*CLUSTER) as idle,
        busy.client() as client,
        idle.client() as idle_client,
    ):
        epoch = (await client.status()).epoch
        probe, idle_probe = LatencyProbe(busy), LatencyProbe(idle)
        async with probe.during(client), idle_probe.during(idle_client):
            await exercise(busy, client, probe, source)
        return probe, idle_probe, (await client.status()).epoch - epoch


def main(*numbers: str) -> None:
    """Run the cases with the given numbers, starting at 1, or all cases if none are given."""
    chosen = [name for number, name in enumerate(CASES, start=1) if not numbers or str(number) in numbers]
    rows = []
    for name in chosen:
        with tempfile.TemporaryDirectory(prefix="ffd-bench-") as directory:
            source = Path(directory, "document.json")
            source.write_bytes(CASES[name]())
            probe, idle_probe, lost = anyio.run(measure, source)
        worst, idle = max(probe.longest.values()), max(idle_probe.longest.values())
        phases = ", ".join(f"{phase} {ms:.0f}" for phase, ms in probe.longest.items() if phase)
        lease = f"; the lease was lost {lost} times" if lost else ""
        noise = f"idle daemon {idle:.0f}; CPU time {probe.max_cpu_ms:.0f}"
        remark = f"{verdict(worst, TARGET_MS, STRETCH_MS, less=True)}; {noise}; {phases}{lease}"
        rows.append((name, f"{worst:.0f} ms", remark))
    show(rows)
