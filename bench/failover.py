"""Measure how soon a standby makes its first decision after the leader fails, with Postgres and default settings.

The baseline is a frozen leader, which gives no sign of death, so the standby waits for the whole lease. The decision is
to accept a workflow, which a client submits as soon as the standby reports that it leads.
"""

import signal
import statistics
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import mkdtemp

import anyio

from bench.daemon import Daemon, document, scratch
from bench.table import show, verdict
from ffd.errors import FfdError
from ffd.testing.postgres import PostgresServer

REPETITIONS, IDLE_S = 5, 20
NODES = ("--runtime", "virtual", "--pretend", "64x8:H100")


@asynccontextmanager
async def pair(server: PostgresServer, directory: str) -> AsyncIterator[tuple[Daemon, Daemon]]:
    """Start a leader and a standby on an empty database."""
    config = Path(directory) / "ffd.toml"
    config.write_text(f'[daemon]\nstore = "postgres"\n[postgres]\ndsn = "{await server.new_database("bench")}"\n')
    leader, standby = [Daemon(Path(mkdtemp(dir=directory)), "--config", str(config), *NODES) for _ in range(2)]
    try:
        await leader.start()
        standby.spawn()
        await until_role(standby, "standby")
        await anyio.sleep(1.5)
        yield leader, standby
    finally:
        for daemon in (leader, standby):
            if daemon.process is not None:
                daemon.kill()


async def until_role(daemon: Daemon, role: str) -> None:
    with anyio.fail_after(120):
        while True:
            try:
                async with daemon.client() as client:
                    while (await client.status()).role != role:
                        await anyio.sleep(0.02)
                    return
            except FfdError:  # The daemon is still starting.
                await anyio.sleep(0.05)


async def takeover_s(server: PostgresServer, directory: str, how: signal.Signals) -> float:
    """Send the signal `how` to the leader, and return the seconds until the standby has accepted a workflow."""
    async with pair(server, directory) as (leader, standby):
        assert leader.process is not None
        start = time.perf_counter()
        leader.process.send_signal(how)
        await until_role(standby, "leader")
        async with standby.client() as client:
            await client.submit(document("bench", {"a": {"command": ["true"]}}))
        return time.perf_counter() - start


async def measure(server: PostgresServer, directory: str) -> None:
    killed = [await takeover_s(server, directory, signal.SIGKILL) for _ in range(REPETITIONS)]
    stopped_s = max([await takeover_s(server, directory, signal.SIGTERM) for _ in range(REPETITIONS)])
    frozen_s = await takeover_s(server, directory, signal.SIGSTOP)
    async with pair(server, directory) as daemons:
        before = [daemon.cpu_s() for daemon in daemons]
        await anyio.sleep(IDLE_S)
        leader, standby = [100 * (each.cpu_s() - cpu_s) / IDLE_S for each, cpu_s in zip(daemons, before, strict=True)]
    show(
        [
            ("failover after kill -9, median", f"{statistics.median(killed):.2f} s", ""),
            ("failover after kill -9, slowest", f"{max(killed):.2f} s", verdict(max(killed), 3, 2, less=True)),
            ("baseline: failover from a frozen leader", f"{frozen_s:.1f} s", ""),
            ("failover after a clean stop, slowest", f"{stopped_s:.2f} s", verdict(stopped_s, 1, 0.3, less=True)),
            ("idle leader, CPU", f"{leader:.2f} % of a core", verdict(leader, 1, 0.1, less=True)),
            ("idle standby, CPU", f"{standby:.2f} % of a core", verdict(standby, 1, 0.1, less=True)),
        ]
    )


def main() -> None:
    server = PostgresServer()
    server.start()
    try:
        with scratch() as directory:
            anyio.run(measure, server, directory)
    finally:
        server.remove()
