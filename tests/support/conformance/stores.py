"""Open each kind of store."""

from pathlib import Path

from ffd.plugins.ports import Store
from ffd.plugins.store.postgres.settings import PostgresSettings
from ffd.plugins.store.postgres.store import PostgresStore
from ffd.plugins.store.sqlite.store import SqliteStore
from ffd.testing.conformance.store_setup import Opener
from ffd.testing.postgres import new_database


def sqlite(directory: Path) -> Opener:
    async def open_store() -> Store:
        return await SqliteStore.open(directory)

    return open_store


def postgres(directory: Path) -> Opener:
    dsn = new_database("conformance")

    async def open_store() -> Store:
        return await PostgresStore(PostgresSettings(dsn=dsn), directory).__aenter__()

    return open_store
