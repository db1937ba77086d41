"""Logs as one file a replica, read by offset. Replicas of the local runtime write theirs themselves: nothing is copied.
For runtimes that collect logs from elsewhere there is `write`.

    <root>/<replica's path>.log      all bytes ever written, at their offsets
    <root>/<replica's path>.dropped  "start end": what was given back to the disk
    <root>/<replica's path>.times    "instant size", a line each: how long it was then; of long-lived ones

The root is `runs` in the state directory, or a directory that several head nodes share (`daemon.logs_dir`). That may be
on a network file system, which can stand still: then nothing here waits for it in the event loop.

Never here: trimming logs (the runtime), following several at once (`api.logs`).
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import stat
from pathlib import Path
from typing import TYPE_CHECKING

import anyio.to_thread

from ffd.core.model import AttemptId
from ffd.plugins.file_io import Disk
from ffd.plugins.logs.inotify import Changes
from ffd.plugins.ports import Chunk

LOOK_S = 0.05  # between looks at a log that is not there yet
LOOK_MOST_S = 0.25  # and at one of which no change can be told
AGE_MS = 20  # a file may look that much older than it is: the kernel's clock for files goes in steps
TIMES = re.compile(rb"^(\d+) (\d+)\n", re.MULTILINE)  # what a full disk left of a line is none


class FileLogs:
    """Reads below `<state_dir>/runs`, or below `logs_dir`, which others may write to as well. Unknown logs read as
    empty. `is_apart`: other head nodes keep logs on disks of their own. Close it when it is not needed any more."""

    def __init__(self, state_dir: Path, logs_dir: Path | None = None, is_apart: bool = False) -> None:
        self.is_apart = is_apart
        self._root = os.path.abspath(logs_dir or f"{state_dir}/runs")
        self._disk = Disk(is_shared=logs_dir is not None)
        self._is_told = logs_dir is None  # the kernel tells of changes; not of those that another machine makes
        self._changes: Changes | None = None  # made when somebody waits for the first time

    async def read(self, attempt: AttemptId, rank: int, offset: int, limit_bytes: int) -> Chunk:
        return await self._disk.run(read, self._path(attempt, rank), offset, limit_bytes)

    async def write(self, attempt: AttemptId, rank: int, data: bytes, at_ms: int, offset: int = -1) -> None:
        """`offset`: where these bytes belong; -1 = at the end. So a head node that leads no more, and does not know it,
        writes what its successor writes, to the same place."""
        path = f"{self._path(attempt, rank)}.log"
        await self._disk.run(_write, path, data, at_ms, offset)

    async def wait(self, attempt: AttemptId, rank: int, offset: int, timeout_ms: int) -> bool:
        path = f"{self._path(attempt, rank)}.log"
        if await self._disk.run(_size, path) > offset:
            return True
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                while await self._disk.run(_size, path) <= offset:
                    await self._change(path, offset)
        except TimeoutError:
            return False
        return True

    async def _change(self, path: str, offset: int) -> None:
        """Return when there may be more than `offset` bytes."""
        if not self._is_told:
            await asyncio.sleep(LOOK_MOST_S)
            return
        if self._changes is None:
            self._changes = Changes()
        changed = self._changes.next_of(path)
        if changed is None:
            await asyncio.sleep(LOOK_MOST_S if os.path.exists(path) else LOOK_S)
        elif _size(path) <= offset:  # asked again: it may have grown before the watch began
            await changed

    async def ranks(self, attempt: AttemptId) -> list[int]:
        return await self._disk.run(self._ranks, attempt)

    def _ranks(self, attempt: AttemptId) -> list[int]:
        """The first has its log beside the directory of the others, which is there for gangs only."""
        first = [0] if os.path.exists(f"{self._path(attempt, 0)}.log") else []
        try:
            names = os.listdir(f"{self._root}/{attempt.path()}")
        except FileNotFoundError:
            return first
        stems = (name.removesuffix(".log") for name in names if name.endswith(".log"))
        return first + sorted(int(stem) for stem in stems if stem.isdecimal())

    async def offset_at(self, attempt: AttemptId, rank: int, at_ms: int) -> int:
        return await self._disk.run(_offset_at, self._path(attempt, rank), at_ms)

    async def touched_at_ms(self, attempt: AttemptId) -> int:
        return await self._disk.run(self._touched_at_ms, attempt)

    def _touched_at_ms(self, attempt: AttemptId) -> int:
        newest = 0
        for rank in self._ranks(attempt):
            try:
                newest = max(newest, os.stat(f"{self._path(attempt, rank)}.log").st_mtime_ns // 1_000_000)
            except FileNotFoundError:
                continue
        return newest

    async def remove(self, workflow: int) -> None:
        path = f"{self._root}/{workflow}"
        await anyio.to_thread.run_sync(lambda: shutil.rmtree(path, ignore_errors=True))

    async def close(self) -> None:
        if self._changes is not None:
            self._changes.close()
            self._changes = None

    def _path(self, attempt: AttemptId, rank: int) -> str:
        return f"{self._root}/{attempt.replica_path(rank)}"


def read(path: str, offset: int, limit_bytes: int) -> Chunk:
    """A chunk of the log `<path>.log`; see ports.LogStore.read. Every byte given is one that was written: what is given
    back to the disk while we read is seen afterwards, and read again."""
    try:
        fd = os.open(f"{path}.log", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except FileNotFoundError:
        return Chunk(max(0, offset), b"", max(0, offset), eof=True)
    try:
        about = os.fstat(fd)
        size = about.st_size if stat.S_ISREG(about.st_mode) else 0
        asked = offset if offset >= 0 else max(0, size + offset)
        dropped = _dropped(path)
        while True:
            begin, most = _readable(asked, limit_bytes, dropped)
            data = os.pread(fd, most, begin) if begin < size else b""
            before, dropped = dropped, _dropped(path)
            if dropped == before:
                break
    finally:
        os.close(fd)
    following = begin + len(data)
    return Chunk(begin, data, following, begin - asked, eof=following >= size)


def _readable(asked: int, limit_bytes: int, dropped: tuple[int, int]) -> tuple[int, int]:
    """(where to begin, how much) so that nothing of the dropped range is read."""
    start, end = dropped
    if start <= asked < end:
        return end, limit_bytes
    return asked, min(limit_bytes, start - asked) if asked < start else limit_bytes


def _write(path: str, data: bytes, at_ms: int, offset: int) -> None:
    """It is as old as what was written last."""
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
        about = os.stat(f"{path}.log")
    except FileNotFoundError:
        return 0
    if about.st_mtime_ns // 1_000_000 + AGE_MS < at_ms:
        return about.st_size
    return max((int(size) for noted_at_ms, size in _times(path) if int(noted_at_ms) <= at_ms), default=0)


def _size(path: str) -> int:
    try:
        return os.stat(path).st_size
    except FileNotFoundError:
        return 0


def _times(path: str) -> list[tuple[bytes, bytes]]:
    try:
        with open(f"{path}.times", "rb") as file:
            return TIMES.findall(file.read())
    except FileNotFoundError:
        return []


def _dropped(path: str) -> tuple[int, int]:
    """[start, end) of what was given back; an empty range beyond all offsets when nothing was."""
    try:
        with open(f"{path}.dropped", encoding="ascii") as file:
            start, end = file.read().split()
    except FileNotFoundError:
        return 1 << 62, 1 << 62
    return int(start), int(end)


if TYPE_CHECKING:  # mypy checks the plugin against each of these interfaces
    from ffd.plugins import ports

    _log_store: type[ports.LogStore] = FileLogs
    _log_writer: type[ports.LogWriter] = FileLogs
    _declares_separate_logs: type[ports.DeclaresSeparateLogs] = FileLogs
