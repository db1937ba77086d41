"""A daemon that archives its workflows to a fake blob store."""

import anyio
import anyio.lowlevel
import anyio.to_thread
import msgspec
import pytest

from ffd.daemon.jobs.log_shipper import read_database_id
from ffd.daemon.jobs.retention import Retention
from ffd.errors import Unavailable
from ffd.host.config import settings
from ffd.plugins.blobs.memory import MemoryBlobStore
from ffd.plugins.logs.cold_blobs import BlobColdLogs
from ffd.plugins.logs.files import FileLogs
from ffd.plugins.logs.tiered import TieredLogs
from support.daemon.world import World, ended, submit

HOUR_MS = 3_600_000
ARCHIVE = {"retention": {"success_ms": "1h", "failure_ms": "1h"}, "archive": {"enabled": True}}


async def run_inline(work, *arguments, **options):
    await anyio.lowlevel.checkpoint()
    return work(*arguments)


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    """Virtual time does not wait for threads."""
    monkeypatch.setattr(anyio.to_thread, "run_sync", run_inline)


class Blobs(MemoryBlobStore):
    is_down = False

    async def put(self, key, data):
        if self.is_down:
            raise Unavailable("the blob store is down")
        await super().put(key, data)

    async def keys(self, prefix):
        return sorted([blob.key async for blob in self.list(prefix)])


class Site(World):
    """A world with a blob store. With a `directory`, each head node keeps its logs there and ships them."""

    def __init__(self, tables, directory=None):
        super().__init__()
        self.blobs, self.tables, self.directory = Blobs(), tables, directory

    def deps(self, owner="one"):
        deps = super().deps(owner=owner)
        logs = deps.logs
        if self.directory:
            hot = FileLogs(self.directory / owner, is_apart=True)
            logs = TieredLogs(hot, BlobColdLogs(self.blobs), lambda: read_database_id(deps.store))
        self.last = msgspec.structs.replace(deps, settings=settings.build(self.tables, ""), blobs=self.blobs, logs=logs)
        return self.last

    async def sweep(self, daemon, hours=2):
        self.clock.wall_shift_ms += hours * HOUR_MS
        return await Retention(self.last, daemon.engine, daemon.shipper).sweep()

    def local_logs(self, owner="one"):
        return sorted(path.name for path in (self.directory / owner).rglob("*.log"))


async def finished(daemon, *tasks, **options):
    workflow = (await submit(daemon, *tasks, **options)).workflow
    await ended(daemon, workflow)
    return workflow


async def answers(engine, workflow):
    """Return what the read operations say about a workflow."""
    page, tasks = await engine.workflow(workflow), await engine.tasks(workflow)
    events = await engine.past_events(workflow, "0.0")
    return {
        "page": msgspec.structs.replace(page, number=0, archived=False, expires_at_ms=0, will_be_archived=False),
        "resolved": [await engine.resolve(ref, page.project) for ref in (page.handle, str(workflow))],
        "tasks": tasks,
        "items": [await engine.items(workflow, each.name, history=True) for each in tasks],
        "spec": await engine.spec(workflow),
        "events": events,
        "last": [(await engine.past_events(workflow, "last", count)).events for count in (1, 4, 99)],
        "logs": [(await engine.item_logs(workflow, each.name, -1)).attempts for each in tasks],
        "resumed": [await engine.past_events(workflow, event.id, 1) for event in events.events],
        "watched": [event async for each in engine.watch(workflow, "0.0") for event in each.events],
    }
