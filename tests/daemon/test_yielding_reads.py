"""Test that a full `why`, the overview and the metrics let other work run, and survive what that work changes."""

import asyncio
from collections import Counter
from unittest.mock import patch

import anyio
from support.daemon.world import World, lasting, run, submit

from ffd.core.commands import Cancel
from ffd.core.spec import Resources
from ffd.core.state.dry_run import DryRun
from ffd.daemon.queries import reads
from ffd.views import pending

LANES_COUNT = 3 * reads.SLICE_STEPS_COUNT


async def fill(daemon):
    """Submit a run that takes the whole node, and a queued one in each of many projects."""
    task = lasting("a", "1h", resources=Resources(gpu_count=8))
    runs = [(await submit(daemon, task, project=f"p{number}")).workflow for number in range(1 + LANES_COUNT)]
    await anyio.sleep(1)
    return runs


async def calls_per_turn(read, owner, name):
    """Await `read`, and count the calls of a function in each turn that the event loop gives it.

    The simulated loop shuffles its ready tasks, so two turns of the read can count as one.
    """
    counts, turn, original = Counter(), 0, getattr(owner, name)

    def counted(*args):
        counts[turn] += 1
        return original(*args)

    with patch.object(owner, name, counted):
        reading = asyncio.ensure_future(read)
        while not reading.done():
            turn += 1
            await asyncio.sleep(0)
    return reading.result(), list(counts.values())


@run
async def test_a_full_why_yields_between_its_dry_runs():
    async with World(gpu_count=8).daemon() as daemon:
        runs = await fill(daemon)
        _, counts = await calls_per_turn(daemon.engine.why(runs[-1]), DryRun, "__enter__")
        assert max(counts) <= 2 < sum(counts)


@run
async def test_the_overview_and_the_metrics_check_a_slice_of_the_queue_in_a_turn():
    async with World(gpu_count=8).daemon() as daemon:
        await fill(daemon)
        page, counts = await calls_per_turn(daemon.engine.overview(lambda project: True), pending, "brief_checks")
        assert max(counts) < sum(counts) == LANES_COUNT
        assert [group.task_count for group in page.pending] == [LANES_COUNT]
        text, counts = await calls_per_turn(daemon.engine.scrape(), pending, "brief_checks")
        assert max(counts) < sum(counts) == LANES_COUNT
        assert f'ffd_pending_gpus{{cause="capacity"}} {8.0 * LANES_COUNT}' in text


@run
async def test_reads_survive_the_end_of_the_runs_that_they_examine():
    async with World(gpu_count=8).daemon() as daemon:
        engine, runs = daemon.engine, await fill(daemon)
        with patch.object(reads, "SLICE_STEPS_COUNT", 1):
            cancels = [engine.ask(Cancel(by="ops", workflow=each)) for each in runs[:0:-1]]
            page, *_ = await asyncio.gather(
                engine.overview(lambda project: True), engine.scrape(), *map(engine.why, runs[1:]), *cancels
            )
        assert 0 < sum(group.task_count for group in page.pending) < LANES_COUNT
        assert not (await engine.overview(lambda project: True)).pending
