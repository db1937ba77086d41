"""The keeper: bounds the disk that logs of living replicas take, by giving back the middle of those grown too large;
and notes when they grew.

A log keeps its first quarter and its newest part, at least half of the limit; what was given back is told in a small
file beside it (`<rank>.dropped`: "start end", bytes of the stream), so readers say how much is missing. Offsets never
change. The task writes as fast as it likes and never waits: the keeper looks in a thread, twice a second and more often
while some log grows fast, so a log may pass its limit by what is written between two looks. It sleeps while no replica
lives.

Lines carry no time of their own. Of a log that grows for longer than a second, the keeper notes how long it was when
(`<rank>.times`, lines of "instant size": everything before `size` was written before `instant`, in Unix ms); a shorter
one has its own age. Old lines are thinned out, so that the older the time, the coarser it is told.

Called by `local`.
"""

from __future__ import annotations

import asyncio
import os
import time

import anyio.to_thread
import msgspec

from ffd.plugins.runtime.sparse_files import punch_hole

LOOK_LEAST_S, LOOK_MOST_S = 0.05, 0.5
LOOKS_PER_FILL = 8  # looks in the time in which the fastest log would write as much as the limit
BLOCK_BYTES = 4096
LEAST_BYTES = 16 * BLOCK_BYTES  # a smaller limit is taken as this
NOTE_MS = 1_000  # between two times that are noted of a log
TIMES_BYTES = 32 << 10  # of what is noted: some 1,000 times, the newest half of them not thinned out


class Log(msgspec.Struct):
    """One in care: its size at the last look, and what was last noted of it."""

    path: str
    noted_at_ms: int
    noted_bytes: int = 0
    size_bytes: int = 0


class LogTruncator:
    """`log_bytes`: how much disk one log may take."""

    def __init__(self, log_bytes: int) -> None:
        self._log_bytes = max(log_bytes, LEAST_BYTES)
        self._logs: dict[str, Log] = {}
        self._task: asyncio.Task[None] | None = None

    def watch(self, log: str) -> None:
        """Take a log into care, until `unwatch`."""
        self._logs[log] = Log(log, _now_ms())
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._look_after())

    def unwatch(self, log: str) -> None:
        """Its replica is gone. A last look, for what it wrote since the one before."""
        if self._logs.pop(log, None) is not None:
            trim(log, self._log_bytes)

    async def close(self) -> None:
        """Let go of all logs."""
        self._logs.clear()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _look_after(self) -> None:
        pause_s = LOOK_LEAST_S
        while self._logs:
            await asyncio.sleep(pause_s)
            grown = await anyio.to_thread.run_sync(look_at_all, list(self._logs.values()), self._log_bytes)
            fill_s = pause_s * self._log_bytes / max(grown, 1)
            pause_s = min(max(fill_s / LOOKS_PER_FILL, LOOK_LEAST_S), LOOK_MOST_S)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def look_at_all(logs: list[Log], log_bytes: int) -> int:
    """Trim them, and note their times. The most that one has grown by since the last look."""
    most = 0
    for log in logs:
        size = trim(log.path, log_bytes)
        most = max(most, size - log.size_bytes)
        log.size_bytes = size
        at_ms = _now_ms()  # after the look
        if size != log.noted_bytes and at_ms - log.noted_at_ms >= NOTE_MS and note(log.path, at_ms, size):
            log.noted_at_ms, log.noted_bytes = at_ms, size
    return most


def note(log: str, at_ms: int, size_bytes: int) -> bool:
    """That a log was that long then. False when the disk does not let us."""
    path = f"{log.removesuffix('.log')}.times"
    try:
        with open(path, "a", encoding="ascii") as file:
            file.write(f"{at_ms} {size_bytes}\n")
            is_full = file.tell() > TIMES_BYTES
        if is_full:
            _thin_out(path)
    except OSError:
        return False
    return True


def _thin_out(path: str) -> None:
    """Forget every second line of the older half. What is left is as true as before."""
    with open(path, encoding="ascii") as file:
        lines = file.readlines()
    half = len(lines) // 2
    with open(f"{path}.new", "w", encoding="ascii") as file:
        file.writelines(lines[:half:2] + lines[half:])
    os.replace(f"{path}.new", path)


def trim(log: str, log_bytes: int) -> int:
    """Where a log takes more disk than it may, give back everything between its first quarter and its newest half of
    the limit. Returns its size, 0 for one that is not there. A disk that does not let us is tried again."""
    try:
        about = os.stat(log)
        if about.st_blocks * 512 > log_bytes:
            start = log_bytes // 4 // BLOCK_BYTES * BLOCK_BYTES
            end = (about.st_size - log_bytes // 2) // BLOCK_BYTES * BLOCK_BYTES
            if end > start:
                _give_back(log, start, end)
        return about.st_size
    except OSError:
        return 0


def _give_back(log: str, start: int, end: int) -> None:
    """Said before it is done: a reader never takes a hole for zeros. Where no hole can be made, the log keeps its size:
    then it is unsaid."""
    told = f"{log.removesuffix('.log')}.dropped"
    with open(f"{told}.new", "w", encoding="ascii") as file:
        file.write(f"{start} {end}")
    os.replace(f"{told}.new", told)
    if not punch_hole(log, start, end):
        os.unlink(told)
