"""Run SQL on a store's database."""

import sqlite3
from contextlib import closing

from ffd.plugins.store.sqlite.store import SqliteStore


async def sql(store, statement):
    if not isinstance(store, SqliteStore):
        return [tuple(row) for row in await store._read(statement)]
    with closing(sqlite3.connect(store._database)) as db, db:
        return db.execute(statement.replace("ffd.", "")).fetchall()
