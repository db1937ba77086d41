"""Test database failover with two real Postgres servers: kill the primary and promote the replica."""

import json
import signal
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import anyio
import asyncpg
import pytest
from support.e2e.harness import RealDaemon
from support.waiting import eventually_async

from ffd.client.client import Client
from ffd.errors import Refusal
from ffd.testing.polling import next_poll
from ffd.testing.postgres import FAST, PASSWORD, USER, PostgresServer

pytestmark = [pytest.mark.postgres, pytest.mark.safety]

FFD = (sys.executable, "-m", "ffd.cli.main")
PATIENCE_S = 60.0
SETTINGS = """
[daemon]
store = "postgres"
lease_ttl_ms = "3s"
[postgres]
dsn = "{dsn}"
[local]
allow_shared_store = true
"""
WORK = """
echo $$ > {journal}.{name}.pid
echo {name} >> {journal}
until test -e {journal}.{name}; do sleep 0.05; done
"""


class Database:
    """A Postgres primary and its streaming replica."""

    def __init__(self, primary: PostgresServer, replica: PostgresServer) -> None:
        self.primary, self.replica = primary, replica
        hosts = f"127.0.0.1:{primary.port},127.0.0.1:{replica.port}"
        self.dsn = f"postgres://{USER}:{PASSWORD}@{hosts}/postgres?target_session_attrs=read-write"

    async def enable_synchronous_replication(self) -> None:
        """Make the primary wait for the replica before it acknowledges a commit."""
        await self.primary.perform("ALTER SYSTEM SET synchronous_standby_names = '*'")
        await self.primary.perform("SELECT pg_reload_conf()")

    async def fail_over(self) -> None:
        self.primary.stop(signal.SIGKILL)
        await self.replica.perform("SELECT pg_promote()")


@contextmanager
def database() -> Iterator[Database]:
    servers = [PostgresServer(*FAST)]
    try:
        servers[0].start()
        servers.append(PostgresServer(*FAST, primary=servers[0]))
        servers[1].start()
        yield Database(*servers)
    finally:
        for server in servers:
            server.remove()


class Deployment:
    """A daemon that uses the replicated database, and the journal that its tasks write."""

    def __init__(self, directory: Path, database: Database) -> None:
        self.database = database
        self.journal = directory / "journal"
        config = directory / "ffd.toml"
        config.write_text(SETTINGS.format(dsn=database.dsn))
        self.daemon = RealDaemon(directory / "state", "--config", str(config))

    async def submit(self, client: Client, name: str) -> str:
        """Submit a single-task workflow and wait until it starts. The task runs until `release` is called."""
        work = WORK.format(name=name, journal=self.journal)
        accepted = await client.submit(json.dumps({"name": name, "tasks": {"work": {"run": work}}}).encode())
        await self.until(lambda: name in self.started())
        return str(accepted.workflow)

    async def until(self, condition: Callable[[], bool]) -> None:
        with anyio.fail_after(PATIENCE_S):
            while not condition():
                await next_poll()

    def started(self) -> list[str]:
        return self.journal.read_text().splitlines() if self.journal.exists() else []

    def is_alive(self, name: str) -> bool:
        return Path("/proc", Path(f"{self.journal}.{name}.pid").read_text().strip()).exists()

    def release(self, name: str) -> None:
        Path(f"{self.journal}.{name}").touch()

    async def succeeds(self, client: Client, workflow: str) -> None:
        with anyio.fail_after(PATIENCE_S):
            async for _ in client.watch(workflow, token="0.0"):
                pass
        assert (await client.get(workflow)).state == "succeeded"


def run_scenario(directory: Path, scenario: Callable[[Deployment], Coroutine[Any, Any, None]]) -> None:
    with database() as found:
        deployment = Deployment(directory, found)
        try:
            anyio.run(scenario, deployment)
        finally:
            for name in deployment.started():
                deployment.release(name)
            if deployment.daemon.process is not None and deployment.daemon.process.poll() is None:
                deployment.daemon.stop()


def test_daemon_survives_failover_to_a_synchronous_replica(tmp_path: Path) -> None:
    async def scenario(deployment: Deployment) -> None:
        await deployment.database.enable_synchronous_replication()
        await deployment.daemon.start()
        async with deployment.daemon.client() as client:
            before = await deployment.submit(client, "before")
            await deployment.database.fail_over()
            await deployment.submit(client, "after")
            deployment.release("before")
            await deployment.succeeds(client, before)
        assert deployment.started() == ["before", "after"]
        assert deployment.daemon.process is not None and deployment.daemon.process.poll() is None

    run_scenario(tmp_path, scenario)


def test_failover_to_a_lagging_replica_requires_accept_loss(tmp_path: Path) -> None:
    """Check that even an idle daemon detects the loss.

    After the loss is accepted, the lost workflow's task is stopped, the other tasks continue, and no task runs twice.
    """

    async def scenario(deployment: Deployment) -> None:
        daemon, replica = deployment.daemon, deployment.database.replica
        await daemon.start()
        async with daemon.client() as client:
            replicated = [await deployment.submit(client, name) for name in ("one", "two")]
            await wait_for_replication(deployment.database)
            replica.stop()
            lost = await deployment.submit(client, "lost")
        deployment.database.primary.stop(signal.SIGKILL)
        replica.start()
        await replica.perform("SELECT pg_promote()")
        assert await anyio.to_thread.run_sync(daemon.wait) == 2
        log = "\n".join(daemon.lines)
        assert "has lost commits" in log and "--accept-loss" in log
        daemon.args += ("--accept-loss",)
        await daemon.start()
        async with daemon.client() as client:
            await deployment.until(lambda: not deployment.is_alive("lost"))
            with pytest.raises(Refusal):
                await client.get(lost)
            for name in ("one", "two"):
                deployment.release(name)
            for workflow in replicated:
                await deployment.succeeds(client, workflow)
        assert deployment.started() == ["one", "two", "lost"]

    run_scenario(tmp_path, scenario)


async def wait_for_replication(database: Database) -> None:
    """Wait until the replica has caught up with the primary."""
    primary, replica = [
        await asyncpg.connect(server.dsn("postgres")) for server in (database.primary, database.replica)
    ]
    try:
        written = await primary.fetchval("SELECT pg_current_wal_lsn()::text")
        await eventually_async(lambda: replica.fetchval("SELECT pg_last_wal_replay_lsn() >= $1::text::pg_lsn", written))
    finally:
        await primary.close()
        await replica.close()
