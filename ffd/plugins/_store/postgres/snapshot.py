"""A read-only view of a Postgres database at one commit, for `ffd fsck`.

A check can take half an hour. A transaction of that length would hold up vacuuming, migrations and the removal of old
partitions, so the rows are first copied to a temporary SQLite file, and checked there.

Even the copy locks its tables against schema changes. After each page of rows, it therefore asks whether another
session is waiting for it. If so, it ends its transaction and starts again later.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import asyncpg

from ffd.errors import FfdError, PluginError, Refusal, Unavailable
from ffd.plugins._store.postgres import history, schema
from ffd.plugins._store.postgres.connections import Connection, ManagedConnection, Server
from ffd.plugins._store.postgres.settings import PostgresSettings
from ffd.plugins._store.sqlite.snapshot import EarlierMark, Snapshot, check_format

COPY_S = 86_400.0
TRIES_COUNT = 30
RETRY_S = 2.0
# Only one page is written to the local disk between two statements. A stopped process loses its locks after this time.
SET_IDLE_TIMEOUT = "SET LOCAL idle_in_transaction_session_timeout = '1min'"
IS_BLOCKING = "SELECT EXISTS(SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid)))"


class Table(NamedTuple):
    """The part of a table that the check reads. The names are the same in both databases."""

    name: str
    key: str
    others: str
    page_count: int = 1_000
    where: str = "true"

    @property
    def columns(self) -> str:
        return f"{self.key}, {self.others}" if self.others else self.key


TABLES = (
    Table("specs", "digest", "row", 10),  # a spec can be several megabytes
    Table("workflows", "id", "project, name, number, live, ended_at_ms, spec, row"),
    Table("tasks", "workflow, task", "row"),
    Table("items", "workflow, task, item", "row"),
    Table("meta", "name", "row", where="name < '~' OR name LIKE '~number/%'"),  # without the other records
    Table("leaving", "workflow", "spec"),
    Table("commits", "number", "epoch, at_ms, entries, payload, digest"),
    Table("story", "number, idx", "workflow, at_ms, count, spec, digest, events", 200),
)
HISTORY_TABLES = (  # a database of format 6 or earlier lacks these
    Table("audit", "id", "user_hash, project1, project2, project3, row"),
    Table("archived", "id", "project, name, number, state, by, accepted_at_ms, ended_at_ms, has_labels, row"),
    Table("workflow_keys", "workflow, key", ""),
    Table("archived_keys", "workflow, key", ""),
    Table("migrations", "step", "reached"),
)
# Dropping a partition would also remove its rows from an earlier snapshot, so the locks are taken first. Waiting for
# them could deadlock with a migration.
LOCK = "LOCK TABLE ffd.format, {tables} IN ACCESS SHARE MODE NOWAIT"


class MustYield(Unavailable):
    """Another session needs a table for itself."""


@asynccontextmanager
async def open_snapshot(state_dir: Path, settings: PostgresSettings) -> AsyncIterator[Snapshot]:
    """Copy the database's latest commit, and open a view of it. No connection stays open."""
    server = Server(settings)
    for _ in range(TRIES_COUNT):
        # SQLite keeps a nameless database in a file that it has already unlinked, so not even a crash leaves it behind.
        copy = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        async with Snapshot(copy, EarlierMark(state_dir / "high-water-postgres"), _translate) as snapshot:
            await snapshot.run(_begin)
            if await _try_copy(server, snapshot):
                yield snapshot
                return
        await asyncio.sleep(RETRY_S)
    raise Unavailable(f"the tables in {server.name} keep being locked or altered", hint="try again later")


async def _try_copy(server: Server, snapshot: Snapshot) -> bool:
    """Copy all rows in one transaction. Return False if it had to give way to another session."""
    link = ManagedConnection(server)
    try:
        async with link.use(COPY_S) as db:
            if not await db.fetchval(schema.TABLES_EXIST):
                check_format(server.name, 0)
            tables = (*TABLES, *HISTORY_TABLES) if await db.fetchval(history.TABLES_EXIST) else TABLES
        async with link.transaction(COPY_S, reads=True) as db:
            await db.execute(SET_IDLE_TIMEOUT)
            try:
                await db.execute(LOCK.format(tables=", ".join(f"ffd.{table.name}" for table in tables)))
            except asyncpg.LockNotAvailableError:
                raise MustYield("a table is locked") from None
            check_format(server.name, await db.fetchval(schema.FORMAT))
            for table in tables:
                await _copy_table(db, table, snapshot)
    except MustYield:
        return False
    finally:
        await link.close()
    return True


async def _copy_table(db: Connection, table: Table, snapshot: Snapshot) -> None:
    columns = table.columns
    create = f"CREATE TABLE {table.name}({columns}, PRIMARY KEY({table.key}))"
    await snapshot.run(lambda copy: copy.execute(create).close())
    insert = f"INSERT INTO {table.name} VALUES({', '.join('?' for _ in columns.split(','))})"
    select = f"SELECT {columns} FROM ffd.{table.name} WHERE {table.where}"
    await db.execute(f"DECLARE all_{table.name} NO SCROLL CURSOR FOR {select}")
    while rows := [tuple(row) for row in await db.fetch(f"FETCH {table.page_count:d} FROM all_{table.name}")]:
        await snapshot.run(lambda copy: copy.executemany(insert, rows).close())
        if await db.fetchval(IS_BLOCKING):
            raise MustYield("another session waits for a table")


def _begin(copy: sqlite3.Connection) -> None:
    copy.execute("PRAGMA journal_mode = OFF")
    copy.execute("BEGIN")


def _translate(error: sqlite3.Error) -> FfdError:
    if isinstance(error, sqlite3.IntegrityError):
        return PluginError(f"the database is damaged: it has a duplicate row ({error})", code="damaged")
    hint = "set TMPDIR to a directory with room for a copy of the database"
    return Refusal(f"cannot keep a temporary copy of the database: {error}", code="storage_full", hint=hint)
