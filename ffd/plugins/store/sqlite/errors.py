"""Classify SQLite errors and translate them to ffd errors.

`RULES` decides what the daemon does about each error. It retries after `Unavailable`, which is also the default for
unknown errors, and reports itself as degraded meanwhile. It exits only if the database is damaged, or is unusable at
startup.
"""

import errno
import os
import sqlite3
from pathlib import Path
from typing import NamedTuple

from ffd.errors import FfdError, PluginError, Refusal, Unavailable

PRIMARY_MASK = 0xFF  # The primary result code is the low byte of the extended code.
LITTLE_SPACE_BYTES = 1 << 20  # With less free space than this, an I/O error is treated as a full disk.


class Rule(NamedTuple):
    """The translation of some primary result codes. In `message`, {detail} is SQLite's own text."""

    codes: tuple[int, ...]
    kind: type[FfdError]
    message: str
    hint: str
    code: str = ""


_DAMAGED = Rule(
    (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB), PluginError, "the database {database} is damaged: {detail}",
    "run `ffd fsck` for details, or restore a backup", "damaged",
)  # fmt: skip
_UNKNOWN = Rule((), Unavailable, "the database {database} reported an error: {detail}", "run `ffd fsck` for details")
RULES = (
    Rule(
        (sqlite3.SQLITE_FULL,), Refusal, "no space is left for the database {database}",
        "free some disk space and a running daemon will resume; nothing was written", "storage_full",
    ),
    Rule(
        (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED), Unavailable,
        "another process has locked the database {database}", "close the other program that has it open",
    ),
    Rule(
        (sqlite3.SQLITE_IOERR,), Unavailable, "cannot read or write the database {database}: {detail}",
        "check the disk",
    ),
    Rule(
        (sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PERM, sqlite3.SQLITE_AUTH), PluginError,
        "the database {database} cannot be written: {detail}",
        "make it writable for the user that runs the daemon, or choose another directory (daemon.state_dir)",
    ),
    Rule(
        (sqlite3.SQLITE_TOOBIG,), Refusal, "the database {database} cannot store a value: {detail}",
        "shorten or correct the value", "invalid",
    ),
    _DAMAGED,
)  # fmt: skip


def _code(error: sqlite3.Error) -> int:
    return int(getattr(error, "sqlite_errorcode", -1)) & PRIMARY_MASK


def is_io_error(error: sqlite3.Error) -> bool:
    """Return whether `error` is an I/O error, after which the transaction may or may not have committed.

    The caller can find out by reading the data back. SQLite makes a commit visible only after syncing the write-ahead
    log, so a visible commit is durable.
    """
    return _code(error) == sqlite3.SQLITE_IOERR


def is_busy(error: sqlite3.Error) -> bool:
    """Return whether the operation was rejected because another connection holds a lock."""
    return _code(error) in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED)


def is_full(error: sqlite3.Error, database: Path) -> bool:
    """Return whether a SQLite error was caused by a full disk.

    SQLite reports a generic I/O error if it cannot grow its shared memory file, so the free space is also checked.
    """
    return _code(error) == sqlite3.SQLITE_FULL or (is_io_error(error) and _free_bytes(database) < LITTLE_SPACE_BYTES)


def _free_bytes(database: Path) -> int:
    try:
        status = os.statvfs(database.parent)
    except OSError:  # The disk is failing or gone, which is not the same as full.
        return LITTLE_SPACE_BYTES
    return status.f_bavail * status.f_frsize


def translate(error: sqlite3.Error, database: Path, *, has_worked: bool = False) -> FfdError:
    """Return the ffd error for a SQLite operation that failed without storing anything.

    Set `has_worked` if this process has already used the database. Only damage is fatal from then on.
    """
    code = sqlite3.SQLITE_FULL if is_full(error, database) else _code(error)
    rule = next((rule for rule in RULES if code in rule.codes), _UNKNOWN)
    kind = Unavailable if has_worked and rule.kind is PluginError and rule is not _DAMAGED else rule.kind
    return kind(rule.message.format(database=database, detail=error), hint=rule.hint, code=rule.code)


def translate_os(error: OSError, database: Path) -> FfdError:
    """Return the ffd error for a failed file operation in the state directory."""
    where = error.filename or database.parent
    if error.errno == errno.ENOSPC:
        return Refusal(f"no space is left for {where}", code="storage_full", hint="free some disk space")
    return Unavailable(f"{where}: {error.strerror}")


def damaged(database: Path, how: str) -> PluginError:
    return PluginError(_DAMAGED.message.format(database=database, detail=how), hint=_DAMAGED.hint, code=_DAMAGED.code)
