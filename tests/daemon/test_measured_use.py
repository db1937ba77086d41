"""Test what the daemon makes of samples: current values, stored summaries and series, and what they must not affect."""

import random
from typing import Any

import anyio
import msgspec
import pytest
from support.daemon.world import FaultyStore, World, ended, lasting, leader_term, run, submit

from ffd.cli.viewing import use_tables
from ffd.core.model import AttemptId
from ffd.core.pages import ItemPage, UseValues
from ffd.core.spec import Gang, Resources, Timeouts
from ffd.daemon.app import Daemon
from ffd.daemon.execution.measured_use import Totals
from ffd.daemon.series.curves import AttemptCurves, StoredBatch
from ffd.errors import Refusal
from ffd.plugins.interfaces.use_samples import GpuUse, UseSample
from ffd.protocol.codec import from_proto, to_proto
from ffd.protocol.series_shapes import PointBatch, SeriesQuery

GIB = 1 << 30
A = AttemptId(1, "t", 0, 1)
ASK = Resources(gpu_count=1, cpu_millis=4_100, sidecar_cpu_millis=100)


class MemorySeries:
    """A `SeriesStore` without files."""

    warning = ""

    def __init__(self) -> None:
        self.batches: dict[AttemptId, list[StoredBatch]] = {}

    async def append(self, attempt: AttemptId, batch: StoredBatch) -> None:
        self.batches.setdefault(attempt, []).append(batch)

    async def version(self, attempt: AttemptId) -> object:
        return len(self.batches.get(attempt, ())) or None

    async def read(self, attempt: AttemptId) -> AttemptCurves:
        return AttemptCurves(self.batches[attempt], 256)


def sample(percent: float | None, cpu_millis: int | None = 2_000, gib: int = 1) -> UseSample:
    gpu = GpuUse() if percent is None else GpuUse(percent=percent, memory_bytes=gib * GIB, total_memory_bytes=80 * GIB)
    return UseSample(covered_ms=10_000, cpu_millis=cpu_millis, memory_bytes=gib * GIB, gpus=(gpu,))


async def report(daemon: Daemon, *by_rank: UseSample) -> None:
    await anyio.sleep(10)
    for rank, each in enumerate(by_rank):
        await daemon.engine.report_use(A, rank, each)


async def item(daemon: Daemon) -> ItemPage:
    (page,) = await daemon.engine.items(1, "t", history=True)
    assert from_proto(ItemPage, to_proto(page)) == page
    return page


async def series(daemon: Daemon, use: bool) -> dict[str, Any]:
    page = await daemon.engine.series(1, SeriesQuery(use=use), lambda project: True)
    assert not page.warnings and set(page.names) == {each.name for each in page.series}
    return {each.name: (each.values, each.gaps) for each in page.series}


@run
async def test_use_is_shown_while_running_and_after_the_end_and_missing_is_never_zero() -> None:
    world = World(gpu_count=2)
    store = FaultyStore(world.database)
    async with world.daemon(world.deps(store)) as daemon:
        await submit(daemon, lasting("t", "10m", resources=ASK, gang=Gang(replicas=2)))
        await anyio.sleep(20)
        assert "not measured" in use_tables.item_section(await item(daemon), world.clock.wall_ms())
        commits_count = len(store.commits)
        await report(daemon, sample(100), sample(20, gib=5))
        await report(daemon, sample(90, None), sample(None, None))
        use = (await item(daemon)).use
        assert use is not None and use.now == UseValues(gpu_percent=90, gpu_memory_bytes=GIB, memory_bytes=GIB)
        assert use.replicas[1] == UseValues(memory_bytes=GIB)
        assert (await daemon.engine.tasks(1))[0].use == msgspec.structs.replace(use, replicas=())
        assert use_tables.item_section(await item(daemon), 0).split("\n")[1:] == EXPECTED.split("\n")
        await anyio.sleep(121)
        stale = (await item(daemon)).use
        assert stale is not None and (stale.now, stale.unmeasured_count, stale.overall) == (None, 2, use.overall)
        assert len(store.commits) == commits_count
        await ended(daemon, 1)
        assert not leader_term(daemon).ephemeral.use.replicas_count and not leader_term(daemon).use_recorder._windows
        with pytest.raises(Refusal, match="no longer the current attempt"):
            await report(daemon, sample(0))
    async with world.daemon() as daemon:
        page = await item(daemon)
        assert page.use == (await daemon.engine.tasks(1))[0].use == msgspec.structs.replace(use, now=None, replicas=())
        assert page.attempts[0].use == use.overall and not page.progress


