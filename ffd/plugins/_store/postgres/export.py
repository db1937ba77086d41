"""Copy one snapshot of a Postgres store into a SQLite database of the same storage format, for `ffd backup create`.

Like the copy of `snapshot`, it takes no lease, and gives way to a session that needs one of its tables.
"""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import asyncpg

from ffd.errors import Unavailable
from ffd.plugins._store.copying import TABLES
from ffd.plugins._store.postgres import history, schema, snapshot
from ffd.plugins._store.postgres.connections import Connection, ManagedConnection, Server
from ffd.plugins._store.postgres.settings import PostgresSettings
from ffd.plugins._store.sqlite import history as sqlite_history
from ffd.plugins._store.sqlite import schema as sqlite_schema
from ffd.plugins._store.sqlite.snapshot import check_format

PAGES_COUNT = 4  # pages of `copying.TABLES` that are fetched at once
MIGRATED = "SELECT 1 FROM pg_constraint WHERE conname = 'needs_a_newer_ffd' AND conrelid = 'ffd.lease'::regclass"


async def export(settings: PostgresSettings, path: Path) -> None:
    """Write the database to a new file. Raise Refusal (not_found) if ffd has never used it, or sqlite3.Error."""
    server = Server(settings)
    for _ in range(snapshot.TRIES_COUNT):
        path.unlink(missing_ok=True)
        link = ManagedConnection(server)
        try:
            with closing(sqlite3.connect(path, isolation_level=None)) as copy:
                await _copy(server, link, copy)
            return
        except snapshot.MustYield:
            pass
        finally:
            await link.close()
        await asyncio.sleep(snapshot.RETRY_S)
    raise Unavailable(f"the tables in {server.name} keep being locked or altered", hint="try again later")


async def _copy(server: Server, link: ManagedConnection, copy: sqlite3.Connection) -> None:
    async with link.use(snapshot.COPY_S) as db:
        if not await db.fetchval(schema.TABLES_EXIST):
            check_format(server.name, 0)
        has_history = await db.fetchval(history.TABLES_EXIST)
    statements = (*sqlite_schema.TABLES, *(sqlite_history.TABLES if has_history else ()))
    indexes = [statement for statement in statements if statement.startswith("CREATE INDEX")]
    copy.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -65536; BEGIN")
    for statement in statements:
        if statement not in indexes:
            copy.execute(statement)
    names = [name for (name,) in copy.execute("SELECT name FROM sqlite_master") if name in TABLES]
    async with link.transaction(snapshot.COPY_S, reads=True) as db:
        await db.execute(snapshot.SET_IDLE_TIMEOUT)
        try:
            await db.execute(snapshot.LOCK.format(tables=", ".join(f"ffd.{name}" for name in names)))
        except asyncpg.LockNotAvailableError:
            raise snapshot.MustYield("a table is locked") from None
        check_format(server.name, version := await db.fetchval(schema.FORMAT))
        if has_history != await db.fetchval(history.TABLES_EXIST):
            raise snapshot.MustYield("a daemon has just added tables")
        copy.execute(f"PRAGMA user_version = {version:d}")
        copy.execute("UPDATE lease SET epoch = ?", (await db.fetchval(schema.EPOCH),))
        if await db.fetchval(MIGRATED):
            indexes.append(sqlite_history.EXCLUDE_OLDER_DAEMONS)
        for name in names:
            await _copy_table(db, name, copy)
    for statement in (*indexes, "COMMIT"):
        copy.execute(statement)


async def _copy_table(db: Connection, name: str, copy: sqlite3.Connection) -> None:
    table = TABLES[name]
    insert = f"INSERT INTO {name}({', '.join(table.columns)}) VALUES({', '.join('?' * len(table.columns))})"
    await db.execute(f"DECLARE all_{name} NO SCROLL CURSOR FOR {table.select('ffd.')}")
    while rows := await db.fetch(f"FETCH {table.page_count * PAGES_COUNT:d} FROM all_{name}"):
        copy.executemany(insert, map(tuple, rows))
        if await db.fetchval(snapshot.IS_BLOCKING):
            raise snapshot.MustYield("another session waits for a table")
