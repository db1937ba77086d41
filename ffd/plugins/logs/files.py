"""A log store with one log file per replica.

The local runtime writes to the log files itself, without this store. Runtimes that collect remote logs call `write`.

    <root>/<replica path>.log      the output, with every byte at its original offset
    <root>/<replica path>.dropped  "START END": the byte range that log truncation removed
    <root>/<replica path>.times    "TIMESTAMP SIZE" lines: the log's size over time, for long-running replicas

The root is either `runs` in the state directory or a directory that several daemons share (`daemon.logs_dir`). A
shared directory may be on a network file system that can hang, so it is never accessed from the event loop.

The runtime truncates long logs, and `api.logs` follows several logs at once.
"""

import asyncio
import os
import re
import stat
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import anyio.to_thread

from ffd.core.model import AttemptId
from ffd.plugins.logs.inotify import FileWatcher
from ffd.plugins.ports import Chunk
from ffd.plugins.support import workflow_directories
from ffd.plugins.support.file_io import Disk

MISSING_LOG_POLL_S = 0.05  # Polling interval for a log that does not exist yet.
FALLBACK_POLL_S = 0.25  # Polling interval when change notifications are unavailable.
MTIME_TOLERANCE_MS = 20  # A file's mtime can lag by this much, because the kernel uses a coarse clock.
SHIPPED_MARKER = "shipped"  # A file in the root that says that logs were moved from there to a cold store.
TIMES = re.compile(rb"^(\d+) (\d+)\n", re.MULTILINE)  # Skips partial lines left by a full disk.


