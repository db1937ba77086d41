"""Create ffd's tables and their weekly partitions, and check that the daemon's role may maintain them."""

import contextlib
import logging
import time

import asyncpg

from ffd.core.storage_format import FORMAT
from ffd.errors import WrongSettings
from ffd.plugins.ports import Finding
from ffd.plugins.store.history import name_indexes
from ffd.plugins.store.postgres import history, schema
from ffd.plugins.store.postgres.connections import Connection, transaction

PARTITION_RETRY_S = 60.0  # Delay before another try to create a week's partitions.

# The errors raised when another daemon creates the tables concurrently.
CONCURRENT_CREATE_ERRORS = (
    asyncpg.DuplicateObjectError, asyncpg.DuplicateSchemaError, asyncpg.DuplicateTableError,
    asyncpg.UniqueViolationError,
)  # fmt: skip
# The errors of a schema change that the database does not allow at the moment, including those from event triggers.
CHANGE_DENIED = (
    asyncpg.LockNotAvailableError, asyncpg.DeadlockDetectedError, asyncpg.SyntaxOrAccessError, asyncpg.RaiseError,
)  # fmt: skip
INDEX_DENIED = (*CHANGE_DENIED, asyncpg.ReadOnlySQLTransactionError, asyncpg.QueryCanceledError, asyncpg.DiskFullError)
ADD_INDEXES_S = 600.0  # An index takes a few seconds for each million runs.

_log = logging.getLogger(__name__)


async def create(db: Connection) -> None:
    """Create the tables if they do not exist."""
    if not await db.fetchval(schema.TABLES_EXIST):
        with contextlib.suppress(*CONCURRENT_CREATE_ERRORS):  # If two daemons try at once, one is rolled back.
            async with transaction(db):
                await db.execute(schema.TABLES)
                await db.execute(history.TABLES)
                await db.execute(history.SKIP_MIGRATION)
                await db.execute(schema.PUT_FORMAT, FORMAT)


async def upgrade(db: Connection, name: str) -> None:
    """Add the tables and replica identities that earlier releases lacked, and log the problems that remain.

    An older leader ignores the new tables, so the storage format stays as it is.
    """
    if not await db.fetchval(history.TABLES_EXIST):
        if not await db.fetchval(schema.HAS_CREATE_PRIVILEGE):
            raise WrongSettings(
                f"this version of ffd adds tables to {name}, but the daemon's role may not create them",
                hint="run GRANT CREATE ON SCHEMA ffd TO the daemon's role",
                field="postgres.dsn",
            )
        with contextlib.suppress(*CONCURRENT_CREATE_ERRORS):
            async with transaction(db):
                await db.execute(history.TABLES)
    for (table,) in await db.fetch(schema.WITHOUT_IDENTITY):
        with contextlib.suppress(*CHANGE_DENIED, asyncpg.ReadOnlySQLTransactionError):
            async with transaction(db):
                await db.execute(schema.SHORT_LOCK_TIMEOUT)
                await db.execute(schema.SET_IDENTITY.format(table=table))
    for finding in await check(db, name):
        _log.warning("%s; %s", finding.detail, finding.hint)


async def add_indexes(db: Connection) -> None:
    """Create the missing indexes. Lookups are only slower without them, so leave a refused one to the next start."""
    for (index,) in await db.fetch(schema.MISSING_RELATIONS, list(name_indexes.INDEXES)):
        table, key = name_indexes.INDEXES[index]
        try:
            async with transaction(db):
                await db.execute(schema.SHORT_LOCK_TIMEOUT)
                await db.execute(f"CREATE INDEX IF NOT EXISTS {index} ON ffd.{table}({key})")
        except (*INDEX_DENIED, *CONCURRENT_CREATE_ERRORS) as error:
            _log.warning("cannot create the index ffd.%s, so runs are found more slowly by name: %s", index, error)


async def check(db: Connection, name: str) -> list[Finding]:
    """Return warnings about existing tables that work now, but will cause trouble later. `name` is the database."""
    findings = []
    no_partitions = "so ffd cannot add weekly partitions"
    if owner := await db.fetchval(schema.OTHER_OWNER):
        detail = f"the daemon's role does not own the tables in {name}, {no_partitions}"
        findings.append(Finding("database-owner", "warn", detail, f"run GRANT {owner} TO the daemon's role"))
    elif not await db.fetchval(schema.HAS_CREATE_PRIVILEGE):
        detail = f"the daemon's role may not create tables in {name}, {no_partitions}"
        findings.append(
            Finding("database-owner", "warn", detail, "run GRANT CREATE ON SCHEMA ffd TO the daemon's role")
        )
    if tables := [table for (table,) in await db.fetch(schema.WITHOUT_IDENTITY)]:
        detail = f"some tables in {name} have no replica identity, so logical replication would block ffd's writes"
        statements = "; ".join(schema.SET_IDENTITY.format(table=table) for table in tables)
        findings.append(Finding("replica-identity", "warn", detail, f"restart the daemon, or run {statements}"))
    return findings


async def weeks_of(db: Connection, table: str) -> list[int]:
    """Return the weeks for which `table` has a partition."""
    return [week for (week,) in await db.fetch(schema.WEEKS, f"ffd.{table}")]


class Partitions:
    """The weekly partitions of the event log and commit tables. Weeks are counted from the Unix epoch."""

    def __init__(self) -> None:
        self._weeks: set[int] = set()  # Weeks whose partitions are known to exist.
        self._retry_at_s = 0.0

    def forget(self) -> None:
        """Discard the cached list of partitions, because the database may have changed."""
        self._weeks.clear()

    async def week_for(self, db: Connection, at_ms: int, previous_week: int | None) -> int:
        """Return the week whose partitions take a commit made at `at_ms`, creating them if necessary.

        If the database does not allow that, the commit goes into `previous_week`, the week of the previous commit. This
        only makes retention slower. Call this method outside of a transaction.
        """
        week = max(previous_week or 0, at_ms // schema.WEEK_MS)
        if week in self._weeks:
            return week
        if previous_week is not None and time.monotonic() < self._retry_at_s:
            return previous_week
        try:
            await _add_week(db, week)
        except CHANGE_DENIED as error:
            if previous_week is None or previous_week == week:
                raise
            _log.warning("cannot add this week's Postgres partitions, so the previous ones stay in use: %s", error)
            self._retry_at_s = time.monotonic() + PARTITION_RETRY_S
            return previous_week
        self._weeks.add(week)
        return week


async def _add_week(db: Connection, week: int) -> None:
    async with transaction(db):
        await db.execute(schema.FENCE)
        await db.execute(schema.SHORT_LOCK_TIMEOUT)
        for table in schema.HISTORY:
            if week not in await weeks_of(db, table):
                await db.execute(schema.ADD_WEEK.format(table=table, week=week))
