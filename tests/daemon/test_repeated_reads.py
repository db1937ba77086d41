"""Test that the requests which an open web page repeats do not read the same data from the store again."""

import asyncio
from collections import Counter

import anyio
from support.daemon.world import World, ended, lasting, run, submit, task

from ffd.cli.viewing.show import PAGE_SIZE
from ffd.core.commands import Retry
from ffd.core.model import AttemptId, Rows
from ffd.core.reports import OutputsReported
from ffd.daemon.queries import reads
from ffd.daemon.queries.sized_cache import SizedCache
from ffd.plugins.ports import ListQuery, StoryEntry
from ffd.plugins.store.memory import MemoryStore
from ffd.protocol.ranking.run_order import MAX_SORTED_RUNS


class CountingStore(MemoryStore):
    def __init__(self, world: World) -> None:
        super().__init__(world.database)
        self.loads_count = 0
        self.entries: Counter[tuple[int, int]] = Counter()

    async def read_workflow(self, workflow: int) -> Rows:
        self.loads_count += 1
        await anyio.sleep(0.01)
        return await super().read_workflow(workflow)

    async def read_story(self, after: tuple[int, int], workflow: int = 0, limit: int = 1000) -> list[StoryEntry]:
        await anyio.sleep(0.01)
        entries = await super().read_story(after, workflow, limit)
        self.entries.update((entry.number, entry.index) for entry in entries)
        return entries


@run
async def test_a_list_loads_each_finished_workflow_once() -> None:
    store = CountingStore(world := World())
    async with world.daemon(store=store) as daemon:
        count = reads.MAX_CACHED_WORKFLOWS + 1
        for _ in range(count):
            await ended(daemon, (await submit(daemon)).workflow)
        store.loads_count = 0
        for _ in range(3):
            assert len(await daemon.engine.workflows(ListQuery(outputs=True))) == count
        assert store.loads_count == count


@run
async def test_concurrent_requests_share_a_load_and_each_event_is_read_once() -> None:
    store = CountingStore(world := World())
    async with world.daemon(store=store) as daemon:
        engine, workflow = daemon.engine, (await submit(daemon, task("a"))).workflow
        for attempts_count in (1, 2):
            await ended(daemon, workflow)
            store.loads_count = 0
            store.entries.clear()
            for (page,) in await asyncio.gather(*(engine.items(workflow, "a", history=True) for _ in range(3))):
                assert [each.state for each in page.attempts] == ["succeeded"] * attempts_count
            assert (store.loads_count, set(store.entries.values())) == (1, {1})
            await engine.ask(Retry(workflow=workflow, task="a", may_lose=True))
        await ended(daemon, workflow)


@run
async def test_a_retry_changes_the_listed_outputs() -> None:
    async with World().daemon() as daemon:
        workflow = (await submit(daemon, lasting("a", "10s"))).workflow
        for attempt in (1, 2):
            await anyio.sleep(5)
            assert (await daemon.engine.workflows(ListQuery(outputs=True)))[0].outputs == {}
            await daemon.engine.tell(OutputsReported(AttemptId(workflow, "a", 0, attempt), {"n": attempt}))
            await ended(daemon, workflow)
            assert (await daemon.engine.workflows(ListQuery(outputs=True)))[0].outputs == {"a.n": attempt}
            await daemon.engine.ask(Retry(workflow=workflow, task="a", may_lose=True))


@run
async def test_a_list_reads_each_event_of_a_running_sweep_once() -> None:
    store = CountingStore(world := World())
    async with world.daemon(store=store) as daemon:
        workflow = (await submit(daemon, lasting("a", "10s", matrix={"lr": (1, 2, 3)}, max_parallel=1))).workflow
        await anyio.sleep(5)
        for item in range(3):
            await daemon.engine.tell(OutputsReported(AttemptId(workflow, "a", item, 1), {"n": item}))
            await anyio.sleep(10)
            (page,) = await daemon.engine.workflows(ListQuery(outputs=True))
            assert (page.outputs["a.n.min"], page.outputs["a.n.max"]) == (0, item)
        assert set(store.entries.values()) == {1}


def test_the_caches_hold_a_whole_sort_of_the_store_and_the_archive() -> None:
    count = 2 * (MAX_SORTED_RUNS + PAGE_SIZE)
    assert count <= reads.ENDED_PAGES_COUNT
    assert count * (reads.OUTPUTS_ENTRY_BYTES + 2_000) <= reads.OUTPUTS_CACHE_BYTES


def test_a_sized_cache_evicts_the_least_recently_used_values() -> None:
    cache = SizedCache[str, int](10)
    for key, size in (("a", 9), ("a", 4), ("b", 3), ("c", 3)):
        cache.put(key, size, size)
    assert cache.get("a") == 4
    cache.put("d", 5, 5)
    assert [cache.get(key) for key in "abcd"] == [4, None, None, 5]
