"""A slow commit is reported after its own time limit, and a shutdown waits for it only for a limited time."""

import contextlib

import anyio
import pytest
from support.daemon.world import FaultyStore, World, leader_term, run, submit

from ffd.daemon.write_path.controller import CLOSE_COMMIT_S, STALL_MS
from ffd.errors import Unavailable
from ffd.plugins.ports import Batch
from ffd.testing.simloop import simulate


@run
async def test_an_earlier_commit_does_not_change_when_a_stall_is_reported() -> None:
    world, repaired = World(), anyio.Event()
    store = FaultyStore(world.database)
    async with world.daemon(world.deps(store)) as daemon, anyio.create_task_group() as group:
        await submit(daemon)
        await anyio.sleep(STALL_MS / 2000)
        controller = leader_term(daemon).controller
        store.before_commit = lambda batch: repaired.wait()
        group.start_soon(submit, daemon)
        await anyio.sleep(STALL_MS / 1000 - 0.1)
        before = controller.degraded
        await anyio.sleep(0.2)
        after = controller.degraded
        repaired.set()
    assert not before and "has not responded" in after


@pytest.mark.parametrize(("commit_s", "is_stored"), [(CLOSE_COMMIT_S / 2, True), (3_600, False)])
def test_shutdown_waits_a_limited_time_for_the_commit_in_progress(commit_s: float, is_stored: bool) -> None:
    async def scenario() -> None:
        world, is_writing = World(), anyio.Event()
        store = FaultyStore(world.database)

        async def delay(batch: Batch) -> None:
            is_writing.set()
            await anyio.sleep(commit_s)

        async def submit_unanswered() -> None:
            with contextlib.suppress(Unavailable):
                await submit(daemon)

        async with anyio.create_task_group() as group, world.daemon(world.deps(store)) as daemon:
            await anyio.sleep(1)
            store.before_commit, count = delay, len(store.commits)
            group.start_soon(submit_unanswered)
            await is_writing.wait()
            stopped_at_s = anyio.current_time()
        assert anyio.current_time() - stopped_at_s == pytest.approx(min(commit_s, CLOSE_COMMIT_S), abs=1)
        assert len(store.commits) == count + is_stored

    simulate(scenario())
