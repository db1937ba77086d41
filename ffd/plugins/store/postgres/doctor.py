"""The `ffd doctor` checks for Postgres: connectivity, privileges, commit completion and DSN file permissions.

The checks change no data. The test commit writes no rows.
"""

import os

from ffd.core.storage_format import FORMAT
from ffd.errors import FfdError
from ffd.plugins.ports import Finding
from ffd.plugins.store import event_log
from ffd.plugins.store.postgres import schema, tables
from ffd.plugins.store.postgres.connections import CONNECT_S, ManagedConnection, Server
from ffd.plugins.store.postgres.errors import read_only_replica_error
from ffd.plugins.store.postgres.settings import PostgresSettings

COMMIT_S = 5.0  # A test commit that takes longer than this is considered blocked.
TRIAL = "SELECT pg_logical_emit_message(true, 'ffd doctor', '')"  # Writes to the WAL but not to any table.
FOR_OTHERS, FOR_ALL = 0o077, 0o007  # File mode masks for "group and others" and "others only".


async def check_database(settings: PostgresSettings) -> list[Finding]:
    try:
        server = Server(settings)
        link = ManagedConnection(server)
        try:
            findings = [await _check_server(server, link)]
            async with link.use(CONNECT_S) as db:
                if await db.fetchval(schema.TABLES_EXIST):
                    findings += await tables.check(db, server.name)
        finally:
            await link.close()
    except FfdError as error:
        findings = [Finding("database", "fail", error.message, error.hint)]
    return findings + _check_dsn_file(settings.dsn_file)


async def _check_server(server: Server, link: ManagedConnection) -> Finding:
    async with link.use(CONNECT_S) as db:
        await server.inspect_server(db)
        version = await db.fetchval("SELECT current_setting('server_version')")
        if await db.fetchval("SELECT current_setting('transaction_read_only')") == "on":
            raise read_only_replica_error(server.name)
        if await db.fetchval(schema.TABLES_EXIST):
            number = await db.fetchval(schema.FORMAT)
            if number > FORMAT:
                raise event_log.newer_format(server.name, number)
        elif not await db.fetchval(schema.HAS_CREATE_PRIVILEGE):
            return Finding(
                "database",
                "fail",
                f"the Postgres user is not allowed to create tables in {server.name}",
                "make that user the database owner: ALTER DATABASE ... OWNER TO ...",
            )
        try:
            await db.execute(TRIAL, timeout=COMMIT_S)
        except TimeoutError:
            return _commit_timeout_finding(
                server.name, await db.fetchval("SELECT current_setting('synchronous_standby_names')")
            )
    return Finding("database", "ok", f"Postgres {version}, {server.name}")


def _commit_timeout_finding(name: str, replicas: str) -> Finding:
    """Build the `ffd doctor` result for a test commit that timed out.

    `replicas` is the server's `synchronous_standby_names` setting. If it is set, the result blames replicas that do not
    confirm commits. Otherwise it suggests checking the server's disk.
    """
    if not replicas:
        return Finding(
            "database", "fail", f"{name} did not finish a commit in {COMMIT_S:g} s", "check the database server's disk"
        )
    return Finding(
        "database",
        "fail",
        f"{name} cannot finish commits because no synchronous replica confirms them",
        f'start enough of the replicas in synchronous_standby_names ("{replicas}"), or change that setting',
    )


def _check_dsn_file(path: str) -> list[Finding]:
    """Warn if other users can access the DSN file.

    Group access is allowed if another user owns the file, because Kubernetes mounts secrets that way.
    """
    try:
        status = os.stat(path)
    except OSError:  # Either no file is configured, or the database check has reported the error.
        return []
    is_exposed = status.st_mode & (FOR_OTHERS if status.st_uid == os.getuid() else FOR_ALL)
    return (
        [Finding("dsn-file", "warn", f"{path} is accessible to other users", f"chmod 600 {path}")] if is_exposed else []
    )
