"""Classify SQLite errors and translate them to ffd errors."""

from __future__ import annotations

import errno
import os
import sqlite3
from pathlib import Path

from ffd.errors import FfdError, PluginError, Refusal, Unavailable

PRIMARY_MASK = 0xFF  # The primary result code is the low byte of the extended code.
LITTLE_SPACE_BYTES = 1 << 20  # With less free space than this, an I/O error is treated as a full disk.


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
    status = os.statvfs(database.parent)
    return status.f_bavail * status.f_frsize


def translate(error: sqlite3.Error, database: Path) -> FfdError | sqlite3.Error:
    """Return the ffd error for a SQLite operation that failed without storing anything.

    Errors that indicate a bug in ffd are returned unchanged.
    """
    code = _code(error)
    if is_full(error, database):
        return Refusal(
            f"no space is left for the database {database}",
            code="storage_full",
            hint="free some disk space and a running daemon will resume; nothing was written",
        )
    if is_busy(error):
        return Unavailable(
            f"another process has locked the database {database}", hint="close the other program that has it open"
        )
    if code == sqlite3.SQLITE_IOERR:
        return Unavailable(f"cannot read or write the database {database}: {error}", hint="check the disk")
    if code in (sqlite3.SQLITE_READONLY, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PERM, sqlite3.SQLITE_AUTH):
        return PluginError(
            f"the database {database} cannot be written: {error}",
            hint="make it writable for the user that runs the daemon, or choose another directory (daemon.state_dir)",
        )
    if code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
        return damaged(database, str(error))
    return error


def translate_os(error: OSError, database: Path) -> FfdError:
    """Return the ffd error for a failed file operation in the state directory."""
    where = error.filename or database.parent
    if error.errno == errno.ENOSPC:
        return Refusal(f"no space is left for {where}", code="storage_full", hint="free some disk space")
    return Unavailable(f"{where}: {error.strerror}")


def damaged(database: Path, how: str) -> PluginError:
    return PluginError(
        f"the database {database} is damaged: {how}",
        code="damaged",
        hint="run `ffd fsck` for details, or restore a backup",
    )
