"""What an error of Postgres, or of the way to it, means to the caller of a store: who must act. Never shows a password:
texts of the server name users and databases, and nothing here repeats what was in the settings."""

from __future__ import annotations

import asyncpg
from asyncpg import exceptions as pg

from ffd.errors import FfdError, PluginError, Refusal, Unavailable, WrongSettings

# All that the driver and the network raise.
ERRORS = (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError, TimeoutError, EOFError)

REFUSED = (
    pg.InvalidAuthorizationSpecificationError, pg.InvalidCatalogNameError, pg.InsufficientPrivilegeError,
    pg.FeatureNotSupportedError, pg.ProtocolViolationError,
)  # fmt: skip
FULL = (pg.DiskFullError,)
DAMAGED = (pg.DataCorruptedError, pg.IndexCorruptedError)
REPLICA = (pg.ReadOnlySQLTransactionError,)
LATER = (
    pg.OperatorInterventionError, pg.PostgresConnectionError, pg.InsufficientResourcesError,
    pg.TransactionRollbackError, pg.LockNotAvailableError, pg.IdleInTransactionSessionTimeoutError,
    asyncpg.InterfaceError, asyncpg.InternalClientError, OSError, TimeoutError, EOFError,
)  # fmt: skip


def leaves_connection(error: Exception) -> bool:
    """The server has answered, and did not hang up."""
    return isinstance(error, asyncpg.PostgresError) and not isinstance(error, LATER[:2])


def translate(error: Exception, where: str, is_in_file: bool = False) -> Exception:
    """What to raise instead of `error`; `where` names the database. Errors that only our own mistakes cause come back
    as they are. `is_in_file`: the password is, so it may change while a daemon waits for it."""
    told = str(error) or type(error).__name__
    if isinstance(error, FfdError):
        return error
    if isinstance(error, pg.InvalidSQLStatementNameError):
        return WrongSettings(
            f"a connection pooler before {where} mixes up prepared statements",
            hint="connect to Postgres itself, or through PgBouncer 1.18 or newer",
            field="postgres.dsn",
        )
    if isinstance(error, FULL):
        return Refusal(
            f"no space is left for {where}",
            code="storage_full",
            hint="free some disk space on its server; nothing was written; the daemon then continues by itself",
        )
    if isinstance(error, REPLICA):
        return replica(where)
    if isinstance(error, REFUSED):
        return WrongSettings(
            f"{where} refuses us: {told}",
            hint="check user, password, database and rights",
            field="postgres.dsn",
            code="wrong_password" if is_in_file and isinstance(error, pg.InvalidPasswordError) else "",
        )
    if isinstance(error, DAMAGED):
        return PluginError(f"{where} is damaged: {told}", code="damaged", hint="restore a backup")
    if isinstance(error, LATER):
        return Unavailable(f"{where} does not answer: {told}", hint="check that it runs and can be reached")
    return error


def replica(where: str) -> Unavailable:
    """The database takes no commits."""
    return Unavailable(
        f"{where} is a replica that only reads",
        hint="name the primary, or all servers with ?target_session_attrs=read-write, in postgres.dsn",
    )
