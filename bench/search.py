"""Measure searches by label and period among 300,000 workflows, against 30,000. `search 50000` uses fewer.

The stored workflows are copies of one real workflow's top-level row, and as many exist in the archive's index. They are
stored without search keys, as in storage format 6, so the daemon first migrates them.
"""

import statistics
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import anyio
import msgspec
from msgspec.structs import replace

from bench.daemon import Daemon, document, scratch
from bench.table import show, verdict
from ffd.client.client import Client
from ffd.core.model import Rows, Workflow
from ffd.daemon.queries.archive import Indexed
from ffd.daemon.write_path.records import rows_of
from ffd.plugins.interfaces.search import label_keys
from ffd.plugins.ports import Batch, Lease, ListQuery
from ffd.plugins.store.history.database import is_migrated
from ffd.plugins.store.postgres.settings import PostgresSettings
from ffd.plugins.store.postgres.store import PostgresStore
from ffd.plugins.store.sqlite.store import SqliteStore
from ffd.testing.postgres import new_database, programs

BATCH_COUNT, CALLS_COUNT, SPACING_MS = 5_000, 200, 1_000
SOURCE = document("w", {"t": {"run": "true"}})
NOW_MS = int(time.time() * 1000)
SEARCHES: dict[str, dict[str, Any]] = {
    "one old workflow by label": {"labels": {"run": "17"}},
    "the newest 50 with a common label": {"labels": {"team": "t3"}},
    "a common and a rare label": {"labels": {"team": "t17", "run": "17"}},
    "a period without workflows": {"since_at_ms": NOW_MS + 86_400_000},
    "archive: a label without matches": {"labels": {"run": "none"}, "archived": True},
    "archive: a period without workflows": {"since_at_ms": NOW_MS, "archived": True},
}


async def fill(store: SqliteStore | PostgresStore, count: int) -> None:
    """Add `count` stored and `count` archived copies of workflow 1."""
    lease = await store.hold("bench", "", 3_600_000, 0)
    assert isinstance(lease, Lease)
    (template,) = await store.list_workflows(ListQuery())
    row = msgspec.msgpack.decode((await store.read_heads([1]))[1], type=Workflow)
    for first in range(2, count + 2, BATCH_COUNT):
        rows, listings = Rows(meta={"next_workflow": msgspec.msgpack.encode(2 * count + 2)}), []
        for n in range(first, min(first + BATCH_COUNT, count + 2)):
            at_ms, labels = NOW_MS - (count + 9 - n) * SPACING_MS, {"team": f"t{n % 20}", "run": str(n)}
            times = {"number": n, "accepted_at_ms": at_ms, "ended_at_ms": at_ms + 5}
            rows.workflows[n] = msgspec.msgpack.encode(replace(row, id=n, labels=labels, **times))
            listings.append(replace(template, workflow=n, **times))
            archived = Indexed(replace(listings[-1], workflow=count + n), "none", label_keys=label_keys(labels.items()))
            rows.meta |= rows_of(dict.fromkeys(archived.record_keys(), msgspec.msgpack.encode(archived)))
        await store.commit(Batch(lease.epoch, (await store.head()).number + 1, NOW_MS, (), rows, listings))
    await store.release(lease)
    if isinstance(store, SqliteStore):
        store._writer.db.executescript("DELETE FROM workflow_keys; DELETE FROM migrations")
    else:
        await store._read("TRUNCATE ffd.workflow_keys, ffd.migrations")


async def wait_for_migration(server: Daemon, store: SqliteStore | PostgresStore) -> tuple[str, str]:
    """Submit workflows until the migration has finished. Return its duration and a remark about their latency."""
    started_s, latencies_ms = time.perf_counter(), []
    async with server.client() as client:
        while not latencies_ms or not await is_migrated(store._history, "audit"):
            before_s = time.perf_counter()
            await client.submit(SOURCE)
            latencies_ms.append((time.perf_counter() - before_s) * 1000)
            await anyio.sleep(0.1)
    remark = f"submissions meanwhile: median {statistics.median(latencies_ms):.0f} ms, most {max(latencies_ms):.0f} ms"
    return f"{time.perf_counter() - started_s:.0f} s", remark


@asynccontextmanager
async def daemon_with(count: int, dsn: str) -> AsyncIterator[Client]:
    """Run a daemon with a history of `count` workflows, and yield its client. `dsn` is "" for SQLite."""
    with scratch() as directory:
        state = Path(directory)
        tables = f'[daemon]\nstore = "postgres"\n[postgres]\ndsn = "{dsn}"\n' if dsn else ""
        (state / "ffd.toml").write_text(f"{tables}[archive]\nenabled = true\n")
        server = Daemon(state, "--runtime", "virtual", "--config", str(state / "ffd.toml"))
        try:
            await server.start()
            async with server.client() as client:
                async for _ in client.watch((await client.submit(SOURCE)).handle, token="0.0"):
                    pass
            server.stop()
            async with PostgresStore(PostgresSettings(dsn=dsn), state) if dsn else SqliteStore(state) as store:
                await fill(store, count)
                await server.start()
                title = f"{'Postgres' if dsn else 'SQLite'}: index {count:,} workflows"
                show([(title, *await wait_for_migration(server, store))])
                if isinstance(store, PostgresStore):
                    await store._read("ANALYZE")
            async with server.client() as client:
                yield client
        finally:
            server.stop()


async def compare(count: int, small_dsn: str, large_dsn: str) -> None:
    """Call the two daemons in turns, so that other load on the machine affects both alike."""
    async with daemon_with(count // 10, small_dsn) as small, daemon_with(count, large_dsn) as large:
        rows = []
        for name, filters in SEARCHES.items():
            pairs = [(await list_ms(small, filters), await list_ms(large, filters)) for _ in range(CALLS_COUNT)]
            small_ms, large_ms = map(statistics.median, zip(*pairs, strict=True))
            remark = f"{large_ms / small_ms:.2f} x {small_ms:.1f} ms, {verdict(large_ms / small_ms, 1.5, less=True)}"
            rows.append((f"  {name}", f"{large_ms:.1f} ms", remark))
        show(rows)


async def list_ms(client: Client, filters: dict[str, Any]) -> float:
    started_s = time.perf_counter()
    await client.list(project="default", limit=50, **filters)
    return (time.perf_counter() - started_s) * 1000


def main(count: str = "300000") -> None:
    anyio.run(compare, int(count), "", "")
    if programs():
        anyio.run(compare, int(count), new_database("small"), new_database("large"))
