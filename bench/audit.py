"""Measure what the audit entry adds to a submission, and how fast a large audit log is searched.

The baseline is the same daemon, with the audit records left out of each commit. `audit 100000` uses a smaller log.
"""

import random
import sys
import time
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from sqlite3 import connect
from subprocess import DEVNULL, Popen
from typing import Any

import anyio

from bench.daemon import Daemon, document, scratch
from bench.search import wait_for_migration
from bench.table import show
from ffd.api.auth import audit
from ffd.client.client import Client
from ffd.plugins.interfaces.records import ROW_PREFIX
from ffd.plugins.store.sqlite.store import SqliteStore

SUBMITS_COUNT, CLIENTS_COUNT, ROUNDS_COUNT = 1_600, 16, 3
WITHOUT_AUDIT = """
from ffd.api.auth.request_context import RequestContext
from ffd.cli.main import main
RequestContext.ask = lambda self, command, attachment=None, target="": self.engine.ask(command, attachment)
main()
"""
# Half of the entries are from `ci` in `build`. The others are spread over 200 users and 50 projects.
SEARCHES: Mapping[str, dict[str, Any]] = {
    "no filter": {},
    "one project": {"project": "team3/p1"},
    "one user": {"user": "user7"},
    "one user in one project": {"user": "user7", "project": "team3"},
    "the busiest user in a project without matches": {"user": "ci", "project": "team3/p1"},
    "a user without entries": {"user": "nobody"},
}


class Baseline(Daemon):
    def spawn(self) -> None:
        command = [sys.executable, "-c", WITHOUT_AUDIT, "daemon", "run", "--state", str(self.state)]
        self.process = Popen([*command, "--listen", self.address, *self.args], stderr=DEVNULL)


async def submit_cpu_us(kind: type[Daemon]) -> float:
    """Return the daemon's CPU time per submission of a workflow that only waits for an approval."""
    source = document("w", {"t": {"run": "true", "approve": ["user:nobody"]}})

    async def submit(client: Client, count: int) -> None:
        for _ in range(count):
            await client.submit(source, project="research/llm")

    with scratch() as directory:
        server = kind(Path(directory), "--runtime", "virtual")
        try:
            await server.start()
            async with server.client() as client:
                await submit(client, 20)
                before_s = server.cpu_s()
                async with anyio.create_task_group() as group:
                    for _ in range(CLIENTS_COUNT):
                        group.start_soon(submit, client, SUBMITS_COUNT // CLIENTS_COUNT)
                return (server.cpu_s() - before_s) / SUBMITS_COUNT * 1e6
        finally:
            server.stop()


def fill(database: Path, count: int) -> None:
    """Insert entries into a stopped daemon's database as storage format 6 had them, so that it migrates them."""
    rng = random.Random(1)
    with closing(connect(database)) as connection, connection:
        connection.execute("PRAGMA cache_size = -200000")
        connection.execute("DELETE FROM migrations")
        for number in range(count):
            user, project = f"user{rng.randrange(200)}", f"team{rng.randrange(10)}/p{rng.randrange(5)}"
            user, project = ("ci", "build") if number % 2 else (user, project)
            entry = audit.new_entry(user, "10.0.0.1", "submit", project, f"train.{number}", "params=lr")
            rows = [(ROW_PREFIX + key, value) for key, value in audit.records_of(entry).items()]
            connection.executemany("INSERT INTO meta VALUES (?, ?)", rows)


def used_bytes(database: Path) -> int:
    with closing(connect(database)) as connection:
        sql = """SELECT (page_count - freelist_count) * page_size
            FROM pragma_page_count, pragma_freelist_count, pragma_page_size"""
        return int(connection.execute(sql).fetchone()[0])


async def search_rows(count: int) -> list[tuple[str, str, str]]:
    with scratch() as directory:
        server = Daemon(Path(directory), "--runtime", "virtual")
        try:
            await server.start()
            server.stop()
            fill(server.state / "ffd.db", count)
            rows = [("size per entry in format 6", f"{used_bytes(server.state / 'ffd.db') / count:.0f} B", "")]
            async with SqliteStore(server.state) as store:
                await server.start()
                rows.append(("migration", *await wait_for_migration(server, store)))
            rows.append(("size per entry", f"{used_bytes(server.state / 'ffd.db') / count:.0f} B", ""))
            async with server.client() as client:
                for name, filters in SEARCHES.items():
                    started_s, before_s = time.perf_counter(), server.cpu_s()
                    found = [entry async for entry in client.audit(limit=100, **filters)]
                    remark = f"{len(found)} entries, {(server.cpu_s() - before_s) * 1e3:.0f} ms of daemon CPU"
                    rows.append((f"search: {name}", f"{(time.perf_counter() - started_s) * 1e3:.0f} ms", remark))
            return rows
        finally:
            server.stop()


def main(count: str = "1000000") -> None:
    rounds = [[anyio.run(submit_cpu_us, kind) for kind in (Baseline, Daemon)] for _ in range(ROUNDS_COUNT)]
    baseline_us, audited_us = map(min, zip(*rounds, strict=True))
    show(
        [
            ("baseline: daemon CPU per submission without audit", f"{baseline_us:.0f} us", ""),
            ("daemon CPU per submission", f"{audited_us:.0f} us", f"{audited_us / baseline_us:.2f} x baseline"),
            *anyio.run(search_rows, int(count)),
        ]
    )
