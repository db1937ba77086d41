"""Test records against a dictionary, across restarts, and with a store that cannot read ranges."""

from random import Random

import anyio
import pytest
from support.daemon.world import World, run

from ffd.core.commands import Cancel, SetTenant
from ffd.daemon.offline.fsck import check
from ffd.errors import Refusal
from ffd.plugins.store.memory import MemoryStore


class StoreWithoutRanges(MemoryStore):
    """A store that was written for an earlier release, and therefore loads all metadata rows."""

    read_meta = None

    async def load(self, lease):
        loaded = await super().load(lease)
        loaded.rows.meta.update(self.database.meta)
        return loaded


async def compare_with_a_dictionary(store_type):
    world, random, expected = World(), Random(1), {}
    keys = [f"{kind}/{name}" for kind in ("a", "ab", "b") for name in ("", "x", "x/y", "xx", "é", "~")]
    for term in range(4):
        async with world.daemon(store=store_type(world.database), owner=str(term)) as daemon:
            records = daemon.engine.records()
            for step in range(20):
                changes = {key: random.choice((None, b"%d" % step)) for key in random.sample(keys, 3)}
                async with anyio.create_task_group() as group:
                    group.start_soon(records.cached, "a/")
                    await records.write(changes)
                expected = {key: value for key, value in (expected | changes).items() if value}
                assert await records.cached("a/") == {key: value for key, value in expected.items() if key[:2] == "a/"}
                after, before = sorted(random.sample(keys, 2))
                found = sorted(each for each in expected.items() if each[0][0] == "a" and after < each[0] < before)
                assert await records.scan("a", after=after, before=before) == found
                assert await records.scan("a", after=after, before=before, limit=2, reverse=True) == found[::-1][:2]
                assert await records.get(after) == expected.get(after)
    assert await check(store_type(world.database)) == []


@run
async def test_records_behave_like_a_durable_dictionary():
    await compare_with_a_dictionary(MemoryStore)


@run
async def test_records_work_with_a_store_that_cannot_read_ranges():
    await compare_with_a_dictionary(StoreWithoutRanges)


@run
async def test_an_attachment_is_written_in_the_commit_of_its_command():
    world = World()
    async with world.daemon() as daemon:
        await daemon.engine.term.commits.wait_durable()
        count = len(world.database.commits)
        await daemon.engine.ask(SetTenant(tenant="a", weight_millis=2), lambda done: {"n/1": done.tenant.encode()})
        assert len(world.database.commits) == count + 1
        with pytest.raises(Refusal):
            await daemon.engine.ask(Cancel(workflow=7), lambda refusal: {"n/2": refusal.code.encode()})
        assert await daemon.engine.records().scan("n/") == [("n/1", b"a"), ("n/2", b"conflict")]
