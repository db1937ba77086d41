"""Tests for `ffd store copy`: the copy must match its source, and an interrupted copy must change nothing."""

from asyncio import create_task, run, sleep
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.conformance.store_sql import sql

from ffd.daemon.clock import SystemClock
from ffd.daemon.offline import store_copy
from ffd.daemon.offline.offline_lease import OfflineLease, hold_offline_lease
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
from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.postgres, pytest.mark.safety]

TTL_MS = 300
WEEK_MS = 7 * 86_400_000
StoreFactory = Callable[[Path, str], Any]


def sqlite(directory: Path, name: str) -> SqliteStore:
    return SqliteStore(directory / name)


def postgres(directory: Path, name: str) -> PostgresStore:
    (directory / name).mkdir()
    return PostgresStore(PostgresSettings(dsn=new_database(f"copy_{name}")), directory / name)


BOTH_DIRECTIONS = pytest.mark.parametrize(
    ("make_source", "make_target"), [(sqlite, postgres), (postgres, sqlite)], ids=["to_postgres", "to_sqlite"]
)


async def fill(store: CopiedStore) -> None:
    """Commit three weeks of active and finished workflows, then let retention delete one workflow."""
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


async def read_all(store: CopiedStore) -> list[Any]:
    loaded = await store.load(None)
    rows = [await store.read_workflow(workflow) for workflow in range(1, 5)]
    listed = await store.list_workflows(ListQuery())
    return [loaded, rows, listed, await all_entries(store), await store.verify(), await store.head()]


@BOTH_DIRECTIONS
def test_copy_matches_its_source_and_accepts_new_commits(
    make_source: StoreFactory, make_target: StoreFactory, tmp_path: Path
) -> None:
    async def job(source: CopiedStore, target: CopiedStore) -> None:
        async with AsyncExitStack() as stack:
            for store in (source, target):
                await stack.enter_async_context(store)
            await fill(source)
            before = await read_all(source)
            assert await copy(source, target) == before[-1]
            assert await read_all(source) == await read_all(target) == before
            assert await copy(source, target) == before[-1], "a repeated copy verifies the existing data"
            lease = await lead(target)
            assert (await target.load(lease)).head == before[-1]
            assert (await commit(target, lease, accepted(5), ended(3))).number == 4
            assert await target.sweep(AT_MS + 1, 1, 1, 9) == [2, 3]
            await target.release(lease)
            assert await copy(target, source) == await target.head(), (
                "copying back loses nothing, so it needs no `replace`"
            )
            assert await read_all(source) == await read_all(target)

    run(job(make_source(tmp_path, "source"), make_target(tmp_path, "target")))


@BOTH_DIRECTIONS
def test_earlier_copy_follows_a_migration_that_made_no_commit(
    make_source: StoreFactory, make_target: StoreFactory, tmp_path: Path
) -> None:
    async def job(source: Any, target: Any) -> None:
        async with source, target:
            await fill(source)
            for table in ("migrations", "workflow_keys"):  # as in storage format 6
                await sql(source, f"DELETE FROM ffd.{table}")
            head = await copy(source, target)
            lease = await lead(source)
            while await source.migrate(lease):
                pass
            await source.release(lease)
            assert await copy(source, target) == head
            assert [page async for page in target.pages()] == [page async for page in source.pages()]

            await sql(source, "DELETE FROM ffd.items")  # damage does not spread to the copy
            assert "items differs" in (await raises(PluginError, copy(source, target))).message
            assert await sql(target, "SELECT 1 FROM ffd.items")

    run(job(make_source(tmp_path, "source"), make_target(tmp_path, "target")))


class FailingStore:
    """A store wrapper that fails after it has returned `count` pages."""

    def __init__(self, store: CopiedStore, count: int) -> None:
        self._store, self._count = store, count

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    async def pages(self) -> AsyncGenerator[Page]:
        left = self._count
        async for page in self._store.pages():
            if not left:
                raise Unavailable("the source is unavailable")
            left -= 1
            yield page


@BOTH_DIRECTIONS
def test_interrupted_copy_changes_nothing_and_can_be_retried(
    make_source: StoreFactory, make_target: StoreFactory, tmp_path: Path
) -> None:
    async def job(source: Any, target: Any) -> None:
        async with source, target:
            await fill(source)
            before, empty = await read_all(source), await read_all(target)
            for count in (0, 3, 7):
                await raises(Unavailable, copy(FailingStore(source, count), target))  # type: ignore[arg-type]
                assert (await read_all(source), await read_all(target)) == (before, empty)
            await copy(source, target)
            assert await read_all(target) == before

    run(job(make_source(tmp_path, "source"), make_target(tmp_path, "target")))


@BOTH_DIRECTIONS
def test_diverged_target_is_overwritten_only_with_replace(
    make_source: StoreFactory, make_target: StoreFactory, tmp_path: Path
) -> None:
    async def job(source: Any, target: Any) -> None:
        async with source, target:
            assert (await raises(Refusal, copy(source, target))).code == "not_found"
            await fill(source)
            lease = await lead(target)
            for number in range(1, 6):
                await commit(target, lease, inventory(f"other-{number}"))
            await target.release(lease)
            other = await read_all(target)
            assert (await raises(Refusal, copy(source, target))).code == "conflict"
            assert await read_all(target) == other
            await copy(source, target, replace=True)
            assert await read_all(target) == await read_all(source)

    run(job(make_source(tmp_path, "source"), make_target(tmp_path, "target")))


class LossyStore(FailingStore):
    """A store that loses a row."""

    async def pages(self) -> AsyncGenerator[Page]:
        async for page in self._store.pages():
            yield Page(page.table, page.rows[1:]) if page.table == "items" else page


def test_mismatch_after_copying_is_reported(tmp_path: Path) -> None:
    async def job(source: Any, target: Any) -> None:
        async with source, target:
            await fill(source)
            error = await raises(PluginError, copy(source, LossyStore(target, 0)))  # type: ignore[arg-type]
            assert "items differs" in error.message

    run(job(sqlite(tmp_path, "source"), sqlite(tmp_path, "target")))


def test_offline_lease_waits_for_a_dead_holder_and_rejects_a_live_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Check both outcomes of waiting. Only lease renewals show whether a daemon on another machine is alive."""
    monkeypatch.setattr(
        "ffd.daemon.offline.offline_lease.DEFAULT_TTL_MS", 1_000
    )  # the dead holder's TTL, which is the longer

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
            with pytest.raises(Refusal, match="in use by a running daemon"):
                await stack.enter_async_context(hold_offline_lease(store, "other", TTL_MS, SystemClock()))
            alive.cancel()

    run(job(postgres(tmp_path, "killed")))
