"""Measure recovery time after `kill -9` with 100,000 live tasks, with and without 1,000,000 finished tasks."""

import tempfile
import time
from pathlib import Path

import anyio
import msgspec

from bench.big import COUNT, WIDTH, layered
from bench.daemon import Daemon
from bench.table import show, verdict
from ffd.core.model import Item, Listing, Rows, Task, Workflow
from ffd.plugins.ports import Batch, Lease
from ffd.plugins.store.sqlite.store import SqliteStore

ARGS = ("--runtime", "virtual", "--pretend", "1x1:H100")
HISTORY_WORKFLOWS, HISTORY_ITEMS = 1000, 1000


async def live_tasks(state: Path) -> Daemon:
    """Start a daemon and submit 100,000 long-running tasks, most of which stay waiting."""
    server = Daemon(state, *ARGS)
    await server.start()
    async with server.client() as client:
        await client.submit(
            layered(COUNT, WIDTH).replace(
                b'"command": ["true"]', b'"command": ["true"], "env": {"VIRTUAL_DURATION": "1h"}'
            )
        )
    return server


async def restart_s(server: Daemon) -> float:
    """Kill and restart the daemon, and return the seconds until its first new commit."""
    async with server.client() as client:
        before = (await client.status()).commit_number
    server.kill()
    start = time.perf_counter()
    server.spawn()
    await server.ready()
    while True:
        async with server.client() as client:
            if (await client.status()).commit_number > before:
                return time.perf_counter() - start
        await anyio.sleep(0.005)


async def add_history(state: Path) -> None:
    """Write 1,000 finished workflows of 1,000 items each directly to the store."""
    store = await SqliteStore.open(state)
    lease = await store.hold("bench", "", 10_000, 0)
    assert isinstance(lease, Lease)
    head = await store.head()
    item = msgspec.msgpack.encode(Item(state="succeeded", number=1))
    task = msgspec.msgpack.encode(Task(state="succeeded", item_count=HISTORY_ITEMS))
    for k in range(HISTORY_WORKFLOWS):
        workflow = 1_000_000 + k
        row = Workflow(workflow, "old", k + 1, "default", "none", {}, state="succeeded", ended_at_ms=1)
        rows = Rows(
            {workflow: msgspec.msgpack.encode(row)},
            {(workflow, "work"): task},
            {(workflow, "work", number): item for number in range(HISTORY_ITEMS)},
        )
        listing = Listing(workflow, "default", "old", k + 1, "succeeded", "bench", False, 1, 1)
        head = await store.commit(Batch(lease.epoch, head.number + 1, 1, [], rows, [listing]))
    await store.release(lease)
    await store.close()


async def measure(state: Path) -> tuple[float, float]:
    server = await live_tasks(state)
    without_history = min([await restart_s(server) for _ in range(3)])
    server.stop()
    await add_history(state)
    await server.start()
    with_history = min([await restart_s(server) for _ in range(3)])
    server.stop()
    return without_history, with_history


async def empty_s(state: Path) -> float:
    """Measure the restart time of a daemon with no workflows, as the baseline."""
    server = Daemon(state, *ARGS)
    await server.start()
    server.kill()
    start = time.perf_counter()
    await server.start()
    elapsed = time.perf_counter() - start
    server.stop()
    return elapsed


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="ffd-bench-") as directory:
        baseline = anyio.run(empty_s, Path(directory))
    with tempfile.TemporaryDirectory(prefix="ffd-bench-") as directory:
        without_history, with_history = anyio.run(measure, Path(directory))
    ratio = with_history / without_history
    show(
        [
            ("baseline: kill -9 and start of an empty daemon", f"{baseline:.2f} s", ""),
            (
                "kill -9 with 100,000 live tasks -> first new commit",
                f"{without_history:.2f} s",
                verdict(without_history, 3, 1, less=True),
            ),
            ("recovery with 1,000,000 finished tasks in history", f"{with_history:.2f} s", ""),
            ("ratio", f"{ratio:.2f}", verdict(ratio, 1.2, 1.0, less=True)),
        ]
    )
