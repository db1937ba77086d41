"""Test that usage totals outlive their workflows and the daemon that recorded them."""

import anyio
import pytest
from msgspec.structs import replace
from support.daemon.world import World, ended, lasting, run, submit

from ffd.core.spec import Resources
from ffd.daemon.offline.fsck import check
from ffd.errors import Refusal
from ffd.host.config.settings import Retention, Settings
from ffd.plugins.store.memory import MemoryStore


@pytest.mark.full
@run
async def test_usage_survives_retention_and_a_restart() -> None:
    world = World(gpu_count=8)
    async with world.daemon(replace(world.deps(), settings=Settings(retention=Retention(success_ms=1_000)))) as daemon:
        accepted = await submit(daemon, lasting("a", "15m", resources=Resources(gpu_count=8)), by="ann")
        await ended(daemon, accepted.workflow)
        await anyio.sleep(2 * 3_600)
        with pytest.raises(Refusal, match="there is no run"):
            await daemon.engine.workflow(accepted.workflow)
    async with world.daemon(owner="two") as daemon:
        (row,) = (await daemon.engine.usage(0)).rows
    assert (row.project, row.user, row.gpu_hours) == ("default", "ann", pytest.approx(2, abs=0.01))
    assert await check(MemoryStore(world.database)) == []


@pytest.mark.full
@run
async def test_a_report_can_end_in_the_past() -> None:
    world, hour_ms = World(gpu_count=8), 3_600_000
    async with world.daemon() as daemon:
        await anyio.sleep((-world.clock.wall_ms() % hour_ms) / 1000)
        start_ms = world.clock.wall_ms()
        for user, duration in (("ann", "90m"), ("bob", "9h")):  # they run one after the other
            await submit(daemon, lasting("a", duration, resources=Resources(gpu_count=8)), by=user)
        await anyio.sleep(3.5 * 3_600)
        expected = [{"ann": 8}, {"ann": 4, "bob": 4}, {"bob": 8}, {"bob": 4}]
        for hour, hours in enumerate(expected):
            report = await daemon.engine.usage(start_ms + hour * hour_ms, start_ms + (hour + 1) * hour_ms + 5)
            assert {row.user: round(row.gpu_hours) for row in report.rows if row.gpu_hours} == hours
            assert report.until_at_ms == min(world.clock.wall_ms(), start_ms + (hour + 1) * hour_ms)
