"""Test that workflow names leave memory, and still keep their run numbers and resolve."""

import random
from collections import Counter

import anyio
import pytest
from support.daemon.world import FaultyStore, World, ended, leader_term, run, submit, submit_of, task

from ffd.core.reports import TooManyNames
from ffd.daemon.offline.fsck import check
from ffd.daemon.write_path import run_numbers
from ffd.errors import Refusal
from ffd.plugins.ports import ListQuery
from ffd.plugins.store.memory import MemoryStore


@pytest.fixture(autouse=True)
def few_names(monkeypatch):
    monkeypatch.setattr(run_numbers, "KEPT_COUNT", 3)
    monkeypatch.setattr(run_numbers, "UNLOAD_COUNT", 6)
    monkeypatch.setattr(run_numbers, "PAGE_COUNT", 2)


class SlowStore(FaultyStore):
    """A store whose commits and reads of records take a random time, so that they overlap."""

    def __init__(self, database, rng):
        super().__init__(database)
        self.rng, self.before_commit = rng, lambda batch: anyio.sleep(rng.random() * 0.01)

    async def read_meta(self, *arguments):
        rows = await super().read_meta(*arguments)
        await anyio.sleep(self.rng.choice((0, 0.001, 0.2)))
        return rows


@run
async def test_run_numbers_are_consecutive_while_names_are_unloaded():
    world, rng, handles = World(), random.Random(1), []

    async def submitter(daemon):
        for _ in range(12):
            name, project = f"n{rng.randrange(6)}", rng.choice(("a", "a/b"))
            accepted = await submit(daemon, task("t"), name=name, project=project)
            handles.append((project, name, int(accepted.handle.rpartition(".")[2])))
            await leader_term(daemon).inbox.tell(TooManyNames(rng.randrange(12)))
            await anyio.sleep(rng.random() * 0.5)

    for _ in range(3):
        async with world.daemon(store=SlowStore(world.database, rng)) as daemon, anyio.create_task_group() as group:
            for _ in range(5):
                group.start_soon(submitter, daemon)
    counts = Counter(handle[:2] for handle in handles)
    assert sorted(handles) == sorted((*key, number + 1) for key, count in counts.items() for number in range(count))
    unloaded = {(project, name) for project, name in counts if f"~number/{name}:{project}" in world.database.meta}
    assert len(unloaded) > len(counts) / 2  # a name has a record only if it was unloaded at some time
    assert all(f"number/{project}/{name}" in world.database.meta for project, name in counts.keys() - unloaded)
    assert await check(MemoryStore(world.database)) == []


@run
async def test_references_resolve_as_before_their_names_were_unloaded():
    async def answers(engine):
        found = [await engine.shared_handles(await engine.workflows(ListQuery())), sorted(await engine.projects())]
        for ref in ("etl", "etl.1", "etl.2", "etl@latest", "et", "tr", "train.", "train.1", "n1", "n", "no", "\0"):
            for projects in ((), ("a",), ("b",)):
                try:
                    found.append(await engine.resolve(ref, *projects, to_change=True))
                except Refusal as refusal:
                    found.append(refusal.code)
        return found

    world = World()
    names = [("etl", "a"), ("etl", "b"), ("etl", "b"), ("train", "a"), ("only", "c"), *[("often", "b")] * 3]
    async with world.daemon() as daemon:
        for name, project in names + [(f"n{number}", "a") for number in range(30)]:
            await ended(daemon, (await submit(daemon, task("t"), name=name, project=project)).workflow)
        before = await answers(daemon.engine)
        await anyio.sleep(100)
        term = leader_term(daemon)
        assert len(term.state.numbers) < 9 and len(term.names._numbers) < 9
        assert "b/etl" not in term.state.numbers and term.state.numbers["b/often"] == 3
        assert await answers(daemon.engine) == before
    async with world.daemon() as daemon:
        assert len(leader_term(daemon).state.numbers) < 9
        assert await answers(daemon.engine) == before
        with pytest.raises(Refusal, match="read again"):
            await leader_term(daemon).inbox.ask(submit_of(name="etl", project="b"))
        assert (await submit(daemon, name="etl", project="b")).handle == "etl.3"
        assert (await submit(daemon, name="new", project="b")).handle == "new.1"
