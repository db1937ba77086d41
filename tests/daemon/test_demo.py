"""Test, in virtual time, that the `ffd demo` cluster starts busy, is deterministic and does not grow without bound."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import msgspec
import pytest
from support.daemon.world import SimClock, World, leader_term, run

from ffd.cli.demo.serve import MAX_PENDING_TASKS, Demo, DemoOptions
from ffd.core.model import AttemptId
from ffd.daemon.app import Daemon
from ffd.daemon.offline import fsck
from ffd.host.config.settings import Limits
from ffd.plugins.ports import ListQuery, LogStore

HOUR_S = 6  # seconds per workload hour at 600x speed
SMALL = DemoOptions(nodes_count=100, seed=3)


@asynccontextmanager
async def demo_of(world: World, options: DemoOptions = SMALL) -> AsyncIterator[tuple[Demo, Daemon]]:
    demo = Demo(options, SimClock())
    deps = msgspec.structs.replace(world.deps(), settings=demo.settings(Path("/nowhere")))
    async with world.daemon(await demo.prepare(deps)) as daemon, anyio.create_task_group() as group:
        group.start_soon(demo.run, daemon.engine)
        yield demo, daemon
        group.cancel_scope.cancel()


@run
async def test_cluster_is_busy_from_the_start() -> None:
    async with demo_of(World()) as (demo, daemon):
        engine = daemon.engine
        (gpus,) = await engine.gpus()
        assert gpus.used_count > 0.7 * gpus.total_count
        assert len([quota for quota in await engine.quotas() if quota.used]) >= 4
        ended = await engine.workflows(ListQuery(states=("succeeded", "failed")))
        assert {"succeeded", "failed"} == {page.state for page in ended}
        assert any("fan replacement" in node.why for node in await engine.nodes())
        trends = (await engine.overview(lambda project: True)).trends
        assert len(trends) == 60 and all(point.used_permille for point in trends)
        oldest = (await engine.live_workflows(ListQuery(limit=1), (), "oldest", 0))[0]
        assert demo.ticks.now_ms() - oldest.accepted_at_ms > 60_000


@pytest.mark.full
@run
async def test_demo_keeps_submitting_and_its_state_stays_bounded() -> None:
    world = World()
    async with demo_of(world, DemoOptions(speed=600, nodes_count=32)) as (_, daemon):
        sizes = []
        for _ in range(3):  # ended workflows are retained for five workload hours
            await anyio.sleep(6 * HOUR_S)
            sizes.append(len(world.database.entries))
            assert leader_term(daemon).ready_count() < MAX_PENDING_TASKS + 100
        newest = (await daemon.engine.workflows(ListQuery(limit=1)))[0]
        assert newest.accepted_at_ms > world.clock.wall_ms() - HOUR_S * 1_000
        assert max(sizes) < 2 * min(sizes)


@pytest.mark.full
@run
async def test_generated_history_is_deterministic_and_passes_fsck() -> None:
    heads = []
    for _ in range(2):
        world = World()
        demo = Demo(SMALL, SimClock())
        deps = world.deps()
        await demo.prepare(deps)
        assert await fsck.check(deps.store, Limits()) == []
        heads.append(await deps.store.head())
    assert heads[0] == heads[1]


async def read_log(logs: LogStore, attempt: AttemptId, size: int) -> bytes:
    """Read an entire log in chunks of `size` bytes."""
    data, offset = b"", 0
    while True:
        chunk = await logs.read(attempt, 0, offset, size)
        assert chunk.offset == offset
        data, offset = data + chunk.data, chunk.next_offset
        if chunk.eof:
            return data


@run
async def test_log_is_independent_of_chunk_size_and_ends_with_the_error() -> None:
    async with demo_of(World()) as (demo, daemon):
        failed = next(
            page
            for page in await daemon.engine.workflows(ListQuery(states=("failed",)))
            if page.cause is not None and page.cause.tail
        )
        assert failed.cause is not None
        (attempt, *_) = await daemon.engine.attempts(failed.id, failed.cause.task, 0)
        text = await read_log(demo.logs, attempt, 1 << 20)
        for size in (1, 71, 72, 1_000):
            assert await read_log(demo.logs, attempt, size) == text
        assert text.endswith(failed.cause.tail.encode())
        assert (await demo.logs.read(attempt, 0, -10, 100)).data == text[-10:]
