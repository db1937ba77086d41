"""Export and import a SQLite store's data for `ffd store copy`.

Each operation opens its own connection. An import is one transaction, so an interrupted import changes nothing.
"""

from collections.abc import AsyncIterator
from pathlib import Path

import aiosqlite

from ffd.plugins.ports import Lease, Page
from ffd.plugins.store import event_log
from ffd.plugins.store.copying import LIVE, TABLES
from ffd.plugins.store.sqlite import schema


async def pages(database: str) -> AsyncIterator[Page]:
    """Export all data from one consistent snapshot of the database, for copying to another store.

    Each yielded `Page` is a batch of rows from one table. The first page is special: it holds the storage format
    version. `database` is a SQLite URI.
    """
    async with aiosqlite.connect(database, uri=True, isolation_level=None) as db:
        await db.execute("BEGIN")
        for (number,) in await db.execute_fetchall("PRAGMA user_version"):
            yield Page("format", [(number,)])
        for table in TABLES.values():
            async with db.execute(table.select()) as cursor:
                while rows := [tuple(row) for row in await cursor.fetchmany(table.page_count)]:
                    if table.name == "workflows":
                        rows = [(*row[:LIVE], bool(row[LIVE]), *row[LIVE + 1 :]) for row in rows]
                    yield Page(table.name, rows)


async def fill(database: Path, given: AsyncIterator[Page], lease: Lease, epoch: int) -> None:
    """Replace all data with another store's exported rows (`given`), and release the leader lease.

    `epoch` is the source store's lease epoch. This store's epoch is raised to at least that value, so that later
    commits never have a lower epoch than the copied ones. Raises Fenced if `lease` is no longer current.
    """
    async with aiosqlite.connect(database, isolation_level=None) as db:
        for pragma in ("synchronous = FULL", "fullfsync = ON"):
            await db.execute(f"PRAGMA {pragma}")
        await db.execute("BEGIN IMMEDIATE")
        for current, _ in await db.execute_fetchall(schema.FENCE):
            if current != lease.epoch:
                raise event_log.fenced(lease.epoch, current)
        for name in TABLES:
            await db.execute(f"DELETE FROM {name}")
        async for page in given:
            if page.table == "format":
                await db.execute(f"PRAGMA user_version = {page.rows[0][0]:d}")
                continue
            columns = TABLES[page.table].columns
            placeholders = ", ".join("?" * len(columns))
            await db.executemany(f"INSERT INTO {page.table}({', '.join(columns)}) VALUES({placeholders})", page.rows)
        await db.execute("UPDATE lease SET epoch = max(epoch, ?), held = 0, locked = 0", (epoch,))
        await db.execute("COMMIT")
