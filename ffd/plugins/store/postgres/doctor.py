"""What `ffd doctor` says of a database: does it answer, may a daemon keep its state there, does a commit end, who can
read the password.

Changes nothing: the commit that it tries has no rows. Called through the store's `checks`.
"""

from __future__ import annotations

import os

from ffd.core.storage_format import FORMAT
from ffd.errors import FfdError
from ffd.plugins.ports import Finding
from ffd.plugins.store import event_log
from ffd.plugins.store.postgres import schema
from ffd.plugins.store.postgres.connections import CONNECT_S, Link, Server
from ffd.plugins.store.postgres.errors import replica
from ffd.plugins.store.postgres.settings import PostgresSettings

COMMIT_S = 5.0  # a commit that takes longer waits for something
TRIAL = "SELECT pg_logical_emit_message(true, 'ffd doctor', '')"  # written to the log of the server, and to no table
FOR_OTHERS, FOR_ALL = 0o077, 0o007  # of a file's mode: all but its owner; all but its group, too


async def check_database(settings: PostgresSettings) -> list[Finding]:
    try:
        server = Server(settings)
        link = Link(server)
        try:
            found = [await _database(server, link)]
        finally:
            await link.close()
    except FfdError as error:
        found = [Finding("database", "fail", error.message, error.hint)]
    return found + _secret(settings.dsn_file)


async def _database(server: Server, link: Link) -> Finding:
    async with link.use(CONNECT_S) as db:
        await server.look(db)
        version = await db.fetchval("SELECT current_setting('server_version')")
        if await db.fetchval("SELECT current_setting('transaction_read_only')") == "on":
            raise replica(server.name)
        if await db.fetchval(schema.ARE_THERE):
            number = await db.fetchval(schema.FORMAT)
            if number > FORMAT:
                raise event_log.newer_format(server.name, number)
        elif not await db.fetchval(schema.MAY_MAKE):
            return Finding(
                "database",
                "fail",
                f"{server.name} lets us make no tables",
                "make its user the owner: ALTER DATABASE ... OWNER TO ...",
            )
        try:
            await db.execute(TRIAL, timeout=COMMIT_S)
        except TimeoutError:
            return _stuck(server.name, await db.fetchval("SELECT current_setting('synchronous_standby_names')"))
    return Finding("database", "ok", f"Postgres {version}, {server.name}")


def _stuck(name: str, replicas: str) -> Finding:
    """`replicas`: which ones must confirm a commit, as the server is set; "" = none."""
    if not replicas:
        return Finding("database", "fail", f"{name} did not finish a commit in {COMMIT_S:g} s", "look at its disk")
    return Finding(
        "database",
        "fail",
        f"{name} finishes no commit: no replica confirms it",
        f'start enough of those in synchronous_standby_names, "{replicas}", or change that setting',
    )


def _secret(path: str) -> list[Finding]:
    """One that belongs to somebody else, as a secret of Kubernetes, is read by way of its group."""
    try:
        about = os.stat(path)
    except OSError:  # said already; or none is named
        return []
    is_open = about.st_mode & (FOR_OTHERS if about.st_uid == os.getuid() else FOR_ALL)
    return [Finding("dsn-file", "warn", f"{path} can be read by others", f"chmod 600 {path}")] if is_open else []