class FileLogs:
    """A log store that keeps files in `<state_dir>/runs`, or in `logs_dir` if several daemons share a directory.

    A missing log reads as empty. Set `is_apart` if daemons on other machines keep logs on their own disks, so that a
    missing log may exist elsewhere. Call `close` when the store is no longer needed.

    Attributes:
        write_failed: An event that each failed write sets. The daemon clears it when it reports the failure.
        write_error: The reason for the latest failed write.
    """

    def __init__(self, state_dir: Path, logs_dir: Path | None = None, is_apart: bool = False) -> None:
        self.is_apart = is_apart
        self.root = os.path.abspath(logs_dir or f"{state_dir}/runs")
        self.disk = Disk(is_shared=logs_dir is not None)
        self.was_shipped = os.path.exists(f"{self.root}/{SHIPPED_MARKER}")
        self.write_failed = asyncio.Event()
        self.write_error = ""
        self._uses_inotify = logs_dir is None  # inotify does not report writes from other machines.
        self._watcher: FileWatcher | None = None  # Created on first use.

    async def read(self, attempt: AttemptId, rank: int, offset: int, limit_bytes: int) -> Chunk:
        return await self.disk.run(read, self.path(attempt, rank), offset, limit_bytes)

    async def write(self, attempt: AttemptId, rank: int, data: bytes, at_ms: int, offset: int = -1) -> None:
        """Write `data` to a replica's log at `offset`, or append it if `offset` is -1.

        An explicit offset makes the write safe to repeat. During a failover, the old and the new leader may both
        collect the same log. They write the same bytes at the same offset, so no output is duplicated.
        """
        path = f"{self.path(attempt, rank)}.log"
        try:
            await self.disk.run(_write, path, data, at_ms, offset)
        except OSError as error:
            self.write_error = error.strerror or str(error)
            self.write_failed.set()
            raise

    async def wait(self, attempt: AttemptId, rank: int, offset: int, timeout_ms: int) -> bool:
        path = f"{self.path(attempt, rank)}.log"
        if await self.disk.run(_size, path) > offset:
            return True
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                while await self.disk.run(_size, path) <= offset:
                    await self._wait_for_change(path, offset)
        except TimeoutError:
            return False
        return True

    async def _wait_for_change(self, path: str, offset: int) -> None:
        """Wait until the file may have grown beyond `offset` bytes."""
        if not self._uses_inotify:
            await asyncio.sleep(FALLBACK_POLL_S)
            return
        if self._watcher is None:
            self._watcher = FileWatcher()
        changed = self._watcher.next_change(path)
        if changed is None:
            await asyncio.sleep(FALLBACK_POLL_S if os.path.exists(path) else MISSING_LOG_POLL_S)
        elif _size(path) <= offset:  # Check again, because the file may have grown before the watch started.
            await changed

    async def ranks(self, attempt: AttemptId) -> list[int]:
        return await self.disk.run(self._ranks, attempt)

    def _ranks(self, attempt: AttemptId) -> list[int]:
        """Return the ranks of the attempt's replicas that have a log file.

        Rank 0 logs to `<attempt path>.log`. The other ranks of a gang log to `<attempt path>/<rank>.log`. That
        directory may not exist if the attempt has only one replica.
        """
        first = [0] if os.path.exists(f"{self.path(attempt, 0)}.log") else []
        try:
            names = os.listdir(f"{self.root}/{attempt.path()}")
        except FileNotFoundError:
            return first
        stems = (name.removesuffix(".log") for name in names if name.endswith(".log"))
        return first + sorted(int(stem) for stem in stems if stem.isdecimal())

    async def offset_at(self, attempt: AttemptId, rank: int, at_ms: int) -> int:
        return await self.disk.run(_offset_at, self.path(attempt, rank), at_ms)

    async def offset_after(self, attempt: AttemptId, rank: int, at_ms: int) -> int | None:
        times = await self.disk.run(timestamp_index, self.path(attempt, rank))
        return min((int(size) for sampled_at_ms, size in times if int(sampled_at_ms) >= at_ms), default=None)

    async def touched_at_ms(self, attempt: AttemptId) -> int:
        return await self.disk.run(self._touched_at_ms, attempt)

    async def ranks_touched_at_ms(self, attempt: AttemptId, ranks: Collection[int]) -> int:
        return await self.disk.run(self._touched_at_ms, attempt, ranks)

    def _touched_at_ms(self, attempt: AttemptId, ranks: Collection[int] = ()) -> int:
        newest = 0
        for rank in ranks or self._ranks(attempt):
            try:
                status = os.stat(f"{self.path(attempt, rank)}.log")
            except FileNotFoundError:
                continue
            if status.st_size:  # the time of an empty file says only when it was created
                newest = max(newest, status.st_mtime_ns // 1_000_000)
        return newest

    async def remove(self, workflow: int) -> None:
        await anyio.to_thread.run_sync(workflow_directories.remove, self.root, workflow)

    async def remove_many(self, workflows: Sequence[int]) -> None:
        def remove() -> None:
            for workflow in workflows:
                workflow_directories.remove(self.root, workflow)

        await anyio.to_thread.run_sync(remove)

    async def close(self) -> None:
        if self._watcher is not None:
            self._watcher.close()
            self._watcher = None

    def path(self, attempt: AttemptId, rank: int) -> str:
        """Return the path of a replica's files, without a suffix."""
        return f"{self.root}/{attempt.replica_path(rank)}"


def read(path: str, offset: int, limit_bytes: int) -> Chunk:
    """Read a chunk of `<path>.log`, as specified by `ports.LogStore.read`.

    The runtime may drop the middle of a long log during the read, and dropped bytes read as zeros. In that case this
    function reads the chunk again.
    """
    try:
        fd = os.open(f"{path}.log", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except FileNotFoundError:
        return Chunk(max(0, offset), b"", max(0, offset), eof=True)
    try:
        status = os.fstat(fd)
        size = status.st_size if stat.S_ISREG(status.st_mode) else 0
        requested = offset if offset >= 0 else max(0, size + offset)
        dropped = dropped_range(path)
        while True:
            begin, length = _readable_range(requested, limit_bytes, dropped)
            data = os.pread(fd, length, begin) if begin < size else b""
            before, dropped = dropped, dropped_range(path)
            if dropped == before:
                break
    finally:
        os.close(fd)
    next_offset = begin + len(data)
    return Chunk(begin, data, next_offset, begin - requested, eof=next_offset >= size)


def _readable_range(requested: int, limit_bytes: int, dropped: tuple[int, int]) -> tuple[int, int]:
    """Return the (offset, length) to read from a log, avoiding the bytes that truncation removed.

    `requested` is the offset that the caller asked for, and `dropped` is the removed range [start, end). A read that
    starts inside that range skips to its end. A read that starts before it stops at its start.
    """
    start, end = dropped
    if start <= requested < end:
        return end, limit_bytes
    return requested, min(limit_bytes, start - requested) if requested < start else limit_bytes


def _write(path: str, data: bytes, at_ms: int, offset: int) -> None:
    """Write `data` at `offset`, or append it if `offset` is negative. Set the file's mtime to `at_ms`."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | (os.O_APPEND if offset < 0 else 0)
    try:
        fd = os.open(path, flags, 0o666)
    except FileNotFoundError:
        os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
        fd = os.open(path, flags, 0o666)
    with open(fd, "wb") as file:
        file.seek(max(offset, 0))
        file.write(data)
    os.utime(path, ns=(at_ms * 1_000_000,) * 2)


def _offset_at(path: str, at_ms: int) -> int:
    try:
        status = os.stat(f"{path}.log")
    except FileNotFoundError:
        return 0
    if status.st_mtime_ns // 1_000_000 + MTIME_TOLERANCE_MS < at_ms:
        return status.st_size
    return max((int(size) for sampled_at_ms, size in timestamp_index(path) if int(sampled_at_ms) <= at_ms), default=0)


def _size(path: str) -> int:
    try:
        return os.stat(path).st_size
    except FileNotFoundError:
        return 0


def timestamp_index(path: str) -> list[tuple[bytes, bytes]]:
    try:
        with open(f"{path}.times", "rb") as file:
            return TIMES.findall(file.read())
    except FileNotFoundError:
        return []


def dropped_range(path: str) -> tuple[int, int]:
    """Return the byte range [start, end) that truncation removed from a log.

    If the log was never truncated, return an empty range that starts beyond the end of any log.
    """
    try:
        with open(f"{path}.dropped", encoding="ascii") as file:
            start, end = file.read().split()
    except FileNotFoundError:
        return 1 << 62, 1 << 62
    return int(start), int(end)


if TYPE_CHECKING:  # mypy checks the plugin against each of these interfaces
    from ffd.plugins import ports

    _log_store: type[ports.LogStore] = FileLogs
    _end_offsets: type[ports.SupportsEndOffsets] = FileLogs
    _log_writer: type[ports.LogWriter] = FileLogs
    _declares_separate_logs: type[ports.DeclaresSeparateLogs] = FileLogs
