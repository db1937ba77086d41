"""A read-only view of a Postgres database at one commit, for `ffd fsck`.

A check can take half an hour. A transaction of that length would hold up vacuuming, migrations and the removal of old
partitions, so the rows are first copied to a temporary SQLite file, and checked there.
"""

import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from ffd.errors import FfdError, PluginError, Refusal
from ffd.plugins.store.postgres.export import open_copy
from ffd.plugins.store.postgres.settings import PostgresSettings
from ffd.plugins.store.sqlite.snapshot import EarlierMark, Snapshot


@asynccontextmanager
async def open_snapshot(state_dir: Path, settings: PostgresSettings) -> AsyncIterator[Snapshot]:
    """Copy the database's latest commit, and open a view of it. No connection stays open."""
    # The highest commit that a daemon has seen is read first, so that a running daemon cannot put it ahead of the copy.
    mark = EarlierMark(state_dir / "high-water-postgres")
    try:
        copy = await open_copy(settings, None)
    except sqlite3.Error as error:
        raise _translate(error) from error
    async with Snapshot(copy, mark, _translate) as snapshot:
        yield snapshot


def _translate(error: sqlite3.Error) -> FfdError:
    if isinstance(error, sqlite3.IntegrityError):
        row = "a duplicate row" if "UNIQUE" in str(error) else "an invalid row"
        return PluginError(f"the database is damaged: it has {row} ({error})", code="damaged")
    hint = "set TMPDIR to a directory with room for a copy of the database"
    return Refusal(f"cannot keep a temporary copy of the database: {error}", code="storage_full", hint=hint)
