"""Test garbage collection of blobs with real tasks, a Postgres store and an S3 bucket."""

import json
from hashlib import sha256

import anyio
import pytest
from support.daemon.world import leader_term
from support.servers.s3 import minio_server

import ffd
from ffd.daemon import blob_collector
from ffd.daemon.bootstrap import running
from ffd.daemon.project_blobs import UNUSED_RECORDS, BlobId
from ffd.host.config.settings import build
from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.postgres, pytest.mark.safety]

ORPHANS_COUNT = 5  # several pages of records


def run_workflow(address, directory, name, cache=False, last="true"):
    """Run a workflow with its own code snapshot, which stores a directory. That makes three blobs and a marker."""
    (directory / name).mkdir()
    (directory / name / "source").write_text(name)
    store = {"run": "mkdir out; cp source out", "artifacts": {"out": {"path": "out", "store": True}}, "cache": cache}
    tasks = {"store": store, "last": {"needs": ["store"], "run": last}}
    (directory / name / "flow.json").write_text(json.dumps({"name": name, "code": ".", "tasks": tasks}))
    return ffd.connect(address).submit(str(directory / name / "flow.json")).wait(120)


def test_only_the_blobs_of_stored_workflows_and_cached_results_remain(tmp_path_factory, monkeypatch):
    for name, value in {"FIRST_MS": 10**12, "EVERY_MS": 0, "PAGE_COUNT": 2}.items():
        monkeypatch.setattr(blob_collector, name, value)
    home = tmp_path_factory.mktemp("gc")
    address = f"unix:{home}/s"

    async def keys(blobs):
        return {info.key async for info in blobs.list("projects/default/")}

    async def collect(daemon, times):
        return [(await leader_term(daemon).blob_collector.collect())[0] for _ in range(times)]

    async def main(settings):
        async with running(settings) as started:
            blobs = started.engine.blobs
            failed = await anyio.to_thread.run_sync(run_workflow, address, home, "failed", False, "false")
            kept = await keys(blobs)
            await anyio.to_thread.run_sync(run_workflow, address, home, "cached", True)
            cached = await keys(blobs) - kept
            await anyio.to_thread.run_sync(run_workflow, address, home, "expired")
            before = await keys(blobs)
            assert (len(kept), len(cached), len(before)) == (4, 4, 12)
            for number in range(ORPHANS_COUNT):
                await blobs.put(BlobId("default", sha256(b"%d" % number).hexdigest()).key(), b"%d" % number)
            assert await collect(started.daemon, 2) == [0, 0]
        async with running(settings) as started:  # The counts survive a restart.
            blobs, deps = started.engine.blobs, started.daemon._deps
            assert await collect(started.daemon, 1) == [ORPHANS_COUNT]
            assert await keys(blobs) == before
            assert await deps.store.sweep(deps.clock.wall_ms() + 1, 1, 0, 10) == [2, 3]
            # First the two snapshots and the expired workflow's manifest are deleted, and then that manifest's chunk.
            assert await collect(started.daemon, 6) == [0, 0, 3, 0, 0, 1]
            remaining = await keys(blobs)
            assert kept < remaining < kept | cached and len(remaining) == 7
            assert await started.engine.records().scan(UNUSED_RECORDS) == []
            await anyio.to_thread.run_sync(lambda: failed["store"].download("out", home / "out"))
            assert (home / "out/source").read_text() == "failed"

    with minio_server(home) as s3:
        settings = {
            "daemon": {"state_dir": str(home / "state"), "listen": [address], "store": "postgres"},
            "postgres": {"dsn": new_database("blob_collector")},
            "local": {"allow_shared_store": True},
            "blobs": s3.settings(),
        }
        anyio.run(main, build(settings, "test"))
