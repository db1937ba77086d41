"""Measure the dashboard's startup time, update latency, key press latency and CPU use in a 180x50 pseudo-terminal.

The startup baseline only imports the dashboard. The other measurements use a list of 100,000 rows with 20 updates per
second. Each update changes 10 rows, half of them visible. Meanwhile, 10 key presses per second move the cursor.
"""

import asyncio
import fcntl
import json
import os
import pty
import random
import struct
import subprocess
import sys
import termios
import time
from collections.abc import AsyncGenerator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, cast

import anyio
import msgspec

from bench.daemon import daemon
from bench.table import show, verdict

ROWS_COUNT = 100_000
BURSTS_PER_S, ROWS_PER_BURST = 20, 10
SECONDS = 10.0
ROUNDS = 3


def in_terminal(command: list[str], until: bytes = b"") -> float:
    """Run a command in a pseudo-terminal and return the seconds until it prints `until` or exits."""
    master, slave = pty.openpty()
    fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 50, 180, 0, 0))
    start_s = time.perf_counter()
    environment = {**os.environ, "TERM": "xterm-256color", "LC_ALL": "C.UTF-8"}
    process = subprocess.Popen(command, stdin=slave, stdout=slave, stderr=slave, env=environment)
    os.close(slave)
    output = b""
    while True:
        try:
            output += os.read(master, 1 << 16)
        except OSError:  # The process has exited.
            break
        if until and until in output:
            break
    took_s = time.perf_counter() - start_s
    if until:
        process.kill()
    if process.wait() and not until:
        raise RuntimeError(output.decode(errors="replace")[-2000:])
    os.close(master)
    return took_s


# ---------------------------------------------------------------------------------------------------- dashboard process


class BusyClient:
    """A fake client that serves a constantly changing list of 100,000 workflows.

    Attributes:
        at_s: The time of the update that is waiting to be displayed, or 0 if there is none.
    """

    def __init__(self) -> None:
        from ffd.core.pages import WorkflowPage

        self.at_s = 0.0
        self.is_busy = False
        self._rows = [
            WorkflowPage(id=number, handle=f"train.{number}", name="train", project="research/llm", state="running")
            for number in range(ROWS_COUNT)
        ]

    def set_reconnect_timeout(self, away_ms: int) -> None: ...

    async def whoami(self) -> Any:
        from ffd.protocol.shapes import Caller

        return Caller("ada", (), (), ())

    async def status(self) -> Any:
        from ffd.core.pages import DaemonPage

        return DaemonPage(version="0", role="leader")

    async def live(self, kind: type[Any], *where: str, **query: Any) -> AsyncGenerator[Any]:
        from ffd.client.live_client import LivePage
        from ffd.core.pages import WorkflowPage

        if kind is not WorkflowPage:  # The overview screen's subscriptions get one empty page.
            yield LivePage((), (), 0, 0)
            await asyncio.Event().wait()
        rng = random.Random(7)
        while True:
            yield LivePage(tuple(self._rows), (), 1, 0)
            await asyncio.sleep(1 / BURSTS_PER_S)
            for number in range(ROWS_PER_BURST if self.is_busy else 0):
                index = rng.randrange(40 if number % 2 else ROWS_COUNT)
                state = rng.choice(("running", "failed", "suspended", "accepted"))
                self._rows[index] = msgspec.structs.replace(self._rows[index], state=state)
            self.at_s = time.perf_counter() if self.is_busy else 0.0


