"""The SQLite side of `store.history`: the table definitions, and connections as that package uses them."""

import json
import sqlite3
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any

from ffd.plugins.store.copying import TABLES as COLUMNS
from ffd.plugins.store.history.database import Row
from ffd.plugins.store.history.migration import FINISHED_ROWS
from ffd.plugins.store.sqlite import schema

# SQLite appends the primary key to every index, so each of them returns pages in ID order.
TABLES = (
    """CREATE TABLE audit(
        id TEXT PRIMARY KEY, user_hash TEXT NOT NULL, project1 TEXT, project2 TEXT, project3 TEXT, row BLOB NOT NULL
        ) WITHOUT ROWID""",
    "CREATE INDEX audit_user ON audit(user_hash)",
    *(f"CREATE INDEX audit_project{n} ON audit(project{n}) WHERE project{n} IS NOT NULL" for n in (1, 2, 3)),
    """CREATE TABLE archived(
        id INTEGER PRIMARY KEY, project TEXT NOT NULL, name TEXT NOT NULL, number INTEGER NOT NULL, state TEXT NOT NULL,
        by TEXT NOT NULL, accepted_at_ms INTEGER NOT NULL, ended_at_ms INTEGER NOT NULL, has_labels INTEGER NOT NULL,
        row BLOB NOT NULL)""",
    "CREATE INDEX archived_project ON archived(project)",
    "CREATE INDEX archived_name ON archived(name)",
    "CREATE INDEX archived_handle ON archived(number, name)",
    "CREATE INDEX archived_without_labels ON archived(id) WHERE has_labels = 0",
    "CREATE TABLE workflow_keys(key BLOB, workflow INTEGER, PRIMARY KEY(key, workflow)) WITHOUT ROWID",
    "CREATE INDEX workflow_keys_workflow ON workflow_keys(workflow)",
    "CREATE TABLE archived_keys(key BLOB, workflow INTEGER, PRIMARY KEY(key, workflow)) WITHOUT ROWID",
    "CREATE INDEX archived_keys_workflow ON archived_keys(workflow)",
    "CREATE TABLE migrations(step TEXT PRIMARY KEY, reached TEXT NOT NULL) WITHOUT ROWID",
)
TABLES_EXIST = "SELECT count(*) FROM sqlite_master WHERE name = 'migrations'"
SKIP_MIGRATION = f"INSERT INTO migrations VALUES {FINISHED_ROWS}"
# The column `owner` describes the lease's holder as JSON, which since storage format 7 includes the holder's format.
EXCLUDE_OLDER_DAEMONS = """CREATE TRIGGER IF NOT EXISTS needs_a_newer_ffd BEFORE UPDATE ON lease
    WHEN new.held AND new.owner NOT LIKE '%"format":%'
    BEGIN SELECT RAISE(ABORT, 'this database needs a newer ffd'); END"""

PUTS = {
    name: schema.Put(f"REPLACE INTO {name}", len(COLUMNS[name].columns))
    for name in ("audit", "archived", "workflow_keys", "archived_keys")
}
REMOVALS = {
    "audit": ("DELETE FROM audit WHERE id IN (SELECT value FROM json_each(?1))",),
    "archived": (
        "DELETE FROM archived WHERE id IN (SELECT value FROM json_each(?1))",
        "DELETE FROM archived_keys WHERE workflow IN (SELECT value FROM json_each(?1))",
    ),
}


class Reader:
    """The implementation of `database.Reader`. `read` runs a statement with its parameters."""

    is_live = "live = 1"
    in_list = "IN (SELECT value FROM json_each(?))"

    def __init__(self, read: Callable[[str, list[Any]], Awaitable[list[Any]]]) -> None:
        self._read = read

    async def fetch(self, sql: str, *parameters: Any) -> list[Any]:
        values = [json.dumps(value) if isinstance(value, list) else value for value in parameters]
        return await self._read(sql.replace("ffd.", ""), values)


class BlockingReader(Reader):
    """A reader on a connection of the current thread. Its coroutines never suspend, so `run_blocking` can run them."""

    def __init__(self, db: sqlite3.Connection) -> None:
        super().__init__(self._execute)
        self._db = db

    async def _execute(self, sql: str, parameters: list[Any]) -> list[Any]:
        return self._db.execute(sql, parameters).fetchall()


class BlockingWriter(BlockingReader):
    """The implementation of `database.Writer`. `put` inserts rows with few statements."""

    def __init__(self, db: sqlite3.Connection, put: Callable[[schema.Put, list[Row]], None]) -> None:
        super().__init__(db)
        self._put = put

    async def insert(self, table: str, rows: Sequence[Row]) -> None:
        self._put(schema.Put(f"INSERT OR IGNORE INTO {table}", PUTS[table].width), list(rows))

    async def remove_meta(self, names: Sequence[str]) -> None:
        await self.fetch(schema.REMOVE_META, list(names))

    async def exclude_older_daemons(self) -> None:
        self._db.execute(EXCLUDE_OLDER_DAEMONS)


def run_blocking[T](work: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that never suspends."""
    try:
        work.send(None)
    except StopIteration as finished:
        result: T = finished.value
        return result
    raise AssertionError("a blocking coroutine was suspended")
