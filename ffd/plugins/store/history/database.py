"""The interface through which this package runs SQL on either database."""

from collections.abc import Sequence
from typing import Any, Protocol

Row = tuple[Any, ...]
MAX_ID = 2**63 - 1
DONE = "done"  # the position of a finished migration step


class Reader(Protocol):
    """A connection. Statements name their tables `ffd.NAME`, and have `?` placeholders.

    Attributes:
        is_live: The condition that selects unfinished workflows by their partial index.
        in_list: What follows an integer column to compare it with a parameter that is a list.
    """

    is_live: str
    in_list: str

    async def fetch(self, sql: str, *parameters: Any) -> list[Any]: ...


class Writer(Reader, Protocol):
    """A connection in a transaction that excludes commits."""

    async def insert(self, table: str, rows: Sequence[Row]) -> None:
        """Insert those of the rows whose primary key is new."""
        ...

    async def remove_meta(self, names: Sequence[str]) -> None: ...

    async def exclude_older_daemons(self) -> None:
        """Make the database reject a daemon from before storage format 7 as the holder of the lease."""
        ...


async def is_migrated(db: Reader, step: str) -> bool:
    return bool(await db.fetch("SELECT 1 FROM ffd.migrations WHERE step = ? AND reached = ?", step, DONE))
