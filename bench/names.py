"""Measure how long the daemon takes to select a run among 100,000, against its handle. `names 10000` uses fewer.

The wanted run is the oldest. All later runs have its name, belong to a colleague and have failed, so a scan would read
them all. The cases take turns, and each time includes the daemon's queries but no API call.
"""

import statistics
import time
from pathlib import Path
from typing import Any

import anyio
import msgspec
from msgspec.structs import replace

from bench.daemon import document, scratch
from bench.history import running, until_ended
from bench.table import show, verdict
from ffd.client.client import Client
from ffd.core.model import Rows, Workflow
from ffd.daemon.queries.archive import Indexed
from ffd.daemon.write_path.records import rows_of
from ffd.plugins.ports import Batch, Lease, ListQuery
from ffd.plugins.store.postgres.settings import PostgresSettings
from ffd.plugins.store.postgres.store import PostgresStore
from ffd.plugins.store.sqlite.store import SqliteStore
from ffd.testing.postgres import new_database, programs

BATCH_COUNT = 5_000
CALLS_COUNT = 200
TARGETS = {"lm@prod": 1.0, "lm": 2.0, "@latest": 2.0, "lm@succeeded": 2.0}  # relative to the handle


async def add_colleagues_runs(store: SqliteStore | PostgresStore, count: int, is_archived: bool) -> None:
    """Add `count` failed copies of the only workflow, which belong to another user."""
    lease = await store.hold("bench", "", 3_600_000, 0)
    assert isinstance(lease, Lease)
    (template,) = await store.list_workflows(ListQuery())
    row = msgspec.msgpack.decode((await store.read_heads([1]))[1], type=Workflow)
    for first in range(2, count + 2, BATCH_COUNT):
        rows = Rows(meta={"next_workflow": msgspec.msgpack.encode(count + 2)})
        listings = []
        for number in range(first, min(first + BATCH_COUNT, count + 2)):
            changes: dict[str, Any] = {"number": number, "by": "colleague", "state": "failed"}
            listing = replace(template, workflow=number, keep_ms=0, **changes)
            if is_archived:
                indexed = Indexed(listing, "none", label_keys=())
                rows.meta |= rows_of(dict.fromkeys(indexed.record_keys(), msgspec.msgpack.encode(indexed)))
            else:
                rows.workflows[number] = msgspec.msgpack.encode(replace(row, id=number, tags=(), **changes))
                listings.append(listing)
        await store.commit(Batch(lease.epoch, (await store.head()).number + 1, row.ended_at_ms, (), rows, listings))
    await store.release(lease)
    if isinstance(store, PostgresStore):
        await store._read("ANALYZE")


async def measure(count: int, dsn: str, is_archived: bool) -> None:
    tables: dict[str, Any] = {"daemon": {"runtime": "virtual"}, "archive": {"enabled": is_archived}}
    if dsn:
        tables |= {"daemon": {"runtime": "virtual", "store": "postgres"}, "postgres": {"dsn": dsn}}
    times_ms: dict[str, list[float]] = {ref: [] for ref in ("lm.1", *TARGETS)}
    with scratch() as directory:
        state = Path(directory)
        async with running(state, **tables) as daemon, await Client.connect(daemon.address) as client:
            await until_ended(client, (await client.submit(document("lm", {"t": {"run": "true"}}))).handle)
            await client.set_tag("lm.1", "prod")
            user = (await client.whoami()).name
        async with PostgresStore(PostgresSettings(dsn=dsn), state) if dsn else SqliteStore(state) as store:
            await add_colleagues_runs(store, count, is_archived)
        async with running(state, **tables) as daemon:
            for _ in range(CALLS_COUNT):
                for ref, times in times_ms.items():
                    began_s = time.perf_counter()
                    assert await daemon.engine.resolve(ref, "default/", user=user) == 1
                    times.append((time.perf_counter() - began_s) * 1000)
    medians_ms = {ref: statistics.median(times) for ref, times in times_ms.items()}
    title = f"{'Postgres' if dsn else 'SQLite'}, {count:,} {'archived' if is_archived else 'stored'} runs: lm.1"
    rows = [(title, f"{medians_ms['lm.1']:.2f} ms", "")]
    for ref, target in TARGETS.items():
        ratio = medians_ms[ref] / medians_ms["lm.1"]
        rows.append((f"  {ref}", f"{medians_ms[ref]:.2f} ms", f"{ratio:.2f} x, {verdict(ratio, target, less=True)}"))
    show(rows)


def main(count: str = "100000") -> None:
    for is_archived in (False, True):
        anyio.run(measure, int(count), "", is_archived)
        if programs():
            anyio.run(measure, int(count), new_database("archived" if is_archived else "stored"), is_archived)
