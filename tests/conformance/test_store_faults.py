"""Test the SQLite store's durability with killed and frozen processes, torn writes and restored backups."""

import os
import shutil
import signal
import subprocess
import sys
from asyncio import run
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support import effort

import ffd
from ffd.errors import PluginError
from ffd.plugins.ports import Head, Lease, LeaseInfo, ListQuery
from ffd.plugins.store.sqlite.store import SqliteStore
from ffd.plugins.store.statedir import HighWater
from ffd.testing.conformance.store_setup import (
    TTL_MS,
    accepted,
    added,
    all_entries,
    batch,
    commit,
    inventory,
    lead,
    progress,
    raises,
)

pytestmark = [pytest.mark.process, pytest.mark.safety, pytest.mark.slow]

ROOT = Path(ffd.__file__).parent.parent
CHILD = Path(__file__).with_name("store_child.py")


async def commits(store: SqliteStore, lease: Lease, count: int) -> None:
    """Make `count` commits, each with the rows and events of a new workflow."""
    for number in range(1, count + 1):
        await store.commit(batch(lease.epoch, number, added("a"), accepted(number), progress(number, "t", range(20))))


@contextmanager
def child(directory: Path, *mode: str, inherited: int = -1) -> Iterator[subprocess.Popen[str]]:
    process = subprocess.Popen(
        [sys.executable, str(CHILD), str(directory), *mode],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        pass_fds=() if inherited < 0 else (inherited,),
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    with process:
        try:
            yield process
        finally:
            process.kill()


def read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().strip()


def request_commit(process: subprocess.Popen[str]) -> str:
    assert process.stdin is not None
    process.stdin.write("commit\n")
    process.stdin.flush()
    return read_line(process)


async def check_consistent(store: SqliteStore, number: int) -> None:
    """Check that the rows, the event log and the head all reflect exactly the child's first `number` commits."""
    assert (await store.head()).number == number
    assert (await store.verify()).faults == ()
    entries = await all_entries(store)
    assert {entry.number for entry in entries} == set(range(1, number + 1))
    listings = await store.list_workflows(ListQuery(limit=number + 2))
    assert [listing.workflow for listing in listings] == list(range(number, 0, -1))
    if number:
        assert len((await store.read_workflow(number)).items) == 50


# ------------------------------------------------------------------------------------------------- killed and frozen


@pytest.mark.parametrize("acknowledged", [1, 7, 40])
def test_kill_loses_no_acknowledged_commit(tmp_path: Path, acknowledged: int) -> None:
    with child(tmp_path, "loop") as process:
        assert read_line(process) == "leading 1"
        for number in range(1, acknowledged + 1):
            assert read_line(process) == str(number)
        process.kill()
        assert process.stdout is not None
        last = [int(number) for number in process.stdout.read().split()[-1:]] or [acknowledged]

    async def job() -> None:
        async with await SqliteStore.open(tmp_path) as store:
            lease = await lead(store)  # This succeeds immediately because the dead leader's lock is free.
            assert lease.epoch == 2
            number = (await store.head()).number
            assert number in (last[0], last[0] + 1)  # The child may have died before it printed its last commit.
            await check_consistent(store, number)
            await commit(store, lease, accepted(number + 1))
            assert (await store.verify()).faults == ()

    run(job())


@pytest.mark.parametrize(("site", "durable"), [("commit.before", 2), ("commit.written", 2), ("commit.after", 3)])
def test_kill_at_each_site_of_a_commit(tmp_path: Path, site: str, durable: int) -> None:
    with child(tmp_path, "die", site, "3") as process:
        assert process.stdout is not None
        assert process.stdout.read().split() == ["leading", "1", "1", "2"]

    async def job() -> None:
        async with await SqliteStore.open(tmp_path) as store:
            await check_consistent(store, durable)

    run(job())


def test_killed_leader_is_replaced_immediately_even_if_its_children_survive(tmp_path: Path) -> None:
    async def job(read_end: int) -> None:
        async with await SqliteStore.open(tmp_path) as store:
            with child(tmp_path, "hold", str(read_end), inherited=read_end) as process:
                assert read_line(process) == "leading 1"
                assert request_commit(process) == "committed 1"  # The leader has started its child by now.
                assert isinstance(await store.hold("next", "", TTL_MS, 0), LeaseInfo)
                process.kill()
                process.wait()
                assert await store.hold("next", "", TTL_MS, 0) == Lease(2, "next", TTL_MS)

    read_end, write_end = os.pipe()
    try:
        run(job(read_end))
    finally:
        os.close(read_end)
        os.close(write_end)  # This makes the leader's child exit.


def test_frozen_leader_is_replaced_after_the_lease_ttl_and_fenced(tmp_path: Path) -> None:
    async def job() -> None:
        async with await SqliteStore.open(tmp_path) as store, await SqliteStore.open(tmp_path) as third:
            with child(tmp_path, "hold") as process:
                assert read_line(process) == "leading 1"
                assert request_commit(process) == "committed 1"
                process.send_signal(signal.SIGSTOP)
                assert isinstance(await store.hold("next", "", TTL_MS, 0), LeaseInfo)
                assert isinstance(await store.hold("next", "", TTL_MS, TTL_MS - 1), LeaseInfo)
                lease = await store.hold("next", "", TTL_MS, TTL_MS)
                assert lease == Lease(2, "next", TTL_MS)
                assert isinstance(lease, Lease)
                await commit(store, lease, accepted(2))
                process.send_signal(signal.SIGCONT)
                assert request_commit(process) == "Fenced"
                process.kill()
                process.wait()
            # The old leader held the file lock until it died. The free lock must not make the new leader look dead.
            assert await third.hold("third", "", TTL_MS, 0) == LeaseInfo(2, "next", "")
            assert await store.hold("next", "", TTL_MS, 0, epoch=2) == lease  # The renewal acquires the lock.
        async with await SqliteStore.open(tmp_path) as third:
            assert await third.hold("third", "", TTL_MS, 0) == Lease(3, "third", TTL_MS)

    run(job())


# --------------------------------------------------------------------------------------------------- torn and restored


@pytest.fixture(scope="module")
def torn(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Provide a database whose last 12 commits exist only in the write-ahead log, as after a power failure."""
    live, copy = tmp_path_factory.mktemp("live"), tmp_path_factory.mktemp("copy")

    async def job() -> None:
        async with await SqliteStore.open(live) as store:
            await commits(store, await lead(store), 12)
            for name in ("ffd.db", "ffd.db-wal"):
                shutil.copy(live / name, copy / name)
        shutil.copy(live / "high-water", copy / "high-water")

    run(job())
    return copy


@given(cut=st.floats(0, 1), fill=st.sampled_from((b"", b"\0" * 5000, b"garbage" * 700)))
@settings(max_examples=effort.examples(30))
def test_torn_wal_recovers_a_prefix_and_reports_the_lost_commits(
    torn: Path, tmp_path_factory: pytest.TempPathFactory, cut: float, fill: bytes
) -> None:
    directory = tmp_path_factory.mktemp("torn")
    for name in ("ffd.db", "high-water"):
        shutil.copy(torn / name, directory / name)
    log = (torn / "ffd.db-wal").read_bytes()
    (directory / "ffd.db-wal").write_bytes(log[: int(len(log) * cut)] + fill)

    async def job() -> None:
        async with await SqliteStore.open(directory) as store:
            number = (await store.head()).number
            problems = (await store.verify()).faults
            lease = await take_over(store)
            if cut == 1:
                assert number == 12
            if number == 12:
                assert problems == ()
                assert (await store.load(lease)).head.number == 12
                return
            assert len(problems) == 1
            assert "has lost commits" in problems[0]
            error = await raises(PluginError, store.load(lease))
            assert error.code == "lost_commits"
            assert "--accept-loss" in error.hint
            assert [entry.number for entry in await all_entries(store)] == [
                n for n in range(1, number + 1) for _ in range(2)
            ]

    run(job())


async def take_over(store: SqliteStore) -> Lease:
    """Acquire the lease, waiting for it to expire if the previous leader was on another machine."""
    for now_ms in (0, TTL_MS):
        answer = await store.hold("next", "", TTL_MS, now_ms)
        if isinstance(answer, Lease):
            return answer
    raise AssertionError("the lease was not acquired")


def _restore(directory: Path, copies: Path, name: str) -> None:
    shutil.copy(copies / name, directory / "ffd.db")


def test_outdated_backup_requires_accept_loss(tmp_path: Path) -> None:
    state, copies = tmp_path / "state", tmp_path / "copies"
    copies.mkdir()

    async def session(count: int) -> None:
        async with await SqliteStore.open(state) as store:
            lease = await lead(store)
            for _ in range(count):
                await commit(store, lease, inventory("n1"))
            await store.release(lease)

    async def check_rejected(message: str) -> None:
        async with await SqliteStore.open(state) as store:
            lease = await lead(store)
            error = await raises(PluginError, store.load(lease))
            assert (error.code, message in error.message) == ("lost_commits", True)
            assert message in (await store.verify()).faults[0]
            await store.release(lease)

    async def accepted_loss(number: int) -> None:
        async with await SqliteStore.open(state, accept_loss=True) as store:
            lease = await lead(store)
            assert (await store.load(lease)).head.number == number
            assert (await store.verify()).faults == ()
            await store.release(lease)

    run(session(3))
    shutil.copy(state / "ffd.db", copies / "three")
    run(session(3))
    shutil.copy(state / "ffd.db", copies / "six")
    _restore(state, copies, "three")
    run(check_rejected("has lost commits"))
    run(accepted_loss(3))
    run(session(5))  # The history diverges, so commit 6 differs from the one in the backup.
    assert HighWater(state / "high-water").read() != Head(6, b"")
    _restore(state, copies, "six")
    (state / "high-water").write_text(f"6 {'00' * 32}\n")
    run(check_rejected("the history has diverged"))
    run(accepted_loss(6))
    (state / "high-water").write_text("rubbish\n")
    run(accepted_loss(6))


def test_invalid_high_water_mark_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "high-water").write_text("rubbish\n")

    async def job() -> None:
        async with await SqliteStore.open(tmp_path) as store:
            lease = await lead(store)
            error = await raises(PluginError, store.load(lease))
            assert error.code == "lost_commits"
            assert (await store.verify()).faults == (error.message,)

    run(job())


def test_a_loss_is_accepted_once(tmp_path: Path) -> None:
    async def job() -> None:
        async with await SqliteStore.open(tmp_path, accept_loss=True) as store:
            lease = await lead(store)
            HighWater(tmp_path / "high-water").write(Head(5, bytes(32)))
            assert (await store.load(lease)).head.number == 0
            HighWater(tmp_path / "high-water").write(Head(5, bytes(32)))
            await raises(PluginError, store.load(lease))

    run(job())


def test_high_water_mark_is_written_promptly_and_never_lowered(tmp_path: Path) -> None:
    mark = HighWater(tmp_path / "high-water")

    async def job() -> None:
        async with await SqliteStore.open(tmp_path, tidy_ms=0) as store:
            lease = await lead(store)
            head = await commit(store, lease, inventory("n1"))
            await store.head()  # This call is queued after the maintenance job that the commit triggered.
            assert mark.read() == head
            higher = Head(9, b"\1" * 32)
            mark.write(higher)
            await commit(store, lease, inventory("n2"))
            await store.head()
            assert mark.read() == higher

    run(job())
