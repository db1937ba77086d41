"""Connections to one Postgres database: where it is, how each is made, and made again after it broke.

A link serves one user at a time, in the order they asked, and never for longer than it was told: a server that has
fallen silent is given up, and what became of the last statement is for the caller to find out.

Behind a pooler such as PgBouncer each transaction may meet another server process. Then no prepared statement is kept,
and nothing else here lasts longer than a transaction anyway. Never here: SQL of the store (postgres_schema).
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
SURE_S = 0.2  # a connection that was idle for longer is tried first: its server may have gone
STATEMENTS_COUNT = 256  # prepared ones that a connection keeps
IDLE = (
    "SET LOCAL idle_in_transaction_session_timeout = '5s'"  # a process that hangs in a transaction blocks nobody long
)
SCHEMES = ("postgres", "postgresql")
FILES = ("sslrootcert", "sslcert", "sslkey", "sslcrl")  # options of a dsn that name one
EXPECTED = "expected postgres://USER:PASSWORD@HOST:PORT/DATABASE; write special characters of the password as %XX"
# What the driver says of a dsn, by how it begins: what is wrong with it, and what to do. Its other words may repeat a
# part of the password.
OPTION_FAULTS = {
    "root certificate file": (
        "sslmode of the dsn of [postgres] asks who vouches for the database, and nothing says whom to believe",
        "add &sslrootcert=FILE, with the certificate of its authority",
    ),
    "`sslmode`": (
        "the dsn of [postgres] has an unknown sslmode", "disable, allow, prefer, require, verify-ca or verify-full",
    ),
    "target_session_attrs": (
        "the dsn of [postgres] has an unknown target_session_attrs", "read-write is what ffd needs",
    ),
}  # fmt: skip
BROKEN = (*errors.ERRORS, AttributeError)  # the latter from a driver whose connection we drop

Connection = asyncpg.Connection


class Server:
    """The database that the settings name. `name` is for people: host, port and database, never a password."""

    def __init__(self, settings: PostgresSettings) -> None:
        self._settings = settings
        self._is_pooled = True  # until we know: works everywhere
        self._has_worked = False
        self.name = _named(self._dsn())

    def _dsn(self) -> str:
        given = self._settings
        if bool(given.dsn) == bool(given.dsn_file):
            how = "both postgres.dsn and postgres.dsn_file say" if given.dsn else "nothing says"
            raise WrongSettings(
                f"{how} where the database is",
                field="postgres.dsn",
                hint="put postgres://USER:PASSWORD@HOST:PORT/DATABASE into postgres.dsn, or into a postgres.dsn_file",
            )
        if given.dsn:
            return given.dsn
        if "://" in given.dsn_file or "password=" in given.dsn_file:
            raise WrongSettings(
                "postgres.dsn_file is a connection string, not a path",
                field="postgres.dsn_file",
                hint="write it into a file and name that, or use postgres.dsn",
            )
        try:
            return Path(given.dsn_file).read_text(encoding="utf-8").strip()
        except (OSError, UnicodeDecodeError) as error:
            told = error.strerror if isinstance(error, OSError) else "not UTF-8"
            raise WrongSettings(
                f"cannot read {given.dsn_file}: {told}",
                hint="make it readable for the daemon",
                field="postgres.dsn_file",
            ) from None

    async def connect(self, timeout_s: float) -> Connection:
        """Raises errors of ours. Once it has worked a refusal is no reason to give up: somebody changes the password,
        or writes the file with the dsn."""
        try:
            db = await self._connect(timeout_s)
        except WrongSettings as error:
            if not self._has_worked:
                raise
            raise Unavailable(error.message, hint=error.hint) from None
        self._has_worked = True
        return db

    async def _connect(self, timeout_s: float) -> Connection:
        dsn = self._dsn()
        self.name = _named(dsn)  # a file may have changed
        _check_files(dsn)
        lasting = {"plan_cache_mode": "force_generic_plan"}  # planning a commit takes as long as making it
        try:
            return await asyncpg.connect(
                dsn,
                timeout=min(CONNECT_S, timeout_s),
                statement_cache_size=0 if self._is_pooled else STATEMENTS_COUNT,
                max_cached_statement_lifetime=0,
                max_cacheable_statement_size=0,
                server_settings={"application_name": "ffd", **({} if self._is_pooled else lasting)},
            )
        except ssl.SSLCertVerificationError as error:  # a ValueError, too
            raise Unavailable(
                f"{self.name} has a certificate that is not trusted: {error.verify_message}",
                hint="the dsn must use a host name of that certificate, and name its authority with sslrootcert=FILE",
            ) from None
        except (ValueError, asyncpg.ClientConfigurationError) as error:
            raise _not_a_dsn(str(error)) from None
        except (asyncpg.UndefinedObjectError, asyncpg.InvalidParameterValueError) as error:
            raise WrongSettings(
                f"{self.name} does not take an option of the dsn: {error}",
                field="postgres.dsn",
                hint="mend it, or take it out",
            ) from None
        except errors.ERRORS as error:
            is_in_file = self._settings.dsn_file != ""
            raise errors.translate(error, self.name, is_in_file) from None

    async def look(self, db: Connection) -> None:
        """Find out over the first connection who answers: a pooler greets with a number that is no process of the
        server. Refuse what would lose acknowledged commits."""
        self._is_pooled = await db.fetchval("SELECT pg_backend_pid()") != db.get_server_pid()
        if await db.fetchval("SELECT current_setting('synchronous_commit')") == "off":
            raise WrongSettings(
                f"{self.name} acknowledges commits before they are on its disk (synchronous_commit = off)",
                hint="ALTER ROLE ... SET synchronous_commit = on",
                field="postgres.dsn",
            )


def _named(dsn: str) -> str:
    """How people call the database. WrongSettings when `dsn` is none, also when a special character of the password cut
    it in the wrong place."""
    try:
        parts = urlsplit(dsn)
    except ValueError:
        raise _not_a_dsn() from None
    if parts.scheme not in SCHEMES or "@" in f"{parts.path}{parts.query}{parts.fragment}":
        raise _not_a_dsn()
    hosts = parts.netloc.rpartition("@")[2] or "this machine"  # there may be several, each with its port
    return f"the database {unquote(parts.path[1:]) or parts.username or ''} at {hosts}"


def _check_files(dsn: str) -> None:
    """The driver would say the same as of a socket that is missing."""
    for option, path in parse_qsl(urlsplit(dsn).query):
        if option in FILES and not os.access(path, os.R_OK):
            raise WrongSettings(
                f"cannot read {path}, which the dsn of [postgres] names as {option}",
                field="postgres.dsn",
                hint="name a file that the daemon may read",
            )


def _not_a_dsn(told: str = "") -> PluginError:
    for beginning, (message, hint) in OPTION_FAULTS.items():
        if told.startswith(beginning):
            return WrongSettings(message, hint=hint, field="postgres.dsn")
    return WrongSettings("the dsn of [postgres] does not say where a database is", hint=EXPECTED, field="postgres.dsn")


class Link:
    """One connection, made when it is first needed."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._db: Connection | None = None
        self._turn = asyncio.Lock()
        self._used_s = 0.0
        self._is_closed = False

    @asynccontextmanager
    async def use(self, timeout_s: float) -> AsyncIterator[Connection]:
        """Errors of the driver become ours. Unavailable may mean that the last statement took effect all the same."""
        async with self._turn:
            if self._is_closed:
                raise Unavailable("the store is closed")
            is_usable = False
            watch = asyncio.get_running_loop().call_later(timeout_s, self._drop)  # who waits gets an error
            try:
                if self._db is None or not await self._lives(self._db):
                    self._db = await self._server.connect(timeout_s)
                yield self._db
                is_usable = True
            except FfdError:
                is_usable = True
                raise
            except BROKEN as error:
                if watch.when() <= asyncio.get_running_loop().time():
                    raise Unavailable(f"{self._server.name} did not answer within {timeout_s:.1f} s") from error
                is_usable = errors.leaves_connection(error)
                raise errors.translate(error, self._server.name) from error
            finally:
                watch.cancel()
                self._used_s = time.monotonic()
                if not is_usable:
                    self._drop()

    async def _lives(self, db: Connection) -> bool:
        if db.is_closed():
            return False
        if time.monotonic() - self._used_s > SURE_S:
            try:
                await db.execute("SELECT")
            except BROKEN:
                if self._db is None:  # the time is over
                    raise
                self._drop()
                return False
        return True

    @asynccontextmanager
    async def transaction(self, timeout_s: float, *, reads: bool = False) -> AsyncIterator[Connection]:
        """All or nothing; `reads`: one snapshot."""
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
        """After who uses it now."""
        async with self._turn:
            self._is_closed = True
            if self._db is not None:
                with contextlib.suppress(*errors.ERRORS):  # it is gone anyway
                    await self._db.close(timeout=CLOSE_S)
            self._drop()


class Links:
    """Some connections, for readers: whoever comes gets one that is free, the last one used first."""

    def __init__(self, server: Server, count: int) -> None:
        self._all = [Link(server) for _ in range(count)]
        self._free: asyncio.LifoQueue[Link] = asyncio.LifoQueue()
        for link in self._all:
            self._free.put_nowait(link)

    @asynccontextmanager
    async def one(self) -> AsyncIterator[Link]:
        link = await self._free.get()
        try:
            yield link
        finally:
            self._free.put_nowait(link)

    async def close(self) -> None:
        for link in self._all:
            await link.close()
