"""Take a snapshot of the daemon's database as a SQLite file, and read what a backup needs to know from such a file."""

import fcntl
import os
import shutil
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from ffd.daemon.write_path import restores
from ffd.daemon.write_path.cleanup import POLICY, Policy
from ffd.errors import PluginError, Refusal
from ffd.host.config.settings import Settings
from ffd.host.presence import exists
from ffd.plugins import registry
from ffd.plugins.interfaces.records import LAST_CHAR, ROW_PREFIX
from ffd.plugins.ports import Head
from ffd.plugins.secrets.run_secrets import RUN_SECRETS
from ffd.plugins.secrets.stored import SECRETS, decode
from ffd.plugins.store.sqlite import errors
from ffd.plugins.store.sqlite.snapshot import check_format

FILE = "ffd.db"
STORES = ("sqlite", "postgres")
SCRATCH_PREFIX = "ffd-backup-"


class Contents(NamedTuple):
    """A summary of a database.

    Attributes:
        ended_at_ms: When each workflow in the database ended, or None if it is unfinished.
        archived: The IDs of the archived workflows.
        with_cold_logs: The IDs of the workflows whose cold logs have not been deleted.
        logs_id: The ID under which cold logs are stored, or b"".
        secret_key_ids: The IDs of the keys that its stored secrets need.
        id: The random ID that it shares with its backups. It can be empty before storage format 7.
        tables: The settings tables about stored data that its last daemon had.
    """

    head: Head
    ended_at_ms: dict[int, int | None]
    archived: set[int]
    with_cold_logs: set[int]
    logs_id: bytes
    secret_key_ids: set[str]
    id: str
    tables: tuple[str, ...]
    format: int

    @property
    def workflows(self) -> set[int]:
        return self.archived | self.ended_at_ms.keys()


def require_supported(settings: Settings) -> None:
    if (name := settings.daemon.store) not in STORES:
        raise Refusal(f"backups need the sqlite or postgres store, not {name}", code="unsupported")
    registry.find("store", name)  # explains a missing driver


async def take_snapshot(settings: Settings, path: Path) -> None:
    """Copy the latest commit to a new file, without blocking a daemon. Raise Refusal (not_found) if there is none."""
    try:
        if settings.daemon.store == "postgres":
            from ffd.plugins.store.postgres.export import export

            await export(settings.of_plugin("postgres"), path)
        else:
            _copy_sqlite(Path(settings.daemon.state_dir, FILE).absolute(), path)
        with closing(sqlite3.connect(path, isolation_level=None)) as copy:
            copy.execute("PRAGMA synchronous = OFF")
            copy.execute("UPDATE lease SET held = 0, locked = 0")
    except sqlite3.Error as error:
        if errors.is_full(error, path):
            raise no_scratch_space(path.parent) from None
        raise errors.translate(error, Path(settings.daemon.state_dir, FILE)) from None


def _copy_sqlite(database: Path, path: Path) -> None:
    if not exists(database):
        hint = "select the daemon's state with --config or --state"
        raise Refusal(f"{FILE} not found in {database.parent}", code="not_found", hint=hint)
    with closing(_open_read_only(database)) as source, closing(sqlite3.connect(path, isolation_level=None)) as copy:
        source.execute("BEGIN")
        check_format(f"the database {database}", source.execute("PRAGMA user_version").fetchone()[0])
        copy.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")
        source.backup(copy)


def _open_read_only(path: Path) -> sqlite3.Connection:
    return sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True, isolation_level=None)


def read_contents(path: Path) -> Contents:
    """Summarize a SQLite database of any storage format. Raise FfdError if it is damaged or too new."""
    try:
        with closing(_open_read_only(path)) as db:
            db.execute("BEGIN")
            check_format("the database", db.execute("PRAGMA user_version").fetchone()[0])
            return _contents(db)
    except sqlite3.Error as error:
        raise errors.translate(error, path) from None


def _contents(db: sqlite3.Connection) -> Contents:
    def records(prefix: str, column: str = "substr(name, length(?1) + 1)") -> list[bytes]:
        query = f"SELECT {column} FROM meta WHERE name >= ?1 AND name < ?2"
        return [value for (value,) in db.execute(query, (ROW_PREFIX + prefix, ROW_PREFIX + prefix + LAST_CHAR))]

    head = db.execute("SELECT number, digest FROM commits ORDER BY number DESC LIMIT 1").fetchone()
    archived = set(map(int, records("archive/id/")))  # before storage format 7
    if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'archived'").fetchone():
        archived.update(workflow for (workflow,) in db.execute("SELECT id FROM archived"))
    logs_id = next(iter(records("logs/database", "row")), b"")
    lineages = [msgspec.json.decode(row, type=restores.Lineage) for row in records(restores.RECORD, "row")]
    return Contents(
        Head(*head) if head else Head(0, b""),
        dict(db.execute("SELECT id, CASE WHEN live THEN NULL ELSE ended_at_ms END FROM workflows")),
        archived,
        set(map(int, records("logs/workflow/"))),
        logs_id,
        {decode(row).sealed.key_id for prefix in (SECRETS, RUN_SECRETS) for row in records(prefix, "row")},
        lineages[0].id if lineages else logs_id.decode(),
        tuple(name for row in records(POLICY, "row") for name in msgspec.json.decode(row, type=Policy).tables),
        db.execute("PRAGMA user_version").fetchone()[0],
    )


def no_scratch_space(directory: Path) -> Refusal:
    hint = "set TMPDIR to a directory with room for a copy of the database"
    return Refusal(f"no space is left in {directory.parent}", code="storage_full", hint=hint)


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Yield a private directory for a copy of the database, after deleting those that killed commands have left."""
    parent = Path(os.environ.get("TMPDIR") or ("/var/tmp" if os.access("/var/tmp", os.W_OK) else tempfile.gettempdir()))
    try:
        for left in parent.glob(f"{SCRATCH_PREFIX}*"):
            with suppress(OSError):
                if left.lstat().st_uid == os.geteuid() and (left / FILE).exists():
                    with _locked(left):
                        shutil.rmtree(left)
        directory = Path(tempfile.mkdtemp(prefix=SCRATCH_PREFIX, dir=parent))
    except OSError as error:
        message = f"cannot create a temporary directory in {parent}: {error.strerror}"
        raise PluginError(message, hint="set TMPDIR to another directory") from None
    with _locked(directory):
        try:
            yield directory
        finally:
            shutil.rmtree(directory, ignore_errors=True)


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    descriptor = os.open(directory, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(descriptor)
