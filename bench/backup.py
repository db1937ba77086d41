"""Measure `ffd backup create` of 30,000 workflows, against the database's own tool and `cp`. `backup 3000` uses fewer.

The workflows run on the virtual runtime, and each gets a copy of the files that one real local task has left. Both
methods copy to a directory on the same disk, beside a running daemon. Only ffd waits until its copy is durable.

The target for a repeated backup is a time that does not depend on the volume of unchanged blobs.
"""

import os
import shutil
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import anyio

from bench.daemon import Daemon, daemon, document, scratch
from bench.table import show, verdict
from ffd.client.client import Client
from ffd.testing.postgres import new_database, programs

SOURCE = document("w", {"t": {"run": "seq 500; echo v=1 >> $FFD_OUTPUT", "outputs": {"v": "int"}}})
BATCH_COUNT = 1_000
BLOB_BYTES, FEW_COUNT, MANY_COUNT = 16 << 20, 8, 80


async def run_workflows(client: Client, sources: list[bytes]) -> None:
    await client.submit_many(sources)
    while (await client.status()).workflow_count:
        await anyio.sleep(0.05)


async def make_files(runs: Path, count: int) -> None:
    async with daemon() as server, server.client() as client:
        await run_workflows(client, [SOURCE])
        template = [(path.name, path.is_file() and path.read_bytes()) for path in (server.state / "runs/1").iterdir()]
    for workflow in range(1, count + 1):
        os.makedirs(directory := f"{runs}/{workflow}")
        for name, content in template:
            if content is False:
                os.mkdir(f"{directory}/{name}")
            else:
                Path(directory, name).write_bytes(content.replace(b"1\n", b"%d\n" % workflow))


def add_blobs(state: Path, first: int, end: int) -> None:
    (directory := state / "blobs/projects/default/_sha256").mkdir(parents=True, exist_ok=True)
    content = os.urandom(BLOB_BYTES)
    for number in range(first, end):
        (directory / f"{number:064x}").write_bytes(content[number:] + content[:number])


class Took(NamedTuple):
    """A duration and the CPU time of this process and its finished children, both in seconds."""

    wall_s: float
    cpu_s: float

    @classmethod
    def since(cls, start: tuple[float, float] = (0, 0)) -> Took:
        return cls(time.perf_counter() - start[0], sum(os.times()[:4]) - start[1])

    def row(self, label: str, remark: str = "") -> tuple[str, str, str]:
        return label, f"{self.wall_s:.1f} s", f"CPU {self.cpu_s:.1f} s{remark and '; '}{remark}"


async def back_up(server: Daemon, destination: Path) -> tuple[Took, float]:
    """Return how long a backup took, and the slowest `status` call meanwhile in milliseconds."""
    command = [
        sys.executable,
        "-m",
        "ffd.cli.main",
        "backup",
        "create",
        str(destination),
        "--state",
        str(server.state),
    ]
    latencies_ms = []

    async def poll(client: Client) -> None:
        while True:
            asked_s = time.perf_counter()
            await client.status()
            latencies_ms.append((time.perf_counter() - asked_s) * 1000)
            await anyio.sleep(0.05)

    os.sync()
    async with server.client() as client, anyio.create_task_group() as group:
        group.start_soon(poll, client)
        start = Took.since()
        await anyio.run_process([*command, "--config", str(server.state / "ffd.toml")], stderr=None)
        took = Took.since(start)
        group.cancel_scope.cancel()
    return took, max(latencies_ms)


async def copy_by_hand(state: Path, dsn: str, destination: Path) -> Took:
    destination.mkdir()
    os.sync()
    start = Took.since()
    if dsn:
        await anyio.run_process([f"{programs()}/pg_dump", "-Fc", "-f", str(destination / "dump"), dsn])
    else:
        with closing(sqlite3.connect(state / "ffd.db")) as db, closing(sqlite3.connect(destination / "db")) as copy:
            db.backup(copy)
    await anyio.run_process(["cp", "-a", str(state / "runs"), str(state / "blobs"), str(destination)])
    return Took.since(start)


async def measure(home: Path, count: int, dsn: str) -> None:
    state, name = home / "state", "Postgres" if dsn else "SQLite"
    (state / "ffd.toml").write_text(f'[daemon]\nstore = "postgres"\n[postgres]\ndsn = "{dsn}"\n' if dsn else "")
    server = Daemon(state, "--runtime", "virtual", "--config", str(state / "ffd.toml"))
    plain = document("w", {"t": {"run": "true"}})
    try:
        await server.start()
        async with server.client() as client:
            for first in range(0, count, BATCH_COUNT):
                await run_workflows(client, [plain] * min(BATCH_COUNT, count - first))
        add_blobs(state, 0, FEW_COUNT)
        baseline = await copy_by_hand(state, dsn, home / f"{name}-by-hand")
        first, status_ms = await back_up(server, home / name)
        few, _ = await back_up(server, home / name)
        add_blobs(state, FEW_COUNT, MANY_COUNT)
        await back_up(server, home / name)
        many, _ = await back_up(server, home / name)
    finally:
        server.stop()
    shutil.rmtree(state / "blobs")
    for mark in (*state.glob("high-water*"), *state.glob("runs/mark")):
        mark.unlink()
    ratio = first.wall_s / baseline.wall_s
    show(
        [
            baseline.row(f"{name}: {'pg_dump' if dsn else 'backup API'} and cp, {count:,} workflows"),
            first.row("  ffd backup create", f"{ratio:.2f} x, {verdict(ratio, 2, less=True)}"),
            ("  slowest status call meanwhile", f"{status_ms:.0f} ms", verdict(status_ms, 250, less=True)),
            few.row(f"  again, with {FEW_COUNT * BLOB_BYTES >> 20:,} MiB of unchanged blobs"),
            many.row(f"  again, with {MANY_COUNT * BLOB_BYTES >> 20:,} MiB", f"{many.wall_s / few.wall_s:.2f} x"),
        ]
    )


def main(count: str = "30000", stores: str = "12") -> None:
    """Run the benchmark. `stores` has a 1 for SQLite, and a 2 for Postgres."""
    with scratch() as directory:
        anyio.run(make_files, Path(directory, "state/runs"), int(count))
        if "1" in stores:
            anyio.run(measure, Path(directory), int(count), "")
        if "2" in stores and programs():
            anyio.run(measure, Path(directory), int(count), new_database("backup"))
