"""The cluster of `ffd demo`, in virtual time: busy from the first moment, the same for the same seed, and bounded."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import msgspec
from world import SimClock, World, reign_of, run

from ffd.core.model import AttemptId
from ffd.daemon import fsck
from ffd.daemon.app import Daemon
from ffd.demo.serve import MAX_PENDING_TASKS, Demo, DemoOptions
from ffd.plugins.ports import ListQuery, LogStore
from ffd.settings import Limits

HOUR_S = 6  # of the workload, 600 times as fast
SMALL = DemoOptions(nodes_count=100, seed=3)


@asynccontextmanager
async def demo_of(world: World, asked: DemoOptions = SMALL) -> AsyncIterator[tuple[Demo, Daemon]]:
    demo = Demo(asked, SimClock())
    given = msgspec.structs.replace(world.parts(), settings=demo.settings(Path("/nowhere")))
    async with world.daemon(await demo.prepare(given)) as daemon, anyio.create_task_group() as group:
        group.start_soon(demo.run, daemon.engine)
        yield demo, daemon
        group.cancel_scope.cancel()


@run
async def test_whoever_looks_finds_a_busy_cluster() -> None:
    async with demo_of(World()) as (demo, daemon):
        engine = daemon.engine
        (gpus,) = await engine.gpus()
        assert gpus.used_count > 0.7 * gpus.total_count
        assert len([quota for quota in await engine.quotas() if quota.used]) >= 4
        ended = await engine.workflows(ListQuery(states=("succeeded", "failed")))
        assert {"succeeded", "failed"} == {page.state for page in ended}
        assert any("a fan" in node.why for node in await engine.nodes())
        oldest = (await engine.live_workflows(ListQuery(limit=1), (), "oldest", 0))[0]
        assert demo.ticks.now_ms() - oldest.accepted_at_ms > 60_000


@run
async def test_it_goes_on_and_stays_within_bounds() -> None:
    world = World()
    async with demo_of(world, DemoOptions(speed=600, nodes_count=32)) as (_, daemon):
        sizes = []
        for _ in range(3):  # ended workflows stay for five hours of the workload
            await anyio.sleep(6 * HOUR_S)
            sizes.append(len(world.database.entries))
            assert reign_of(daemon).ready_count() < MAX_PENDING_TASKS + 100
        newest = (await daemon.engine.workflows(ListQuery(limit=1)))[0]
        assert newest.accepted_at_ms > world.clock.wall_ms() - HOUR_S * 1_000
        assert max(sizes) < 2 * min(sizes)


@run
async def test_what_is_stored_of_the_past_is_as_a_daemon_would_have_stored_it() -> None:
    heads = []
    for _ in range(2):
        world = World()
        demo = Demo(SMALL, SimClock())
        parts = world.parts()
        await demo.prepare(parts)
        assert await fsck.check(parts.store, Limits()) == []
        heads.append(await parts.store.head())
    assert heads[0] == heads[1]


async def whole(logs: LogStore, attempt: AttemptId, size: int) -> bytes:
    """A log, read in pieces of `size`."""
    found, offset = b"", 0
    while True:
        chunk = await logs.read(attempt, 0, offset, size)
        assert chunk.offset == offset
        found, offset = found + chunk.data, chunk.next_offset
        if chunk.eof:
            return found


@run
async def test_a_log_is_the_same_in_pieces_and_ends_with_what_went_wrong() -> None:
    async with demo_of(World()) as (demo, daemon):
        failed = next(
            page
            for page in await daemon.engine.workflows(ListQuery(states=("failed",)))
            if page.cause is not None and page.cause.tail
        )
        assert failed.cause is not None
        (attempt, *_) = await daemon.engine.attempts(failed.id, failed.cause.task, 0)
        text = await whole(demo.logs, attempt, 1 << 20)
        for size in (1, 71, 72, 1_000):
            assert await whole(demo.logs, attempt, size) == text
        assert text.endswith(failed.cause.tail.encode())
        assert (await demo.logs.read(attempt, 0, -10, 100)).data == text[-10:]
