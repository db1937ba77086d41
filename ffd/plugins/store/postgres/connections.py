"""Postgres connection management: DSN validation, reconnection, timeouts and pooling.

Each connection serves one caller at a time, in FIFO order and with a timeout. If the server stops responding, the
connection is dropped and the caller must find out whether its last statement took effect.

Behind a pooler such as PgBouncer, each transaction may use a different server process. The prepared statement cache is
disabled in that case, and the store needs no other session state.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit

import asyncpg

from ffd.errors import FfdError, PluginError, Unavailable, WrongSettings
from ffd.plugins.store.postgres import errors
from ffd.plugins.store.postgres.settings import PostgresSettings

CONNECT_S = 10.0
CLOSE_S = 2.0
PING_AFTER_IDLE_S = 0.2  # A connection that has been idle for longer than this is pinged before use.
STATEMENTS_COUNT = 256  # Size of each connection's prepared statement cache.
# Limits how long a process that hangs inside a transaction can block other processes.
IDLE = "SET LOCAL idle_in_transaction_session_timeout = '5s'"
SCHEMES = ("postgres", "postgresql")
FILES = ("sslrootcert", "sslcert", "sslkey", "sslcrl")  # DSN options whose value is a file path.
EXPECTED = "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE; encode special characters in the password as %XX"
# Maps the prefix of a driver error to a (message, hint) pair. The driver's own text is never shown, because it may
# contain part of the password.
DSN_OPTION_ERRORS = {
    "root certificate file": (
        "the sslmode in the Postgres DSN requires a CA certificate, but none was found",
        "add &sslrootcert=FILE to the DSN, where FILE is the server's CA certificate",
    ),
    "`sslmode`": (
        "the Postgres DSN has an unknown sslmode", "use disable, allow, prefer, require, verify-ca or verify-full",
    ),
    "target_session_attrs": (
        "the Postgres DSN has an unknown target_session_attrs", "use target_session_attrs=read-write",
    ),
}  # fmt: skip
BROKEN = (*errors.ERRORS, AttributeError)  # asyncpg can raise AttributeError after a connection is terminated.

Connection = asyncpg.Connection


class Server:
    """A factory for connections to the configured database.

    `name` describes the host, port and database for use in messages. It never contains the password.
    """

    def __init__(self, settings: PostgresSettings) -> None:
        self._settings = settings
        self._is_pooled = True  # Assume a pooler until the server is inspected, since that mode always works.
        self._has_connected = False
        self.name = _describe_dsn(self._dsn())

    def _dsn(self) -> str:
        settings = self._settings
        if bool(settings.dsn) == bool(settings.dsn_file):
            problem = (
                "both postgres.dsn and postgres.dsn_file are set"
                if settings.dsn
                else "no Postgres database is configured"
            )
            raise WrongSettings(
                problem,
                field="postgres.dsn",
                hint="put postgres://USER:PASSWORD@HOST:PORT/DATABASE either in postgres.dsn"
                " or in the file named by postgres.dsn_file",
            )
        if settings.dsn:
            return settings.dsn
        if "://" in settings.dsn_file or "password=" in settings.dsn_file:
            raise WrongSettings(
                "postgres.dsn_file is a connection string, not a path",
                field="postgres.dsn_file",
                hint="save the connection string in a file and give that file's path, or use postgres.dsn",
            )
        try:
            return Path(settings.dsn_file).read_text(encoding="utf-8").strip()
        except (OSError, UnicodeDecodeError) as error:
            reason = error.strerror if isinstance(error, OSError) else "not UTF-8"
            raise WrongSettings(
                f"cannot read {settings.dsn_file}: {reason}",
                hint="make sure that the daemon's user can read the file",
                field="postgres.dsn_file",
            ) from None

    async def connect(self, timeout_s: float) -> Connection:
        """Open a connection, translating driver errors to ffd errors.

        After the first successful connection, configuration errors are raised as Unavailable so that callers retry. The
        operator may be in the middle of rotating the password or rewriting the DSN file.
        """
        try:
            db = await self._connect(timeout_s)
        except WrongSettings as error:
            if not self._has_connected:
                raise
            raise Unavailable(error.message, hint=error.hint) from None
        self._has_connected = True
        return db

    async def _connect(self, timeout_s: float) -> Connection:
        dsn = self._dsn()
        self.name = _describe_dsn(dsn)  # The DSN file may have changed.
        _check_files(dsn)
        session_settings = {"plan_cache_mode": "force_generic_plan"}  # Planning a commit takes as long as executing it.
        try:
            return await asyncpg.connect(
                dsn,
                timeout=min(CONNECT_S, timeout_s),
                statement_cache_size=0 if self._is_pooled else STATEMENTS_COUNT,
                max_cached_statement_lifetime=0,
                max_cacheable_statement_size=0,
                server_settings={"application_name": "ffd", **({} if self._is_pooled else session_settings)},
            )
        except ssl.SSLCertVerificationError as error:  # A subclass of ValueError, so it must be caught first.
            raise Unavailable(
                f"{self.name} has a certificate that is not trusted: {error.verify_message}",
                hint="in the DSN, use a host name from the certificate and set sslrootcert=FILE to its CA certificate",
            ) from None
        except (ValueError, asyncpg.ClientConfigurationError) as error:
            raise _invalid_dsn_error(str(error)) from None
        except (asyncpg.UndefinedObjectError, asyncpg.InvalidParameterValueError) as error:
            raise WrongSettings(
                f"{self.name} rejected an option in the DSN: {error}",
                field="postgres.dsn",
                hint="correct or remove the option",
            ) from None
        except errors.ERRORS as error:
            is_in_file = self._settings.dsn_file != ""
            raise errors.translate(error, self.name, is_in_file) from None

    async def inspect_server(self, db: Connection) -> None:
        """Detect a connection pooler, and raise WrongSettings if the server's `synchronous_commit` setting is off.

        With that setting off, the server could lose commits that it has acknowledged. A pooler is recognized by the PID
        in its handshake, which differs from the PID of the actual server process.
        """
        self._is_pooled = await db.fetchval("SELECT pg_backend_pid()") != db.get_server_pid()
        if await db.fetchval("SELECT current_setting('synchronous_commit')") == "off":
            raise WrongSettings(
                f"{self.name} acknowledges commits before they are on its disk (synchronous_commit = off)",
                hint="ALTER ROLE ... SET synchronous_commit = on",
                field="postgres.dsn",
            )


def _describe_dsn(dsn: str) -> str:
    """Return a description of the database for messages, without the password.

    Raises WrongSettings if the DSN is malformed, e.g. because the password contains an unescaped special character.
    """
    try:
        parts = urlsplit(dsn)
    except ValueError:
        raise _invalid_dsn_error() from None
    if parts.scheme not in SCHEMES or "@" in f"{parts.path}{parts.query}{parts.fragment}":
        raise _invalid_dsn_error()
    hosts = parts.netloc.rpartition("@")[2] or "this machine"  # A DSN can list several HOST:PORT pairs.
    return f"the database {unquote(parts.path[1:]) or parts.username or ''} at {hosts}"


def _check_files(dsn: str) -> None:
    """Check that the TLS files named in the DSN are readable.

    Without this check, the driver's error for a missing file would look like the error for a missing server socket.
    """
    for option, path in parse_qsl(urlsplit(dsn).query):
        if option in FILES and not os.access(path, os.R_OK):
            raise WrongSettings(
                f"cannot read {path}, the {option} file in the Postgres DSN",
                field="postgres.dsn",
                hint="check that the file exists and that the daemon's user can read it",
            )


def _invalid_dsn_error(driver_message: str = "") -> PluginError:
    for prefix, (message, hint) in DSN_OPTION_ERRORS.items():
        if driver_message.startswith(prefix):
            return WrongSettings(message, hint=hint, field="postgres.dsn")
    return WrongSettings("the Postgres DSN is not a valid connection URL", hint=EXPECTED, field="postgres.dsn")


class ManagedConnection:
    """A database connection that opens on first use and reconnects after a failure."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._db: Connection | None = None
        self._lock = asyncio.Lock()
        self._last_used_s = 0.0
        self._is_closed = False

    @asynccontextmanager
    async def use(self, timeout_s: float) -> AsyncIterator[Connection]:
        """Use the connection exclusively for up to `timeout_s`, translating driver errors to ffd errors.

        If Unavailable is raised, the last statement may still have taken effect.
        """
        async with self._lock:
            if self._is_closed:
                raise Unavailable("the store is closed")
            is_usable = False
            timer = asyncio.get_running_loop().call_later(timeout_s, self._drop)  # Makes a pending query fail.
            try:
                if self._db is None or not await self._is_alive(self._db):
                    self._db = await self._server.connect(timeout_s)
                yield self._db
                is_usable = True
            except FfdError:
                is_usable = True
                raise
            except BROKEN as error:
                if timer.when() <= asyncio.get_running_loop().time():
                    raise Unavailable(f"{self._server.name} did not respond within {timeout_s:.1f} s") from error
                is_usable = errors.is_connection_usable(error)
                raise errors.translate(error, self._server.name) from error
            finally:
                timer.cancel()
                self._last_used_s = time.monotonic()
                if not is_usable:
                    self._drop()

    async def _is_alive(self, db: Connection) -> bool:
        if db.is_closed():
            return False
        if time.monotonic() - self._last_used_s > PING_AFTER_IDLE_S:
            try:
                await db.execute("SELECT")
            except BROKEN:
                if self._db is None:  # The timeout has already dropped the connection.
                    raise
                self._drop()
                return False
        return True

    @asynccontextmanager
    async def transaction(self, timeout_s: float, *, reads: bool = False) -> AsyncIterator[Connection]:
        """Run the block in a transaction. If `reads` is set, the transaction is read-only and sees one snapshot."""
        async with (
            self.use(timeout_s) as db,
            db.transaction(isolation="repeatable_read" if reads else None, readonly=reads),
        ):
            await db.execute(IDLE)
            yield db

    def _drop(self) -> None:
        if self._db is not None:
            self._db.terminate()
            self._db = None

    async def close(self) -> None:
        """Wait for the current caller to finish, then close the connection."""
        async with self._lock:
            self._is_closed = True
            if self._db is not None:
                with contextlib.suppress(*errors.ERRORS):  # The connection is being discarded anyway.
                    await self._db.close(timeout=CLOSE_S)
            self._drop()


class ConnectionPool:
    """A fixed-size connection pool for readers, which hands out the most recently used connection first."""

    def __init__(self, server: Server, count: int) -> None:
        self._all = [ManagedConnection(server) for _ in range(count)]
        self._free: asyncio.LifoQueue[ManagedConnection] = asyncio.LifoQueue()
        for link in self._all:
            self._free.put_nowait(link)

    @asynccontextmanager
    async def acquire(self) -> AsyncIterator[ManagedConnection]:
        link = await self._free.get()
        try:
            yield link
        finally:
            self._free.put_nowait(link)

    async def close(self) -> None:
        for link in self._all:
            await link.close()
