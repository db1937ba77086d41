"""Translate Postgres and network errors to ffd errors.

The messages never contain a password. Server errors mention only users and databases, and this module does not echo the
settings.
"""

from __future__ import annotations

import asyncpg
from asyncpg import exceptions as pg

from ffd.errors import FfdError, PluginError, Refusal, Unavailable, WrongSettings

# All exceptions that the driver or the network can raise.
ERRORS = (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError, TimeoutError, EOFError)

REFUSED = (
    pg.InvalidAuthorizationSpecificationError, pg.InvalidCatalogNameError, pg.InsufficientPrivilegeError,
    pg.FeatureNotSupportedError, pg.ProtocolViolationError,
)  # fmt: skip
FULL = (pg.DiskFullError,)
DAMAGED = (pg.DataCorruptedError, pg.IndexCorruptedError)
REPLICA = (pg.ReadOnlySQLTransactionError,)
TRANSIENT = (
    pg.OperatorInterventionError, pg.PostgresConnectionError, pg.InsufficientResourcesError,
    pg.TransactionRollbackError, pg.LockNotAvailableError, pg.IdleInTransactionSessionTimeoutError,
    asyncpg.InterfaceError, asyncpg.InternalClientError, OSError, TimeoutError, EOFError,
)  # fmt: skip


def is_connection_usable(error: Exception) -> bool:
    """Return whether the connection is still usable after `error`."""
    return isinstance(error, asyncpg.PostgresError) and not isinstance(error, TRANSIENT[:2])


def translate(error: Exception, where: str, is_in_file: bool = False) -> Exception:
    """Convert a database driver error to an ffd error. Errors that indicate a bug in ffd are returned unchanged.

    `where` names the database in the message. Set `is_in_file` if the password is read from a file. A wrong password
    then gets the error code `wrong_password`, so that the daemon can wait for the file to be corrected.
    """
    detail = str(error) or type(error).__name__
    if isinstance(error, FfdError):
        return error
    if isinstance(error, pg.InvalidSQLStatementNameError):
        return WrongSettings(
            f"a connection pooler in front of {where} does not handle prepared statements correctly",
            hint="connect to Postgres directly, or through PgBouncer 1.18 or newer",
            field="postgres.dsn",
        )
    if isinstance(error, FULL):
        return Refusal(
            f"no space is left for {where}",
            code="storage_full",
            hint="free disk space on the database server and the daemon will resume; nothing was written",
        )
    if isinstance(error, REPLICA):
        return read_only_replica_error(where)
    if isinstance(error, REFUSED):
        return WrongSettings(
            f"{where} denied access: {detail}",
            hint="check the user name, password, database name and privileges",
            field="postgres.dsn",
            code="wrong_password" if is_in_file and isinstance(error, pg.InvalidPasswordError) else "",
        )
    if isinstance(error, DAMAGED):
        return PluginError(f"{where} is damaged: {detail}", code="damaged", hint="restore a backup")
    if isinstance(error, TRANSIENT):
        return Unavailable(f"{where} is unavailable: {detail}", hint="check that the server is running and reachable")
    return error


def read_only_replica_error(where: str) -> Unavailable:
    """Build the error for a connection to a read-only replica."""
    return Unavailable(
        f"{where} is a read-only replica",
        hint="point postgres.dsn at the primary, or list all servers and add ?target_session_attrs=read-write",
    )
