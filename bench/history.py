"""Measure cold logs, the archive and retention, each beside its baseline. `history 20000` uses a smaller archive.

The log is written by a real task, and the blob store is a directory. The archive holds 100 real workflows, and each is
described once, so that no cache helps. The other workflows exist only in its index, under the same name and project.

The target for archiving is to keep up with the rate at which workflows are submitted and run.
"""

import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from typing import Any

import anyio
from msgspec.structs import replace

from bench.daemon import document, scratch
from bench.table import show, verdict
from ffd.cli.viewing.log_tail import LINE_GUESS_BYTES
from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.daemon.jobs.retention import Retention
from ffd.daemon.queries.archive import Indexed
from ffd.host.config import settings
from ffd.plugins.ports import ListQuery

LOG_BYTES = 64 << 20
TAIL_LINES = 100
TAILS_COUNT = 9
DESCRIBES_COUNT = 100
SWEPT_COUNT = 2_000
WRITE_LOG = f"""
import random, sys
lines = (b"step %d loss=%.6f lr=3e-4 tokens/s=%d\\n" % (n, random.random(), n % 9973) for n in range(10**9))
size = 0
while size < {LOG_BYTES} - 200_000:
    size += sys.stdout.buffer.write(b"".join([next(lines) for _ in range(1000)]))
"""


def running(state: Path, **tables: Any) -> AbstractAsyncContextManager[bootstrap.Running]:
    daemon = {"state_dir": str(state), **tables.pop("daemon", {})}
    return bootstrap.running(settings.build({"daemon": daemon, "telemetry": {"log_level": "error"}, **tables}, "bench"))


async def timed_ms(work: Callable[[], Awaitable[object]]) -> float:
    began_s = time.perf_counter()
    await work()
    return (time.perf_counter() - began_s) * 1000


async def until_ended(client: Client, ref: str) -> None:
    async for _ in client.watch(ref, token="0.0"):
        pass
    assert (await client.get(ref)).state == "succeeded"


async def tail(state: Path, **tables: Any) -> tuple[float, int]:
    """Return the median time to fetch the last lines from a fresh daemon, and the bytes read from the blob store."""
    times_ms, sizes = [], []
    for _ in range(TAILS_COUNT):
        async with running(state, **tables) as daemon, await Client.connect(daemon.address) as client:
            blobs, get = daemon.daemon.engine.blobs, daemon.daemon.engine.blobs.get
            sizes.clear()

            async def counted_get(key: str, get: Any = get) -> bytes:
                data: bytes = await get(key)
                sizes.append(len(data))
                return data

            async def read(client: Client = client) -> None:
                batches = client.follow_log("talk.1", offset=-TAIL_LINES * LINE_GUESS_BYTES, follow=False)
                assert sum([each.data.count(b"\n") async for batch in batches for each in batch.lines]) > TAIL_LINES

            blobs.get = counted_get  # type: ignore[method-assign, assignment]
            times_ms.append(await timed_ms(read))
    return statistics.median(times_ms), sum(sizes)


async def log_rows(state: Path) -> list[tuple[str, str, str]]:
    async with running(state) as daemon, await Client.connect(daemon.address) as client:
        await client.submit(document("talk", {"t": {"command": [sys.executable, "-c", WRITE_LOG]}}))
        await until_ended(client, "talk.1")
    hot_ms, _ = await tail(state)
    async with running(state, cold_logs={"store": "blobs"}):
        began_s = time.perf_counter()
        while any(state.glob("runs/1/*.log")):
            await anyio.sleep(0.02)
        shipping_s = time.perf_counter() - began_s
    stored_bytes = sum(path.stat().st_size for path in state.glob("blobs/logs/**/*.gz"))
    cold_ms, read_bytes = await tail(state, cold_logs={"store": "blobs"})
    return [
        ("ship a 64 MiB log to a directory", f"{shipping_s:.1f} s", f"stored in {stored_bytes / 2**20:.1f} MiB"),
        ("last 100 lines, local file", f"{hot_ms:.1f} ms", "baseline"),
        ("last 100 lines, cold", f"{cold_ms:.1f} ms", verdict(cold_ms, 200, 50, less=True)),
        ("  read from the blob store", f"{read_bytes / 1024:.0f} KiB", ""),
    ]


async def describe(client: Client, ref: str) -> None:
    """Make the calls of `ffd describe`."""
    assert (await client.get(ref)).archived
    assert [task async for task in client.all_tasks(ref)]
    token = "0.0"
    while (page := await client.story(ref, token=token)).events:
        token = page.token


async def describe_ms(state: Path, count: int) -> float:
    """Return the median time to describe an archived workflow by its handle, among `count` of them."""
    tables = {"daemon": {"runtime": "virtual"}, "archive": {"enabled": True}}
    async with running(state, **tables) as daemon, await Client.connect(daemon.address) as client:
        for _ in range(DESCRIBES_COUNT):
            accepted = await client.submit(document("real", {"a": {"run": "true"}, "b": {"run": "true"}}, ttl="1ms"))
            await until_ended(client, accepted.handle)
        engine = daemon.daemon.engine
        (listing,) = await engine.require_leader().history.list_workflows(ListQuery(limit=1))
        await anyio.sleep(0.01)
        await Retention(daemon.daemon._deps, engine).sweep()
        archive = engine.require_leader().archive
        assert archive is not None
        for first in range(DESCRIBES_COUNT + 1, count + 1, 2_000):
            numbers = range(first, min(first + 2_000, count + 1))
            listings = [replace(listing, workflow=n, number=n) for n in numbers]
            await archive.index([Indexed(each, "archive/none", label_keys=()) for each in listings])
    async with running(state, **tables) as daemon, await Client.connect(daemon.address) as client:
        refs = [f"real.{number}" for number in range(1, DESCRIBES_COUNT + 1)]
        return statistics.median([await timed_ms(partial(describe, client, ref)) for ref in refs])


async def retention_row(state: Path, *, archives: bool) -> tuple[str, str, str]:
    """Compare how fast retention removes small workflows with how fast the same daemon can run them."""
    tables = {"daemon": {"runtime": "virtual"}, "archive": {"enabled": archives}}
    sources = [document("w", {"a": {"run": "true"}}, ttl="1ms")] * SWEPT_COUNT
    async with running(state, **tables) as daemon, await Client.connect(daemon.address) as client:
        began_s = time.perf_counter()
        await client.submit_many(sources)
        while (await client.status()).workflow_count:
            await anyio.sleep(0.01)
        ended_s = time.perf_counter()
        count = await Retention(daemon.daemon._deps, daemon.daemon.engine).sweep()
        rate = count / (time.perf_counter() - ended_s)
    remark = f"submitted and run at {SWEPT_COUNT / (ended_s - began_s):,.0f}/s"
    return f"workflows {'archived' if archives else 'deleted'}", f"{rate:,.0f}/s", remark


async def run(count: int) -> None:
    with scratch() as directory:
        show(await log_rows(Path(directory, "logs")))
        show([await retention_row(Path(directory, str(each)), archives=each) for each in (False, True)])
        small_ms, large_ms = [await describe_ms(Path(directory, str(each)), each) for each in (count // 10, count)]
    show(
        [
            (f"describe among {count // 10:,} archived workflows", f"{small_ms:.1f} ms", "baseline"),
            (f"describe among {count:,}", f"{large_ms:.1f} ms", ""),
            ("ratio", f"{large_ms / small_ms:.2f}", verdict(large_ms / small_ms, 1.5, 1.2, less=True)),
        ]
    )


def main(count: str = "100000") -> None:
    anyio.run(run, int(count))
