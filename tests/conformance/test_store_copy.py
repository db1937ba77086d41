"""`ffd store copy`: what comes out of a copy answers as its source, and an interruption changes nothing."""

from __future__ import annotations

from asyncio import create_task, run, sleep
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ffd.daemon import store_copy
from ffd.daemon.clock import SystemClock
from ffd.daemon.offline_lease import OfflineLease, hold_offline_lease
from ffd.errors import PluginError, Refusal, Unavailable
from ffd.plugins.ports import CopiedStore, Head, ListQuery, Page
from ffd.plugins.store.postgres.settings import PostgresSettings
from ffd.plugins.store.postgres.store import PostgresStore
from ffd.plugins.store.sqlite.store import SqliteStore
from ffd.testing.conformance.store_setup import (
    AT_MS,
    accepted,
    added,
    all_entries,
    batch,
    commit,
    ended,
    inventory,
    lead,
    progress,
    raises,
    updated,
)
from ffd.testing.postgres import NO_POSTGRES, new_database, programs

pytestmark = pytest.mark.skipif(programs() is None, reason=NO_POSTGRES)

TTL_MS = 300
WEEK_MS = 7 * 86_400_000
Make = Callable[[Path, str], Any]


def sqlite(folder: Path, name: str) -> SqliteStore:
    return SqliteStore(folder / name)


def postgres(folder: Path, name: str) -> PostgresStore:
    (folder / name).mkdir()
    return PostgresStore(PostgresSettings(dsn=new_database(f"copy_{name}")), folder / name)


WAYS = pytest.mark.parametrize(
    ("make_source", "make_target"), [(sqlite, postgres), (postgres, sqlite)], ids=["to_postgres", "to_sqlite"]
)


async def fill(store: CopiedStore) -> None:
    """Live and ended workflows over three weeks, and one that retention took."""
    lease = await lead(store)
    weeks = (
        (inventory("n1"), added("a"), accepted(1), progress(1, "t", (0, 1))),
        (added("b"), accepted(2, "b"), progress(2, "t", range(600)), ended(1), updated("é")),
        (accepted(3), accepted(4), ended(2, "failed")),
    )
    for number, parts in enumerate(weeks, 1):
        at_ms = AT_MS + number * WEEK_MS
        await store.commit(msgspec.structs.replace(batch(lease.epoch, number, *parts), at_ms=at_ms))
    assert await store.sweep(AT_MS + 1, 1, 0, 1) == [1]
    await store.release(lease)


async def copy(source: CopiedStore, target: CopiedStore, replace: bool = False) -> Head:
    async with (
        hold_offline_lease(source, "a", TTL_MS, SystemClock()) as held,
        hold_offline_lease(target, "b", TTL_MS, SystemClock()) as other,
    ):
        return await store_copy.copy(source, held, target, other, replace)


async def answers(store: CopiedStore) -> list[Any]:
    loaded = await store.load(None)
    rows = [await store.read_workflow(workflow) for workflow in range(1, 5)]
    listed = await store.list_workflows(ListQuery())
    return [loaded, rows, listed, await all_entries(store), await store.verify(), await store.head()]


@WAYS
def test_a_copy_answers_as_its_source_and_goes_on(make_source: Make, make_target: Make, tmp_path: Path) -> None:
    async def job(source: CopiedStore, target: CopiedStore) -> None:
        async with AsyncExitStack() as stack:
            for store in (source, target):
                await stack.enter_async_context(store)
            await fill(source)
            before = await answers(source)
            assert await copy(source, target) == before[-1]
            assert await answers(source) == await answers(target) == before
            assert await copy(source, target) == before[-1], "what is there already is checked"
            lease = await lead(target)
            assert (await target.load(lease)).head == before[-1]
            assert (await commit(target, lease, accepted(5), ended(3))).number == 4
            assert await target.sweep(AT_MS + 1, 1, 1, 9) == [2, 3]
            await target.release(lease)
            assert await copy(target, source) == await target.head(), "the way back needs no word: nothing is given up"
            assert await answers(source) == await answers(target)

    run(job(make_source(tmp_path, "source"), make_target(tmp_path, "target")))


class Breaking:
    """A store whose pages end in an error."""

    def __init__(self, store: CopiedStore, count: int) -> None:
        self._store, self._count = store, count

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    async def pages(self) -> AsyncGenerator[Page]:
        left = self._count
        async for page in self._store.pages():
            if not left:
                raise Unavailable("the source is away")
            left -= 1
            yield page


@WAYS
def test_an_interrupted_copy_changes_nothing_and_can_begin_again(
    make_source: Make, make_target: Make, tmp_path: Path
) -> None:
    async def job(source: Any, target: Any) -> None:
        async with source, target:
            await fill(source)
            before, empty = await answers(source), await answers(target)
            for count in (0, 3, 7):
                await raises(Unavailable, copy(Breaking(source, count), target))  # type: ignore[arg-type]
                assert (await answers(source), await answers(target)) == (before, empty)
            await copy(source, target)
            assert await answers(target) == before

    run(job(make_source(tmp_path, "source"), make_target(tmp_path, "target")))


@WAYS
def test_other_state_is_given_up_only_when_told(make_source: Make, make_target: Make, tmp_path: Path) -> None:
    async def job(source: Any, target: Any) -> None:
        async with source, target:
            assert (await raises(Refusal, copy(source, target))).code == "not_found"
            await fill(source)
            lease = await lead(target)
            for number in range(1, 6):
                await commit(target, lease, inventory(f"other-{number}"))
            await target.release(lease)
            other = await answers(target)
            assert (await raises(Refusal, copy(source, target))).code == "conflict"
            assert await answers(target) == other
            await copy(source, target, replace=True)
            assert await answers(target) == await answers(source)

    run(job(make_source(tmp_path, "source"), make_target(tmp_path, "target")))


class Forgetful(Breaking):
    """A store that loses a row."""

    async def pages(self) -> AsyncGenerator[Page]:
        async for page in self._store.pages():
            yield Page(page.table, page.rows[1:]) if page.table == "items" else page


def test_a_copy_that_differs_is_told(tmp_path: Path) -> None:
    async def job(source: Any, target: Any) -> None:
        async with source, target:
            await fill(source)
            error = await raises(PluginError, copy(source, Forgetful(target, 0)))  # type: ignore[arg-type]
            assert "items differs" in error.message

    run(job(sqlite(tmp_path, "source"), sqlite(tmp_path, "target")))


def test_a_holder_that_was_killed_is_waited_for(tmp_path: Path) -> None:
    """Nobody can know at once whether a daemon on another machine is dead; one that is alive shows it."""

    async def renew(held: OfflineLease) -> None:
        while True:
            await held.renew()
            await sleep(TTL_MS / 10_000)

    async def job(store: PostgresStore) -> None:
        async with store, AsyncExitStack() as stack:
            dead = await lead(store)
            held = await stack.enter_async_context(hold_offline_lease(store, "one", TTL_MS, SystemClock()))
            assert held.lease.epoch == dead.epoch + 1
            alive = create_task(renew(held))
            with pytest.raises(Refusal, match="a daemon runs"):
                await stack.enter_async_context(hold_offline_lease(store, "other", TTL_MS, SystemClock()))
            alive.cancel()

    run(job(postgres(tmp_path, "killed")))
