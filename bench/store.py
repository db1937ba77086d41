"""Measure commit, recovery and read times of the SQLite store, with plain sqlite3 as the baseline.

Repeated measurements are reported as medians. Only the ratios are comparable between machines.
"""

import asyncio
import sqlite3
import sys
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from statistics import median, quantiles

from bench.table import show, verdict
from ffd.core import events as ev
from ffd.core.model import AttemptId, Listing, Place, Rows
from ffd.plugins.ports import Batch, Lease, ListQuery
from ffd.plugins.store.sqlite.store import SqliteStore
from ffd.plugins.store.sqlite.writer import PRAGMAS

# About the size of an item's row.
ROW = b"\x84\xa5state\xa7running\xa6number\x01\xacsince_at_ms\xcf\x00\x00\x01\x8b\xcf\xe5h\x00" * 2
PLACES = (Place("node-17", (0, 1, 2, 3)),)
HISTORY_COUNT = 1_000_000  # Finished tasks to store before measuring recovery.
SWITCH_INTERVALS_S = (0.005, 0.0005)  # Python's default, and a value suited to a daemon with a writer thread.


class BatchBuilder:
    """A generator of commit batches, with two events and one row for each updated item."""

    def __init__(self, lease: Lease, workflows: int) -> None:
        self.lease, self.workflows, self.number, self._counter = lease, workflows, 0, 0

    def next(self, rows: Rows, events: list[ev.AnyEvent], listings: list[Listing] | None = None) -> Batch:
        self.number += 1
        return Batch(self.lease.epoch, self.number, 1_700_000_000_000 + self.number, events, rows, listings or [])

    def accept(self, workflows: range, live: bool, items: int) -> Batch:
        """Build one batch that creates the given workflows with all their tasks and items."""
        rows, listings = Rows(), []
        events: list[ev.AnyEvent] = []
        for workflow in workflows:
            name, state = f"name-{workflow % 50}", "running" if live else "succeeded"
            events.append(ev.WorkflowAccepted(workflow, name, workflow, "default", "d", {}, 500, "me", "", {}))
            rows.workflows[workflow] = ROW * 2
            ended_at_ms = 0 if live else workflow
            listings.append(Listing(workflow, "default", name, workflow, state, "me", live, workflow, ended_at_ms))
            rows.tasks[workflow, "train"] = ROW
            events += self._launch_items(rows, workflow, range(items))
        return self.next(rows, events, listings)

    def progress(self, items: int) -> Batch:
        rows = Rows()
        events: list[ev.AnyEvent] = []
        per_workflow = max(1, items // self.workflows)
        for _ in range(items // per_workflow):
            self._counter += 1
            first = self._counter // self.workflows * per_workflow % 10_000
            events += self._launch_items(rows, 1 + self._counter % self.workflows, range(first, first + per_workflow))
        return self.next(rows, events)

    @staticmethod
    def _launch_items(rows: Rows, workflow: int, items: range) -> list[ev.AnyEvent]:
        events: list[ev.AnyEvent] = []
        for item in items:
            attempt = AttemptId(workflow, "train", item, 1)
            events += (ev.ItemAdmitted(attempt, PLACES), ev.AttemptLaunching(attempt))
            rows.items[workflow, "train", item] = ROW
        return events


@contextmanager
def busy_interpreter() -> Iterator[None]:
    """Run a CPU-bound thread that competes for the GIL, like the event loop of a busy daemon."""
    stop = threading.Event()

    def burn() -> None:
        while not stop.is_set():
            sum(range(300))

    thread = threading.Thread(target=burn)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def baseline_ms(directory: Path, rows: int, rounds: int) -> list[float]:
    """Upsert rows with plain sqlite3 and return the duration of each commit in milliseconds."""
    took = []
    with closing(sqlite3.connect(directory / "baseline.db", isolation_level=None)) as db:
        db.execute("PRAGMA journal_mode = WAL")
        for pragma in PRAGMAS:
            db.execute(f"PRAGMA {pragma}")
        db.execute(
            "CREATE TABLE IF NOT EXISTS t(a INTEGER, b TEXT, c INTEGER, row BLOB, PRIMARY KEY(a, b, c)) WITHOUT ROWID"
        )
        for repetition in range(rounds):
            data = [(repetition % 10, "train", item, ROW) for item in range(rows)]
            start = time.perf_counter()
            db.execute("BEGIN IMMEDIATE")
            db.executemany("REPLACE INTO t VALUES(?, ?, ?, ?)", data)
            db.execute("COMMIT")
            took.append((time.perf_counter() - start) * 1000)
    return took


async def commits_ms(store: SqliteStore, make_batch: Callable[[], Batch], rounds: int) -> list[float]:
    took = []
    for _ in range(rounds):
        batch = make_batch()
        start = time.perf_counter()
        await store.commit(batch)
        took.append((time.perf_counter() - start) * 1000)
    return took


def format_timings(took: list[float], items: int, baseline: float | None = None) -> tuple[str, str]:
    """Format commit times as the value and remark cells of a result row."""
    median_ms = median(took)
    remark = f"p99 {quantiles(took, n=100)[98]:.2f} ms, {items / median_ms * 1000:,.0f} items/s"
    return f"{median_ms:.2f} ms", f"{remark}, {median_ms / baseline:.1f}x baseline" if baseline else remark


async def commit_table(directory: Path) -> None:
    rows = []
    for items, rounds in ((1, 2_000), (100, 300), (1_000, 100)):
        baseline = baseline_ms(directory, items, rounds)
        rows.append((f"baseline: plain sqlite3, {items} rows", *format_timings(baseline, items)))
        for workflows in sorted({1, min(10, items), items}):
            async with await SqliteStore.open(directory / f"commit-{items}-{workflows}") as store:
                builder = await acquire_lease(store, workflows)
                took = await commits_ms(store, partial(builder.progress, items), rounds)
            label = f"commit of {items} items in {workflows} workflows, {2 * items} events"
            rows.append((label, *format_timings(took, items, median(baseline))))
    for interval_s in SWITCH_INTERVALS_S:
        sys.setswitchinterval(interval_s)
        for items in (1, 1_000):
            async with await SqliteStore.open(directory / f"busy-{items}-{interval_s}") as store:
                builder = await acquire_lease(store, min(10, items))
                with busy_interpreter():
                    took = await commits_ms(store, partial(builder.progress, items), 60)
            rows.append(
                (
                    f"commit of {items} items with a busy thread, switch interval {interval_s * 1000:g} ms",
                    *format_timings(took, items),
                )
            )
    sys.setswitchinterval(SWITCH_INTERVALS_S[0])
    show(rows)


async def acquire_lease(store: SqliteStore, workflows: int) -> BatchBuilder:
    lease = await store.hold("bench", "", 60_000, 0)
    assert isinstance(lease, Lease)
    return BatchBuilder(lease, workflows)


async def concurrent_table(directory: Path) -> None:
    """Measure throughput when the next batch is built while the previous commit is in flight."""
    async with await SqliteStore.open(directory / "concurrent") as store:
        builder = await acquire_lease(store, 10)
        start, rounds, items = time.perf_counter(), 300, 100
        in_flight: asyncio.Task[object] | None = None
        for _ in range(rounds):
            next_commit = asyncio.create_task(store.commit(builder.progress(items)))
            if in_flight:
                await in_flight
            in_flight = next_commit
        assert in_flight is not None
        await in_flight
        took = time.perf_counter() - start
    show([(f"two commits of {items} items in flight", f"{rounds * items / took:,.0f} items/s", "")])


async def recovery_table(directory: Path, history: int) -> None:
    """Measure the time to load 100 live workflows of 100 items each, with and without finished workflows."""
    paths = {finished: directory / f"recovery-{finished}" for finished in (0, history)}
    for finished, path in paths.items():
        async with await SqliteStore.open(path) as store:
            builder = await acquire_lease(store, 1)
            last = finished // 100
            for first in range(1, last + 1, 50):
                await store.commit(builder.accept(range(first, min(first + 50, last + 1)), live=False, items=100))
            await store.commit(builder.accept(range(last + 1, last + 101), live=True, items=100))
    took: dict[int, list[float]] = {0: [], history: []}
    for _ in range(25):
        for finished, path in paths.items():  # Alternate, so that background load affects both databases equally.
            start = time.perf_counter()
            async with await SqliteStore.open(path) as store:
                loaded = await store.load((await acquire_lease(store, 1)).lease)
                took[finished].append((time.perf_counter() - start) * 1000)
            assert len(loaded.rows.items) == 10_000
    ratio = median(took[history]) / median(took[0])
    show(
        [
            ("recovery of 10,000 live items", f"{median(took[0]):.2f} ms", "open, take the lease, load"),
            (f"recovery with {history:,} finished tasks", f"{median(took[history]):.2f} ms", ""),
            ("ratio", f"{ratio:.2f}", verdict(ratio, 1.2, 1.05, less=True)),
        ]
    )
    await reads(paths[history], history // 100)


async def reads(path: Path, finished: int) -> None:
    size_bytes = (path / "ffd.db").stat().st_size
    rows = [("database size including history", f"{size_bytes / 2**20:,.0f} MiB", "")]
    async with await SqliteStore.open(path) as store:
        queries: dict[str, Callable[[], Awaitable[object]]] = {
            "newest 100 workflows": lambda: store.list_workflows(ListQuery()),
            "100 workflows filtered by name": lambda: store.list_workflows(ListQuery(name="name-7")),
            "one workflow by handle": lambda: store.list_workflows(ListQuery(name="name-7", number=57)),
            "state filter with no matches": lambda: store.list_workflows(ListQuery(states=("suspended",))),
            "one finished workflow of 100 items": lambda: store.read_workflow(finished // 2),
            "event log of one workflow": lambda: store.read_story((0, 0), workflow=finished // 2),
            "100 entries in the middle of the event log": lambda: store.read_story((50, 0), limit=100),
        }
        for name, query in queries.items():
            took = []
            for _ in range(20):
                start = time.perf_counter()
                await query()
                took.append((time.perf_counter() - start) * 1000)
            rows.append((name, f"{median(took):.2f} ms", ""))
        jobs: dict[str, Callable[[], Awaitable[object]]] = {
            "verify": store.verify,
            "sweep of 100 workflows (100 items each)": lambda: store.sweep(10**9, 1, 1, 100),
        }
        for name, job in jobs.items():
            start = time.perf_counter()
            await job()
            rows.append((name, f"{time.perf_counter() - start:.1f} s", ""))
    show(rows)


async def measure() -> None:
    with tempfile.TemporaryDirectory(prefix="ffd-bench-") as directory:
        await commit_table(Path(directory))
        await concurrent_table(Path(directory))
        await recovery_table(Path(directory), HISTORY_COUNT)


def main() -> None:
    asyncio.run(measure())
