"""Test that `ffd fsck` finds no error in a store, whichever workflows retention has removed."""

from random import Random

import anyio
import pytest
from support.daemon.world import World, lasting, submit

from ffd.daemon.offline import fsck
from ffd.host.config.settings import Limits
from ffd.plugins.store.memory import MemoryStore
from ffd.testing.simloop import simulate


@pytest.mark.parametrize("seed", range(10))
def test_store_passes_after_any_workflows_are_removed(seed: int) -> None:
    """Overlapping workflows share their definition, which the event log holds only for the first of them."""

    async def scenario() -> None:
        rng, world, limits = Random(seed), World(node_slots=3), Limits(idempotency_keys_count=4)
        async with world.daemon(limits=limits) as daemon:
            for number in range(12):
                await submit(daemon, lasting("a", rng.choice(("3s", "5s"))), key=f"key-{number}")
                await anyio.sleep(rng.choice((1, 2, 2, 8)))
            await anyio.sleep(60)
        store = MemoryStore(world.database)
        listings = await store.expired(2**60, 1, 1, 100)
        assert len(listings) == 12
        for listing in rng.sample(listings, len(listings)):
            assert await store.remove([listing]) == [listing.workflow]
            assert await fsck.check(store, limits) == []

    simulate(scenario())
