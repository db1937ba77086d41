"""Test the gaps of a sink that is left out of the settings while retention runs."""

import anyio
import pytest
from support.daemon.fake_broker import HOUR_S, Broker, daemon_of, finish, status
from support.daemon.world import World, failing, run

from ffd.host.config.settings import Retention


@pytest.mark.parametrize(
    ("options", "count"), [({}, 3), ({"projects": ("lab/",)}, 2), ({"types": ("workflow.ended:failed",)}, 1)]
)
def test_a_sink_that_returns_counts_what_it_missed(options, count):
    @run
    async def scenario():
        world, retention = World(), Retention(success_ms=HOUR_S * 1000, failure_ms=HOUR_S * 1000)
        async with daemon_of(world, retention=retention, options=options, bus=Broker()) as daemon:
            await finish(daemon, name="sent")
            await anyio.sleep(5)
        async with daemon_of(world, retention=retention) as daemon:
            await finish(daemon, project="lab/a")
            await finish(daemon, failing("a"))
            await anyio.sleep(600)
            await finish(daemon, project="lab/a")
            await anyio.sleep(1.2 * HOUR_S)
            assert not world.database.listings
        for _ in range(2):
            async with daemon_of(world, retention=retention, options=options, bus=Broker()) as daemon:
                await anyio.sleep(5)
                assert status(daemon).gap_count == count

    scenario()
