"""Measure what blob transfers and garbage collection cost the daemon.

`blobs 256 2000` transfers 256 MiB instead of 2 GiB, and collects with 2,000 stored workflows instead of 100,000.
"""

import hashlib
import os
import shutil
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import anyio
import anyio.to_thread

from bench.daemon import Daemon, daemon, scratch
from bench.table import show, verdict
from ffd.core.commands import Submit
from ffd.core.spec import Spec, Task
from ffd.daemon.bootstrap import running
from ffd.daemon.project_blobs import BlobId
from ffd.host.config import settings
from ffd.sdk.blob_store.client import BlobClient
from ffd.sdk.blob_store.transfer import download, upload

Row = tuple[str, str, str]
FILES_COUNT = 10_000
SUBMIT_BATCH_COUNT = 500


async def observe(server: Daemon, work: Callable[[], object]) -> tuple[float, float, int]:
    """Run `work` in a thread. Return its duration, the slowest `status` call in ms, and the daemon's peak memory."""
    slowest_ms, peak_bytes = 0.0, 0

    async def sample() -> None:
        nonlocal slowest_ms, peak_bytes
        async with server.client() as client:
            while True:
                asked_s = time.perf_counter()
                await client.status()
                slowest_ms = max(slowest_ms, (time.perf_counter() - asked_s) * 1e3)
                peak_bytes = max(peak_bytes, server.rss_bytes())
                await anyio.sleep(0.02)

    async with anyio.create_task_group() as group:
        group.start_soon(sample)
        start_s = time.perf_counter()
        await anyio.to_thread.run_sync(work)
        group.cancel_scope.cancel()
    return time.perf_counter() - start_s, slowest_ms, peak_bytes


def round_trip(client: BlobClient, path: Path) -> None:
    download(client, upload(client, path).digest, f"{path}.copy")


def copy_and_sync(path: Path) -> None:
    shutil.copyfile(path, f"{path}.baseline")
    with open(f"{path}.baseline", "rb") as file:
        os.fsync(file)
    os.unlink(f"{path}.baseline")


def write_inputs(file: Path, tree: Path, mebibytes: int) -> None:
    with file.open("wb") as stream:
        for _ in range(mebibytes):
            stream.write(os.urandom(1 << 20))
    tree.mkdir()
    for number in range(FILES_COUNT):
        (tree / str(number)).write_bytes(os.urandom(1_000))


async def transfers(directory: str, mebibytes: int) -> list[Row]:
    file, tree = Path(directory, "file"), Path(directory, "tree")
    write_inputs(file, tree, mebibytes)
    async with daemon("--runtime", "local", inside=directory) as server:
        client = BlobClient(server.address, "", "default")
        copy_s, quiet_ms, idle_bytes = await observe(server, partial(copy_and_sync, file))
        file_s, slowest_ms, peak_bytes = await observe(server, partial(round_trip, client, file))
        tree_s, _, _ = await observe(server, partial(round_trip, client, tree))
    with file.open("rb") as original, open(f"{file}.copy", "rb") as copy:
        assert hashlib.file_digest(original, "sha256").digest() == hashlib.file_digest(copy, "sha256").digest()
    assert all(path.read_bytes() == Path(f"{tree}.copy", path.name).read_bytes() for path in tree.iterdir())
    added_mb = (peak_bytes - idle_bytes) / 1e6
    return [
        (f"baseline: local copy of {mebibytes} MiB with fsync", f"{copy_s:.1f} s", ""),
        ("baseline: slowest status call during that copy", f"{quiet_ms:.0f} ms", ""),
        (f"{mebibytes} MiB up and down", f"{file_s:.1f} s", ""),
        ("slowest status call meanwhile", f"{slowest_ms:.0f} ms", verdict(slowest_ms, 250, 50, less=True)),
        ("memory added to the daemon", f"{added_mb:.0f} MB", verdict(added_mb, 100, 50, less=True)),
        (f"{FILES_COUNT:,} files of 1 kB up and down", f"{tree_s:.1f} s", ""),
    ]


async def collections(directory: str, count: int) -> list[Row]:
    """Store finished workflows in SQLite that each refer to their own blob, and collect twice."""
    tables = {"daemon": {"state_dir": f"{directory}/gc", "runtime": "virtual", "pretend": "8x8:H100"}}
    spec = Spec(name="bench", tasks=(Task(name="t", kind="command", argv=("true",)),))
    async with running(settings.build({**tables, "telemetry": {"log_level": "error"}}, "bench")) as started:
        engine, start_s = started.engine, time.process_time()
        term = started.daemon.engine.require_leader()
        digests = [hashlib.sha256(b"%d" % number).hexdigest() for number in range(count)]
        for first in range(0, count, SUBMIT_BATCH_COUNT):
            async with anyio.create_task_group() as group:
                for digest in digests[first : first + SUBMIT_BATCH_COUNT]:
                    group.start_soon(engine.ask, Submit(spec=spec, spec_digest="bench", params={"input": digest}))
            while term.state.workflows:
                await anyio.sleep(0.02)
        rows = [(f"baseline: CPU time to run {count:,} workflows", f"{time.process_time() - start_s:.1f} s", "")]
        # Write the files without the daemon, which would sync each one and start a collection of its own.
        paths = [Path(directory, "gc", "blobs", BlobId("default", digest).key()) for digest in digests]
        paths[0].parent.mkdir(parents=True)
        for path in paths:
            path.touch()
        for label in ("the first collection of a term", "a later collection"):
            start_s = time.process_time()
            assert await term.blob_collector.collect() == (0, 0)
            rows.append((f"CPU time of {label}, {count:,} blobs", f"{time.process_time() - start_s:.2f} s", ""))
    return rows


def main(mebibytes: str = "2048", workflows: str = "100000") -> None:
    with scratch() as directory:
        show(anyio.run(transfers, directory, int(mebibytes)) + anyio.run(collections, directory, int(workflows)))