EXPECTED = """\
Use per replica, measured for 20s
  RESOURCE    REQUESTED  NOW           OVERALL
  GPU         1          90%           70% mean
  GPU memory  80GiB      1GiB          5GiB peak
  CPU         4          not measured  2 mean
  RAM         -          1GiB          5GiB peak
  Rank 1 used its GPUs least: 20% mean

Replicas now
  RANK           GPU    GPU MEMORY           CPU   RAM
     0           90%          1GiB  not measured  1GiB
     1  not measured  not measured  not measured  1GiB
"""


@run
async def test_use_has_its_own_series_with_gaps_where_nothing_was_measured() -> None:
    world = World(gpu_count=2)
    async with world.daemon(msgspec.structs.replace(world.deps(), series=MemorySeries())) as daemon:
        await submit(daemon, lasting("t", "10m", resources=ASK, gang=Gang(replicas=2)))
        await report(daemon, sample(100), sample(20))
        await daemon.engine.record_points(A, 0, PointBatch(at_ms=1, steps=[1], offsets_ms=[0], values={"cpus": [7]}))
        await report(daemon, sample(None), sample(None))
        await report(daemon, sample(0), sample(0))
        await anyio.sleep(200)
        await report(daemon, sample(10, 0), sample(30, 0))
        assert await series(daemon, use=False) == {"cpus": ((7,), ())}
        found = await series(daemon, use=True)
        assert (found["gpu_percent"], found["cpus"]) == (((60, 0, 20), (1, 2)), ((2, 2, 2, 0), (3,)))


@run
async def test_a_steady_gang_has_a_flat_series_in_whatever_order_its_samples_arrive() -> None:
    world, rng = World(gpu_count=2), random.Random(1)
    async with world.daemon(msgspec.structs.replace(world.deps(), series=MemorySeries())) as daemon:
        await submit(daemon, lasting("t", "10m", resources=ASK, gang=Gang(replicas=2)))
        for _ in range(12):
            await anyio.sleep(5)
            for rank in rng.sample(range(2), 2):
                await daemon.engine.report_use(A, rank, sample(10, 0) if rank else sample(90, 4_000))
        found = await series(daemon, use=True)
        assert (set(found["gpu_percent"][0]), set(found["cpus"][0])) == ({50}, {2})


def test_one_gpu_does_not_stand_for_others_that_have_no_reading() -> None:
    values = Totals([UseSample(covered_ms=1, gpus=(GpuUse(percent=0, memory_bytes=GIB), GpuUse()))]).values()
    assert values == UseValues(gpu_memory_bytes=GIB)


@run
async def test_samples_are_not_activity_and_count_only_for_the_allocated_replicas_and_gpus() -> None:
    world = World(gpu_count=2)
    async with world.daemon() as daemon:
        await submit(daemon, lasting("t", "10m", resources=ASK, timeouts=Timeouts(idle_ms=35_000)))
        too_many = msgspec.structs.replace(sample(50), gpus=sample(50).gpus * 2)
        for _ in range(3):
            await report(daemon, too_many, sample(50, 9_000))
        await anyio.sleep(7)
        page = await item(daemon)
        assert page.attempts[0].cause is not None and page.attempts[0].cause.kind == "timeout"
        assert page.attempts[0].use == UseValues(cpu_millis=2_000, memory_bytes=GIB)


@run
async def test_many_attempts_share_the_rates_of_reports_and_points() -> None:
    world, stored = World(), MemorySeries()
    async with world.daemon(msgspec.structs.replace(world.deps(), series=stored)) as daemon:
        await submit(daemon, *(lasting(f"t{number}", "10m") for number in range(750)))
        for _ in range(7):
            await anyio.sleep(10)
            for number in range(750):
                wait_ms = await daemon.engine.report_use(AttemptId(1, f"t{number}", 0, 1), 0, sample(None))
        assert wait_ms == 55_000 and len(stored.batches[AttemptId(1, "t749-use", 0, 1)]) == 3