def run_dashboard(report: str) -> None:
    """Run the dashboard under load and write the measurements to the JSON file `report`."""
    from ffd.tui.app import Dashboard

    client = BusyClient()
    app = Dashboard(cast(Any, client), start="workflows")
    key_at_s = 0.0
    shown: list[float] = []
    keys: list[float] = []

    async def measure() -> None:
        nonlocal key_at_s
        await asyncio.sleep(2)
        driver = app._driver
        assert driver is not None
        write = driver.write

        def timed(data: str) -> None:
            nonlocal key_at_s
            write(data)
            now_s = time.perf_counter()
            if client.at_s:
                shown.append(now_s - client.at_s)
                client.at_s = 0.0
            if key_at_s:
                keys.append(now_s - key_at_s)
                key_at_s = 0.0

        driver.write = timed  # type: ignore[method-assign]
        client.is_busy = True
        start_s, cpu_s = time.perf_counter(), time.process_time()
        while time.perf_counter() < start_s + SECONDS:
            await asyncio.sleep(0.1)
            key_at_s = time.perf_counter()
            app.simulate_key("down")
        cpu = (time.process_time() - cpu_s) / (time.perf_counter() - start_s)
        Path(report).write_text(json.dumps({"shown": shown, "keys": keys, "cpu": cpu}))
        app.exit()

    async def work() -> None:
        task = asyncio.create_task(measure())
        await app.run_async()
        await task

    asyncio.run(work())


# ---------------------------------------------------------------------------------------------------- benchmark process


def quantile_ms(values: list[float], quantile: float) -> float:
    """Return a quantile in milliseconds, given `values` in seconds."""
    return sorted(values)[min(len(values) - 1, int(len(values) * quantile))] * 1_000


async def first_frames() -> tuple[float, float]:
    """Return the import time and the time to the first frame with data, in milliseconds.

    Each is the best of several rounds, to reduce noise from other processes.
    """
    async with daemon() as server, server.client() as client:
        await client.submit(b"name: first\ntasks: {a: {run: 'true'}}")
        python = sys.executable
        command = [python, "-m", "ffd.cli.main", "tui", "workflows", "--address", server.address]
        baselines = [
            in_terminal([python, "-c", "import ffd.cli.main, ffd.client.client, ffd.tui.app"]) for _ in range(ROUNDS)
        ]
        took = [await anyio.to_thread.run_sync(in_terminal, command, b"first.1") for _ in range(ROUNDS)]
    return min(baselines) * 1_000, min(took) * 1_000


def layout_ms() -> float:
    """Return the best time to lay out a graph of 500 tasks.

    The tasks form layers of 8, and each depends on up to three tasks in the previous layer.
    """
    from ffd.core.pages import TaskPage
    from ffd.tui.widgets.graph import edges

    rng, width = random.Random(7), 8
    pages = []
    for number in range(500):
        before = range(number - number % width - width, number - number % width) if number >= width else ()
        needs = tuple(f"t{parent}" for parent in sorted(rng.sample(before, rng.randint(1, 3)))) if before else ()
        pages.append(TaskPage(workflow="1", name=f"t{number}", state="waiting", needs=needs))
    took = []
    for _ in range(ROUNDS):
        start_s = time.perf_counter()
        assert sum(bool(name) for _, name in edges(pages)) == len(pages)
        took.append(time.perf_counter() - start_s)
    return min(took) * 1_000


def main() -> None:
    baseline_ms, first_ms = anyio.run(first_frames)
    with TemporaryDirectory() as directory:
        report = f"{directory}/report.json"
        in_terminal([sys.executable, "-c", f"from bench.tui import run_dashboard; run_dashboard({report!r})"])
        samples = json.loads(Path(report).read_text())
    measurements = [
        ("update latency with 100,000 rows, p50", quantile_ms(samples["shown"], 0.5), "ms", 10, 3),
        ("  p99", quantile_ms(samples["shown"], 0.99), "ms", 80, 40),
        ("key press latency, p50", quantile_ms(samples["keys"], 0.5), "ms", 25, 15),
        ("CPU use", 100 * samples["cpu"], "% of a core", 20, 10),
        ("layout of a graph with 500 tasks", layout_ms(), "ms", 150, 70),
    ]
    show(
        [
            ("first frame with data", f"{first_ms:.0f} ms", verdict(first_ms, 700, 450, less=True)),
            ("  baseline: imports only", f"{baseline_ms:.0f} ms", ""),
            *(
                (label, f"{value:.1f} {unit}", verdict(value, target, stretch, less=True))
                for label, value, unit, target, stretch in measurements
            ),
        ]
    )
