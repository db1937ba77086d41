"""Tests specific to file-based logs: special files, polling without inotify, truncation and timestamps."""

import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from support.conformance.runtime_worlds import LocalWorld, launch_of

from ffd.plugins.logs import inotify
from ffd.plugins.logs.files import FileLogs
from ffd.plugins.ports import Chunk
from ffd.plugins.runtime import log_truncation
from ffd.plugins.runtime.log_truncation import BLOCK_BYTES, MIN_LIMIT_BYTES, TIMES_BYTES, trim
from ffd.plugins.runtime.sparse_files import punch_hole
from ffd.testing.conformance.logs import waiting
from ffd.testing.conformance.runtime import PATIENCE_S, attempt_of, opened

pytestmark = pytest.mark.process

A = attempt_of("a")
PATIENCE_MS = int(PATIENCE_S * 1000)


class Log:
    """A log file that a test writes like a replica and reads through the log store."""

    def __init__(self, directory: Path) -> None:
        self.store = FileLogs(directory)
        self.path = directory / "runs" / f"{A.replica_path(0)}.log"

    def write(self, data: bytes) -> None:
        self.path.parent.mkdir(parents=True, exist_ok=True)
        with self.path.open("ab") as file:
            file.write(data)

    def read(self, offset: int, limit_bytes: int = 1000) -> Chunk:
        return asyncio.run(self.store.read(A, 0, offset, limit_bytes))


@pytest.fixture
def log(tmp_path: Path) -> Log:
    return Log(tmp_path)


def in_loop(test: Callable[[Log], Awaitable[None]]) -> Callable[[Path], None]:
    def plain(tmp_path: Path) -> None:
        async def run() -> None:
            log = Log(tmp_path)
            try:
                await test(log)
            finally:
                await log.store.close()

        asyncio.run(run())

    plain.__name__, plain.__doc__ = test.__name__, test.__doc__
    return plain


# ----------------------------------------------------------------------------------------------------------- reading


def test_log_that_is_not_a_regular_file_reads_as_empty(log: Log) -> None:
    log.path.parent.mkdir(parents=True)
    os.mkfifo(log.path)
    assert log.read(0) == Chunk(0, b"", 0, eof=True)


def test_ranks_and_modification_time_come_from_the_log_files(log: Log) -> None:
    async def check() -> None:
        assert await log.store.ranks(A) == []
        assert await log.store.touched_at_ms(A) == 0
        log.write(b"x")
        rank_dir = log.path.with_suffix("")
        rank_dir.mkdir()
        for name in ("2.log", "10.log", "1.output", "x.log", "2.log.new"):
            (rank_dir / name).write_text("" if name == "10.log" else "x")  # an empty log shows no activity
        for path, at_s in ((log.path, 100), (rank_dir / "2.log", 2_000), (rank_dir / "10.log", 3_000)):
            os.utime(path, (at_s, at_s))
        assert await log.store.ranks(A) == [0, 2, 10]
        assert await log.store.touched_at_ms(A) == 2_000_000

    asyncio.run(check())


# ----------------------------------------------------------------------------------------------------------- waiting


@in_loop
async def test_waiters_fall_back_to_polling_when_the_store_closes(log: Log) -> None:
    log.write(b"abc")
    async with waiting(log.store, 3, A) as task:
        before = len(os.listdir("/proc/self/fd"))
        await log.store.close()
        assert len(os.listdir("/proc/self/fd")) == before - 1
        log.write(b"d")
        assert await task is True


def test_wait_polls_when_inotify_is_unavailable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inotify.FileWatcher, "next_change", lambda self, path: None)
    in_loop(_check_wait_sees_new_data)(tmp_path)


async def _check_wait_sees_new_data(log: Log) -> None:
    log.write(b"abc")
    async with waiting(log.store, 3, A) as task:
        log.write(b"d")
        assert await task is True


# ------------------------------------------------------------------------------------------------------- truncation

LIMIT = 64 * BLOCK_BYTES


def test_log_within_its_limit_is_not_truncated(log: Log) -> None:
    log.write(b"x" * LIMIT)
    trim(str(log.path), LIMIT)
    assert not log.path.with_suffix(".dropped").exists()
    trim(str(log.path.with_name("missing.log")), LIMIT)


def numbered(first: int, count: int) -> bytes:
    """Return `count` numbered lines of 16 bytes each."""
    return b"".join(b"%015d\n" % number for number in range(first, first + count))


