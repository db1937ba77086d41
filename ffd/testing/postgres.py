"""A real Postgres for tests and benches: the one that is installed, on loopback and a unix socket only, gone with its
process.

Postgres refuses to run as root: then it runs as `nobody`, who must be able to reach its programs.
"""

from __future__ import annotations

import asyncio
import atexit
import ctypes
import os
import pwd
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from functools import cache
from pathlib import Path
from typing import Any

import asyncpg

USER = "ffd"
PASSWORD = "s3cret"
START_S = 60.0
NO_POSTGRES = (
    "no Postgres server is installed: apt install postgresql, or postgresql of conda-forge; "
    "FFD_POSTGRES_BIN names the folder of its programs when they are not on the PATH"
)
NO_PGBOUNCER = "PgBouncer is not installed: apt install pgbouncer"
PR_SET_PDEATHSIG = 1
FAST = ("fsync=off", "full_page_writes=off")  # for tests: what is written survives kill -9, not a power cut
SETTINGS = ("listen_addresses=127.0.0.1", "max_connections=200", "shared_buffers=64MB", "log_min_messages=fatal")


@cache
def programs() -> Path | None:
    """The folder of `postgres`, `initdb` and others: that in FFD_POSTGRES_BIN, else by PATH, else Debian's newest."""
    if named := os.environ.get("FFD_POSTGRES_BIN"):
        return Path(named)
    if found := shutil.which("postgres"):
        return Path(found).resolve().parent
    debian = [path.parent for path in Path("/usr/lib/postgresql").glob("*/bin/postgres")]
    return max(debian, key=lambda folder: float(folder.parent.name), default=None)


def pgbouncer() -> str | None:
    """Debian has it in a folder that only root's PATH names."""
    return shutil.which("pgbouncer", path=f"{os.environ.get('PATH', '')}:/usr/sbin")


class PostgresServer:
    """A server with one superuser, `ffd`. Loopback asks for its password, the unix socket asks nothing. With a
    `primary` it is a replica of that one, by streaming."""

    def __init__(self, *settings: str, primary: PostgresServer | None = None) -> None:
        found = programs()
        if found is None:
            raise FileNotFoundError(NO_POSTGRES)
        self._programs = found
        self._settings = settings
        self.directory = Path(tempfile.mkdtemp(prefix="ffd-pg-"))
        self.port = free_port()
        self._databases: set[str] = set()
        self._process: subprocess.Popen[bytes] | None = None
        self._as_user: dict[str, Any] = {}
        if os.geteuid() == 0:
            nobody = pwd.getpwnam("nobody")
            self._as_user = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            os.chown(self.directory, nobody.pw_uid, nobody.pw_gid)
        data = str(self.directory / "data")
        if primary is not None:
            source = ("-h", str(primary.directory), "-p", str(primary.port), "-U", USER)
            self.run("pg_basebackup", "--write-recovery-conf", "--checkpoint=fast", "--no-sync", "-D", data, *source)
            return
        secret = self.directory / "password"
        secret.write_text(PASSWORD)
        self.run(
            "initdb",
            "--no-sync",
            "-D",
            data,
            "-U",
            USER,
            "--pwfile",
            str(secret),
            "-E",
            "UTF8",
            "--auth-local=trust",
            "--auth-host=scram-sha-256",
            "--locale=C",
        )

    def run(self, program: str, *arguments: str) -> None:
        """One of Postgres's programs, as the user that the server runs as."""
        command = [str(self._programs / program), *arguments]
        subprocess.run(command, check=True, capture_output=True, cwd=self.directory, **self._as_user)

    def start(self) -> None:
        settings = [part for one in (*SETTINGS, *self._settings) for part in ("-c", one)]
        place = ("-D", "data", "-k", str(self.directory), "-p", str(self.port))
        command = [str(self._programs / "postgres"), *place, *settings]
        with open(self.directory / "log", "ab") as log:
            self._process = process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.directory,
                start_new_session=True,
                preexec_fn=_die_with_parent,
                **self._as_user,
            )
        give_up_at_s = time.monotonic() + START_S
        while not self._answers():
            if process.poll() is not None or time.monotonic() > give_up_at_s:
                raise RuntimeError(f"Postgres did not start: {(self.directory / 'log').read_text()}")
            time.sleep(0.02)

    def _answers(self) -> bool:
        command = [str(self._programs / "pg_isready"), "-q", "-h", str(self.directory), "-p", str(self.port)]
        return subprocess.run(command, check=False).returncode == 0

    def stop(self, how: int = signal.SIGQUIT) -> None:
        """At once, as after a crash: what was acknowledged is there again after `start`."""
        if self._process is not None:
            self._process.send_signal(how)
            self._process.wait()
            self._process = None

    def remove(self) -> None:
        self.stop()
        shutil.rmtree(self.directory, ignore_errors=True)

    def dsn(self, database: str) -> str:
        """Over the unix socket."""
        return f"postgres://{USER}@/{database}?host={self.directory}&port={self.port}"

    def network_dsn(self, database: str, port: int = 0) -> str:
        """Over loopback, with the password; `port`: of something in front of the server."""
        return f"postgres://{USER}:{PASSWORD}@127.0.0.1:{port or self.port}/{database}"

    async def perform(self, sql: str, database: str = "postgres") -> None:
        """Statements on the server itself."""
        db = await asyncpg.connect(self.dsn(database))
        try:
            await db.execute(sql)
        finally:
            await db.close()

    async def new_database(self, name: str) -> str:
        """An empty one; what an earlier one of that name had is gone. Returns its dsn."""
        if name in self._databases:
            await self.perform("DROP SCHEMA IF EXISTS ffd CASCADE", name)
        else:
            await self.perform(f'CREATE DATABASE "{name}"')
            self._databases.add(name)
        return self.dsn(name)


@cache
def server() -> PostgresServer:
    """One for all tests of this process, without a sync to the disk."""
    found = PostgresServer(*FAST)
    atexit.register(found.remove)
    found.start()
    return found


def new_database(name: str) -> str:
    """On the server of all tests; for callers without an event loop."""
    return asyncio.run(server().new_database(name))


def free_port() -> int:
    with socket.socket() as one:
        one.bind(("127.0.0.1", 0))
        port: int = one.getsockname()[1]
        return port


def _die_with_parent() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGQUIT)
