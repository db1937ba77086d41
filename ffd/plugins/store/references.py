"""Read the rows that refer to the blob store and the cold store, at one commit and without a lease."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

SCHEDULES = "schedule/"
RECORDS = (
    "logs/database",
    "logs/workflow/",
    "logs/size/",
    "archive/id/",
    "retention/policy",
    SCHEDULES,
)  # key prefixes
ALL = 2**62
READ_S = 3_600.0


class References(NamedTuple):
    """Encoded rows. `items` has only those that mention a stored artifact, each with its workflow's ID."""

    workflows: dict[int, bytes]
    items: list[tuple[int, bytes]]
    archived: list[bytes]
    records: dict[str, bytes]


class _Database(NamedTuple):
    fetch: Callable[[str], Awaitable[Sequence[Any]]]
    schema: str
    has_uri: str
    has_history: bool


async def read_references(store: str, state_dir: Path, settings: Any, limit: int = ALL) -> References | None:
    """Read the last `limit` rows of each kind from the named store. Return None for a store plugin other than ours."""
    if store not in OPENERS:
        return None
    async with OPENERS[store](state_dir, settings) as (fetch, schema, has_uri, has_history):
        last = f"DESC LIMIT {limit:d}"
        workflows = dict(map(tuple, await fetch(f"SELECT id, row FROM {schema}workflows ORDER BY id {last}")))
        where = f"workflow >= {min(workflows, default=ALL):d} AND {has_uri}"
        items = await fetch(f"SELECT workflow, row FROM {schema}items WHERE {where} ORDER BY workflow {last}")
        archived = await fetch(f"SELECT row FROM {schema}archived ORDER BY id {last}") if has_history else ()
        records = {}
        for prefix in RECORDS:
            where = f"name >= '~{prefix}' AND name < '~{prefix}~'"
            for name, row in await fetch(f"SELECT name, row FROM {schema}meta WHERE {where} ORDER BY name {last}"):
                records[name.removeprefix("~")] = row
    unmigrated = [row for key, row in records.items() if key.startswith("archive/id/")]
    return References(
        workflows, [(each, row) for each, row in items], [row for (row,) in archived] + unmigrated, records
    )


@asynccontextmanager
async def _sqlite(state_dir: Path, settings: None) -> AsyncIterator[_Database]:
    from ffd.plugins.store.sqlite import history
    from ffd.plugins.store.sqlite.snapshot import open_snapshot

    async with open_snapshot(state_dir, settings) as snapshot:

        async def fetch(sql: str) -> Sequence[Any]:
            return await snapshot.run(lambda db: db.execute(sql).fetchall())

        ((has_history,),) = await fetch(history.TABLES_EXIST)
        yield _Database(fetch, "", "instr(row, CAST('ffd://' AS BLOB)) > 0", has_history)


@asynccontextmanager
async def _postgres(state_dir: Path, settings: Any) -> AsyncIterator[_Database]:
    from ffd.plugins.store.postgres import history, schema
    from ffd.plugins.store.postgres.connections import ManagedConnection, Server
    from ffd.plugins.store.sqlite.snapshot import check_format

    server = Server(settings)
    link = ManagedConnection(server)
    try:
        async with link.transaction(READ_S, reads=True) as db:
            check_format(server.name, await db.fetchval(schema.TABLES_EXIST) and await db.fetchval(schema.FORMAT))
            has_history = await db.fetchval(history.TABLES_EXIST)
            yield _Database(db.fetch, "ffd.", "position('ffd://'::bytea IN row) > 0", has_history)
    finally:
        await link.close()


OPENERS: dict[str, Callable[[Path, Any], Any]] = {"sqlite": _sqlite, "postgres": _postgres}
