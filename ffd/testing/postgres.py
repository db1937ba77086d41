"""Run a temporary Postgres server for tests and benchmarks, using the locally installed binaries.

The server listens only on loopback and a Unix socket, and exits with its parent process. Postgres refuses to run as
root, so root starts it as the user `nobody`, which needs access to the binaries.
"""

import asyncio
import atexit
import ctypes
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path
from typing import Any

import asyncpg

from ffd.testing import ports

USER = "ffd"
PASSWORD = "s3cret"
START_S = 60.0
NO_POSTGRES = (
    "no Postgres server is installed: run `apt install postgresql` or install postgresql from conda-forge; "
    "if its binaries are not on the PATH, set FFD_POSTGRES_BIN to their directory"
)
NO_PGBOUNCER = "PgBouncer is not installed: run `apt install pgbouncer`"
PR_SET_PDEATHSIG = 1
FAST = ("fsync=off", "full_page_writes=off")  # for tests: data survives kill -9, but not a power failure
SETTINGS = ("listen_addresses=127.0.0.1", "max_connections=200", "shared_buffers=64MB", "log_min_messages=fatal")


@cache
def programs() -> Path | None:
    """Find the directory of the Postgres binaries in `FFD_POSTGRES_BIN`, on `PATH`, or in the newest Debian package."""
    if configured := os.environ.get("FFD_POSTGRES_BIN"):
        return Path(configured)
    if binary := shutil.which("postgres"):
        return Path(binary).resolve().parent
    debian = [path.parent for path in Path("/usr/lib/postgresql").glob("*/bin/postgres")]
    return max(debian, key=lambda directory: float(directory.parent.name), default=None)


def pgbouncer() -> str | None:
    """Find the PgBouncer binary. Debian installs it in /usr/sbin, which is only on root's `PATH`."""
    return shutil.which("pgbouncer", path=f"{os.environ.get('PATH', '')}:/usr/sbin")


class PostgresServer:
    """A temporary Postgres server with one superuser, `ffd`.

    TCP connections need the password, and Unix socket connections do not. If `primary` is given, the server is a
    streaming replica of it.
    """

    def __init__(self, *settings: str, primary: PostgresServer | None = None) -> None:
        bin_directory = programs()
        if bin_directory is None:
            raise FileNotFoundError(NO_POSTGRES)
        self._bin_directory = bin_directory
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
        """Run a Postgres utility as the operating system user that runs the server."""
        command = [str(self._bin_directory / program), *arguments]
        subprocess.run(command, check=True, capture_output=True, cwd=self.directory, **self._as_user)

    def start(self) -> None:
        settings = [part for setting in (*SETTINGS, *self._settings) for part in ("-c", setting)]
        location = ("-D", "data", "-k", str(self.directory), "-p", str(self.port))
        command = [str(self._bin_directory / "postgres"), *location, *settings]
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
        deadline_s = time.monotonic() + START_S
        while not self._is_ready():
            if process.poll() is not None or time.monotonic() > deadline_s:
                raise RuntimeError(f"Postgres did not start: {(self.directory / 'log').read_text()}")
            time.sleep(0.02)

    def _is_ready(self) -> bool:
        command = [str(self._bin_directory / "pg_isready"), "-q", "-h", str(self.directory), "-p", str(self.port)]
        return subprocess.run(command, check=False).returncode == 0

    def stop(self, how: int = signal.SIGQUIT) -> None:
        """Stop the server with the signal `how`. The default simulates a crash; committed data survives a restart."""
        if self._process is not None:
            self._process.send_signal(how)
            self._process.wait()
            self._process = None

    def remove(self) -> None:
        self.stop()
        shutil.rmtree(self.directory, ignore_errors=True)

    def dsn(self, database: str) -> str:
        """Return a connection string that uses the Unix socket."""
        return f"postgres://{USER}@/{database}?host={self.directory}&port={self.port}"

    def network_dsn(self, database: str, port: int = 0) -> str:
        """Return a TCP connection string that includes the password. Pass `port` to connect through a proxy."""
        return f"postgres://{USER}:{PASSWORD}@127.0.0.1:{port or self.port}/{database}"

    async def perform(self, sql: str, database: str = "postgres") -> None:
        """Execute SQL statements over a direct connection to the server."""
        db = await asyncpg.connect(self.dsn(database))
        try:
            await db.execute(sql)
        finally:
            await db.close()

    async def new_database(self, name: str) -> str:
        """Create the database `name` and return its connection string.

        If an earlier call created that database, reset it by dropping its `ffd` schema instead.
        """
        if name in self._databases:
            await self.perform("DROP SCHEMA IF EXISTS ffd CASCADE", name)
        else:
            await self.perform(f'CREATE DATABASE "{name}"')
            self._databases.add(name)
        return self.dsn(name)


# A server dies with the thread that started it, so the shared one is started by a thread that outlives every test.
_STARTER = ThreadPoolExecutor(1, "postgres")


@cache
def server() -> PostgresServer:
    """Return the server that all tests in this process share, starting it on first use with fsync disabled."""
    shared = PostgresServer(*FAST)
    atexit.register(shared.remove)
    _STARTER.submit(shared.start).result()
    return shared


def new_database(name: str) -> str:
    """Create an empty database on the shared test server and return its DSN. For callers without an event loop."""
    return asyncio.run(server().new_database(name))


def free_port() -> int:
    return ports.free_ports(1)[0]


def _die_with_parent() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGQUIT)
