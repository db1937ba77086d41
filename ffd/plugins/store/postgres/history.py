"""The Postgres side of `store.history`: the table definitions, and connections as that package uses them."""

import logging
import re
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache
from itertools import count
from typing import Any

from ffd.core.model import Listing
from ffd.errors import Refusal
from ffd.plugins.store.history.database import Row
from ffd.plugins.store.history.migration import FINISHED_ROWS
from ffd.plugins.store.postgres import schema
from ffd.plugins.store.postgres.connections import Connection

TABLES = """
CREATE TABLE ffd.migrations(step text COLLATE "C" PRIMARY KEY, reached text NOT NULL);
CREATE TABLE ffd.audit(
    id text COLLATE "C" PRIMARY KEY, user_hash text COLLATE "C" NOT NULL, project1 text COLLATE "C",
    project2 text COLLATE "C", project3 text COLLATE "C", row bytea NOT NULL);
CREATE INDEX audit_user ON ffd.audit(user_hash, id);
CREATE INDEX audit_project1 ON ffd.audit(project1, id) WHERE project1 IS NOT NULL;
CREATE INDEX audit_project2 ON ffd.audit(project2, id) WHERE project2 IS NOT NULL;
CREATE INDEX audit_project3 ON ffd.audit(project3, id) WHERE project3 IS NOT NULL;
CREATE TABLE ffd.archived(
    id bigint PRIMARY KEY, project text COLLATE "C" NOT NULL, name text COLLATE "C" NOT NULL, number bigint NOT NULL,
    state text COLLATE "C" NOT NULL, by text COLLATE "C" NOT NULL, accepted_at_ms bigint NOT NULL,
    ended_at_ms bigint NOT NULL, has_labels smallint NOT NULL, row bytea NOT NULL);
CREATE INDEX archived_project ON ffd.archived(project, id);
CREATE INDEX archived_name ON ffd.archived(name, id);
CREATE INDEX archived_handle ON ffd.archived(number, name, id);
CREATE INDEX archived_without_labels ON ffd.archived(id) WHERE has_labels = 0;
CREATE TABLE ffd.workflow_keys(key bytea, workflow bigint, PRIMARY KEY(key, workflow));
CREATE TABLE ffd.archived_keys(key bytea, workflow bigint, PRIMARY KEY(key, workflow));
-- With a B-tree on `workflow`, the planner would scan it in ID order for a label that it expects to be common.
CREATE INDEX workflow_keys_workflow ON ffd.workflow_keys USING hash(workflow);
CREATE INDEX archived_keys_workflow ON ffd.archived_keys USING hash(workflow);
"""
TABLES_EXIST = "SELECT to_regclass('ffd.migrations') IS NOT NULL"
SKIP_MIGRATION = f"INSERT INTO ffd.migrations VALUES {FINISHED_ROWS}"
RAISE_FORMAT = "UPDATE ffd.format SET number = $1 WHERE number < $1"
OWNS_LEASE = "SELECT pg_has_role(relowner, 'USAGE') FROM pg_class WHERE oid = 'ffd.lease'::regclass"
# The column `owner` describes the lease's holder as JSON, which since storage format 7 includes the holder's format.
EXCLUDE_OLDER_DAEMONS = """ALTER TABLE ffd.lease DROP CONSTRAINT IF EXISTS needs_a_newer_ffd,
    ADD CONSTRAINT needs_a_newer_ffd CHECK (NOT held OR owner LIKE '%"format":%')"""

_log = logging.getLogger(__name__)


class Reader:
    """The implementation of `database.Reader`. `read` runs a statement with its parameters."""

    is_live = "live"
    in_list = "= ANY(?::bigint[])"

    def __init__(self, read: Callable[..., Awaitable[list[Any]]]) -> None:
        self._read = read

    async def fetch(self, sql: str, *parameters: Any) -> list[Any]:
        return await self._read(_numbered(sql), *parameters)


class Writer(Reader):
    """The implementation of `database.Writer`."""

    def __init__(self, db: Connection) -> None:
        super().__init__(db.fetch)
        self._db = db

    async def insert(self, table: str, rows: Sequence[Row]) -> None:
        if rows:
            arrays = ", ".join(f"?::{kind}[]" for kind in schema.HISTORY_TYPES[table])
            sql = f"INSERT INTO ffd.{table} SELECT * FROM unnest({arrays}) ON CONFLICT DO NOTHING"
            await self.fetch(sql, *zip(*rows, strict=True))

    async def remove_meta(self, names: Sequence[str]) -> None:
        await self._db.execute("DELETE FROM ffd.meta WHERE name = ANY($1::text[])", names)

    async def exclude_older_daemons(self) -> None:
        if await self._db.fetchval(OWNS_LEASE):
            await self._db.execute(schema.SHORT_LOCK_TIMEOUT)
            await self._db.execute(EXCLUDE_OLDER_DAEMONS)
        else:
            _log.warning("the daemon's role does not own ffd.lease, so it cannot lock out older standbys; stop them")


async def unless_unstorable[T](search: Awaitable[T]) -> T | list[Listing]:
    """Return a search's result, or no match if a filter has a value that the database cannot store, such as a NUL."""
    try:
        return await search
    except Refusal as error:
        if error.code != "invalid":
            raise
        return []


@lru_cache(maxsize=256)
def _numbered(sql: str) -> str:
    numbers = count(1)
    return re.sub(r"\?", lambda _: f"${next(numbers)}", sql)