def test_a_log_over_its_limit_keeps_head_and_tail(log: Log) -> None:
    """Check that offsets stay valid across repeated truncations, and that reads report the size of the gap."""
    lines = 0
    for _ in range(5):
        log.write(numbered(lines, 3 * LIMIT // 16))
        lines += 3 * LIMIT // 16
        trim(str(log.path), LIMIT)
        size = lines * 16
        assert log.path.stat().st_blocks * 512 <= LIMIT
        head = log.read(0, size)
        assert head.data == numbered(0, LIMIT // 4 // 16)
        assert (head.dropped_bytes, head.eof) == (0, False)
        tail = log.read(head.next_offset, size)
        assert tail.offset == head.next_offset + tail.dropped_bytes
        assert tail.dropped_bytes > 0
        assert tail.data == numbered(tail.offset // 16, (size - tail.offset) // 16)
        assert len(tail.data) >= LIMIT // 2
        assert (tail.next_offset, tail.eof) == (size, True)
        middle = log.read(head.next_offset + 100, 16)
        assert (middle.offset, middle.dropped_bytes) == (tail.offset, tail.dropped_bytes - 100)
        assert log.read(-32).data == numbered(lines - 2, 2)


def test_truncation_during_a_read_does_not_return_zeros(log: Log, monkeypatch: pytest.MonkeyPatch) -> None:
    log.write(numbered(0, 4 * LIMIT // 16))
    real_pread = os.pread
    trims = iter([LIMIT])

    def late_pread(fd: int, size: int, offset: int) -> bytes:
        for limit in trims:  # Truncate once, after the reader has checked for gaps but before it reads.
            trim(str(log.path), limit)
        return real_pread(fd, size, offset)

    monkeypatch.setattr(os, "pread", late_pread)
    chunk = log.read(LIMIT, 160)
    assert list(trims) == []
    assert chunk.dropped_bytes > 0
    assert chunk.data == numbered(chunk.offset // 16, 10)


def test_whole_log_stays_readable_without_hole_punching(log: Log, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_truncation, "punch_hole", lambda path, start, end: False)
    log.write(numbered(0, 4 * LIMIT // 16))
    trim(str(log.path), LIMIT)
    assert log.read(0, 5 * LIMIT).data == numbered(0, 4 * LIMIT // 16)


def test_punched_hole_reads_as_zeros_and_preserves_offsets(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"x" * 3 * BLOCK_BYTES)
    assert punch_hole(str(path), BLOCK_BYTES, 2 * BLOCK_BYTES) is True
    assert path.read_bytes() == b"x" * BLOCK_BYTES + bytes(BLOCK_BYTES) + b"x" * BLOCK_BYTES


# -------------------------------------------------------------------------------------------------------- timestamps


def test_timestamps_are_recorded_only_for_long_running_logs(log: Log) -> None:
    """Check lower bounds only: each part was written at some time after the previous timestamp was recorded."""
    times = log.path.with_suffix(".times")
    recent = log_truncation.Log(str(log.path), noted_at_ms=time.time_ns() // 1_000_000 + 60_000)
    log.write(b"0\n")
    space = log_truncation.LogSpace(log.store.root, LIMIT)
    assert space.check(recent) == 2
    assert not times.exists()
    timestamps = []
    for part in range(1, 4):
        space.check(log_truncation.Log(str(log.path), noted_at_ms=0))
        timestamps.append(time.time_ns() // 1_000_000)
        log.write(b"%d\n" % part)
    since = [asyncio.run(log.store.offset_at(A, 0, at_ms)) for at_ms in (timestamps[0] - 60_000, *timestamps)]
    assert since[0] == 0
    assert since[-1] == 6
    assert all(offset >= 2 * part for part, offset in enumerate(since))  # Parts may share a timestamp.


@pytest.mark.full
def test_thinned_timestamps_never_skip_log_data(log: Log) -> None:
    """Check that recent timestamps are exact and that older ones can only give an earlier offset.

    An incomplete last line in the timestamp file is ignored.
    """
    log.write(b"x")
    count = 4 * TIMES_BYTES // 20
    for number in range(count):
        assert log_truncation.record_timestamp(str(log.path), 1_000_000 + number, number)
    times = log.path.with_suffix(".times")
    assert times.stat().st_size <= TIMES_BYTES
    with times.open("a") as file:
        file.write("1000000 99")
    offsets = [asyncio.run(log.store.offset_at(A, 0, 1_000_000 + number)) for number in range(0, count, 50)]
    lags = [number - offset for number, offset in zip(range(0, count, 50), offsets, strict=True)]
    assert min(lags) == 0
    assert lags[-1] == 0
    assert max(lags) < count / 4


FLOOD = r"""
import os, sys, time
block = b"".join(b"%015d\n" % n for n in range(4096))
for _ in range(256):
    os.write(1, block)
while os.stat(sys.argv[1]).st_blocks * 512 > int(sys.argv[2]):
    time.sleep(0.01)
os.write(1, b"the end\n")
"""


def test_log_is_truncated_while_the_task_runs(tmp_path: Path) -> None:
    """Run a task that floods its log and exits successfully only after the log has been truncated."""
    limit = 16 * MIN_LIMIT_BYTES

    async def check(world: LocalWorld) -> None:
        log = Log(world.state_dir)
        async with opened(world) as watched:
            argv = (sys.executable, "-c", FLOOD, str(log.path), str(limit))
            await watched.launch(launch_of(A, argv=argv))
            (exited,) = await watched.exits(A)
            assert exited.exit_code == 0, exited
        assert log.path.stat().st_blocks * 512 <= limit
        assert (await log.store.read(A, 0, -8, 100)).data == b"the end\n"
        head = await log.store.read(A, 0, 0, limit)
        assert head.data.startswith(b"%015d\n" % 0)
        assert (await log.store.read(A, 0, head.next_offset, 16)).dropped_bytes > limit

    asyncio.run(check(LocalWorld(tmp_path, log_bytes=limit)))
