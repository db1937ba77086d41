"""The dashboard in a pseudo-terminal of 180x50: how soon it shows something, how long a change and a key press take
until they are written, and what that costs.

The floor of the first frame is a program that only imports the dashboard. Changes come 20 times a second, each 10 rows
of 100,000, half of them on the screen; 10 keys a second move the cursor.
"""

from __future__ import annotations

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
    """Run a program in a terminal of its own; the seconds until it writes `until`, else until it ends."""
    master, slave = pty.openpty()
    fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 50, 180, 0, 0))
    start_s = time.perf_counter()
    environment = {**os.environ, "TERM": "xterm-256color", "LC_ALL": "C.UTF-8"}
    process = subprocess.Popen(command, stdin=slave, stdout=slave, stderr=slave, env=environment)
    os.close(slave)
    seen = b""
    while True:
        try:
            seen += os.read(master, 1 << 16)
        except OSError:  # it has ended
            break
        if until and until in seen:
            break
    took_s = time.perf_counter() - start_s
    if until:
        process.kill()
    if process.wait() and not until:
        raise RuntimeError(seen.decode(errors="replace")[-2000:])
    os.close(master)
    return took_s


# --------------------------------------------------------------------------------------- inside of the pseudo-terminal


class BusyClient:
    """A list of 100,000 workflows that changes all the time. `at_s`: when the change that is not shown yet came."""

    def __init__(self) -> None:
        from ffd.core.pages import WorkflowPage

        self.at_s = 0.0
        self.is_busy = False
        self._rows = [
            WorkflowPage(id=number, handle=f"train.{number}", name="train", project="research/llm", state="running")
            for number in range(ROWS_COUNT)
        ]

    def look_for(self, away_ms: int) -> None: ...

    async def whoami(self) -> Any:
        from ffd.protocol.shapes import Caller

        return Caller("ada", (), (), ())

    async def status(self) -> Any:
        from ffd.core.pages import DaemonPage

        return DaemonPage(version="0", role="leader")

    async def live(self, kind: type[Any], *where: str, **query: Any) -> AsyncGenerator[Any, None]:
        from ffd.client.live_client import LivePage
        from ffd.core.pages import WorkflowPage

        if kind is not WorkflowPage:  # the pulse behind the list
            yield LivePage((), (), 0, 0)
            await asyncio.Event().wait()
        chance = random.Random(7)
        while True:
            yield LivePage(tuple(self._rows), (), 1, 0)
            await asyncio.sleep(1 / BURSTS_PER_S)
            for number in range(ROWS_PER_BURST if self.is_busy else 0):
                place = chance.randrange(40 if number % 2 else ROWS_COUNT)
                state = chance.choice(("running", "failed", "suspended", "accepted"))
                self._rows[place] = msgspec.structs.replace(self._rows[place], state=state)
            self.at_s = time.perf_counter() if self.is_busy else 0.0


def inside(report: str) -> None:
    """Run the dashboard, and write down what was measured."""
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


# ------------------------------------------------------------------------------------------------------------ outside


def part(values: list[float], share: float) -> float:
    """Milliseconds that this share of them are below."""
    return sorted(values)[min(len(values) - 1, int(len(values) * share))] * 1_000


async def first_frames() -> tuple[float, float]:
    """(the floor, with data from a daemon) in milliseconds, the best of some rounds: others use the machine too."""
    async with daemon() as found, found.client() as client:
        await client.submit(b"name: first\ntasks: {a: {run: 'true'}}")
        python = sys.executable
        opened = [python, "-m", "ffd.cli.main", "tui", "workflows", "--address", found.address]
        floors = [
            in_terminal([python, "-c", "import ffd.cli.main, ffd.client.client, ffd.tui.app"]) for _ in range(ROUNDS)
        ]
        took = [await anyio.to_thread.run_sync(in_terminal, opened, b"first.1") for _ in range(ROUNDS)]
    return min(floors) * 1_000, min(took) * 1_000


def layout_ms() -> float:
    """To arrange 500 tasks in layers of 8, each with up to three needs in the layer before; the best of some rounds."""
    from ffd.core.pages import TaskPage
    from ffd.tui.widgets.graph import edges

    chance, width = random.Random(7), 8
    pages = []
    for number in range(500):
        before = range(number - number % width - width, number - number % width) if number >= width else ()
        needs = tuple(f"t{parent}" for parent in sorted(chance.sample(before, chance.randint(1, 3)))) if before else ()
        pages.append(TaskPage(workflow="1", name=f"t{number}", state="waiting", needs=needs))
    took = []
    for _ in range(ROUNDS):
        start_s = time.perf_counter()
        assert sum(bool(name) for _, name in edges(pages)) == len(pages)
        took.append(time.perf_counter() - start_s)
    return min(took) * 1_000


def main() -> None:
    floor_ms, first_ms = anyio.run(first_frames)
    with TemporaryDirectory() as folder:
        report = f"{folder}/report.json"
        in_terminal([sys.executable, "-c", f"from bench.tui import inside; inside({report!r})"])
        found = json.loads(Path(report).read_text())
    figures = [
        ("a change among 100,000 rows is shown, p50", part(found["shown"], 0.5), "ms", 10, 3),
        ("  p99", part(found["shown"], 0.99), "ms", 80, 40),
        ("a key press is shown, p50", part(found["keys"], 0.5), "ms", 25, 15),
        ("processor", 100 * found["cpu"], "% of a core", 20, 10),
        ("a graph of 500 tasks is laid out", layout_ms(), "ms", 150, 70),
    ]
    show(
        [
            ("first frame with data", f"{first_ms:.0f} ms", verdict(first_ms, 700, 450, less=True)),
            ("  floor: to import it", f"{floor_ms:.0f} ms", ""),
            *(
                (what, f"{value:.1f} {unit}", verdict(value, must, aim, less=True))
                for what, value, unit, must, aim in figures
            ),
        ]
    )
