"""Log truncation: limit the disk usage of running replicas' logs, and keep a timestamp index for each log.

When a log exceeds the limit, a hole is punched in its middle, so offsets never change. With a 64 MiB limit, the first
16 MiB and at least the last 32 MiB are kept. The dropped byte range is stored as "start end" in `<rank>.dropped`, so
that readers can report how much is missing.

Tasks are never throttled. While replicas are running, a thread checks their logs twice a second, or more often if a log
grows quickly. A log can exceed the limit by the amount written between two checks.

Log lines have no timestamps. If a log grows for more than a second, its size is recorded periodically in
`<rank>.times`. Each line has the form "timestamp size" and means that the first `size` bytes were written before that
Unix time in milliseconds. Older entries are downsampled. Logs without an index are dated by the file's own timestamp.
"""

from __future__ import annotations

import asyncio
import os
import re
import time
from itertools import pairwise

import anyio.to_thread
import msgspec

from ffd.host.atomic_file import replace_file
from ffd.plugins._runtime.sparse_files import punch_hole

MIN_CHECK_INTERVAL_S, MAX_CHECK_INTERVAL_S = 0.05, 0.5
CHECKS_PER_FILL = 8  # Number of checks in the time that the fastest log needs to reach the limit.
BLOCK_BYTES = 4096
MIN_LIMIT_BYTES = 16 * BLOCK_BYTES  # Smaller limits are raised to this value.
INDEX_INTERVAL_MS = 1_000  # Minimum interval between entries in a timestamp index.
TIMES_BYTES = 32 << 10  # Maximum size of a timestamp index (about 1,000 entries).
_GAPS_PER_AGE, _GAPS_PER_LOG = 20, 200  # A gap in an index is at most these fractions of its age and of the whole log.


class Log(msgspec.Struct):
    """A monitored log file.

    Attributes:
        noted_at_ms: The time of the latest entry in the log's timestamp index.
        noted_bytes: The log size recorded in that entry.
        size_bytes: The log size at the last check.
    """

    path: str
    noted_at_ms: int
    noted_bytes: int = 0
    size_bytes: int = 0


class LogTruncator:
    """A background monitor that limits each log to `log_bytes` of disk space."""

    def __init__(self, log_bytes: int) -> None:
        self._log_bytes = max(log_bytes, MIN_LIMIT_BYTES)
        self._logs: dict[str, Log] = {}
        self._task: asyncio.Task[None] | None = None

    def watch(self, log: str) -> None:
        """Monitor a log file until `unwatch` is called."""
        self._logs[log] = Log(log, _now_ms())
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._monitor())

    def unwatch(self, log: str) -> None:
        """Stop monitoring the log of an exited replica, and enforce the size limit one last time."""
        if self._logs.pop(log, None) is not None:
            trim(log, self._log_bytes)

    async def close(self) -> None:
        """Stop monitoring all logs."""
        self._logs.clear()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _monitor(self) -> None:
        interval_s = MIN_CHECK_INTERVAL_S
        while self._logs:
            await asyncio.sleep(interval_s)
            if not self._logs:
                return
            max_growth = await anyio.to_thread.run_sync(check_logs, list(self._logs.values()), self._log_bytes)
            fill_s = interval_s * self._log_bytes / max(max_growth, 1)
            interval_s = min(max(fill_s / CHECKS_PER_FILL, MIN_CHECK_INTERVAL_S), MAX_CHECK_INTERVAL_S)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def check_logs(logs: list[Log], log_bytes: int) -> int:
    """Truncate oversized logs, and record each log's size over time so that readers can seek by timestamp.

    Return the largest number of bytes by which any log has grown since the last check.
    """
    max_growth = 0
    for log in logs:
        size = trim(log.path, log_bytes)
        max_growth = max(max_growth, size - log.size_bytes)
        log.size_bytes = size
        at_ms = _now_ms()  # Read the clock after the size, so that all of those bytes predate the timestamp.
        if (
            size != log.noted_bytes
            and at_ms - log.noted_at_ms >= INDEX_INTERVAL_MS
            and record_timestamp(log.path, at_ms, size)
        ):
            log.noted_at_ms, log.noted_bytes = at_ms, size
    return max_growth


def record_timestamp(log: str, at_ms: int, size_bytes: int) -> bool:
    """Record a log's size at time `at_ms` in its timestamp index file. Return False if the write fails."""
    path = f"{log.removesuffix('.log')}.times"
    try:
        with open(path, "a", encoding="ascii") as file:
            file.write(f"{at_ms} {size_bytes}\n")
            is_full = file.tell() > TIMES_BYTES
        if is_full:
            _downsample(path)
    except OSError:
        return False
    return True


def _downsample(path: str) -> None:
    """Shrink a log's timestamp index by deleting the entries that leave only a small gap.

    In a log of 24 hours, the gaps are at most 7 minutes, and at most 30 seconds around ten minutes before its end.
    """
    with open(path, encoding="ascii") as file:
        entries = [(int(line.split()[0]), line) for line in file if re.fullmatch(r"\d+ \d+\n", line)]
    kept = entries[:1]
    for entry, (next_at_ms, _) in pairwise(entries[1:]):
        last_at_ms = entries[-1][0]
        max_gap_ms = min((last_at_ms - next_at_ms) // _GAPS_PER_AGE, (last_at_ms - entries[0][0]) // _GAPS_PER_LOG)
        if next_at_ms - kept[-1][0] > max_gap_ms:
            kept.append(entry)
    lines = [line for _, line in kept]
    if sum(map(len, lines)) > TIMES_BYTES * 3 // 4:  # e.g. because the clock was set back
        lines = lines[::2]
    replace_file(path, "".join(lines + [line for _, line in entries[1:][-1:]]).encode(), durable=False)


def trim(log: str, log_bytes: int) -> int:
    """Drop the middle of a log if it uses more than `log_bytes` of disk space.

    The first `log_bytes / 4` and the last `log_bytes / 2` bytes are kept. Return the log's size, or 0 if the file is
    missing or an I/O error occurs. The next check retries after an error.
    """
    try:
        file_stat = os.stat(log)
        if file_stat.st_blocks * 512 > log_bytes:
            start = log_bytes // 4 // BLOCK_BYTES * BLOCK_BYTES
            end = (file_stat.st_size - log_bytes // 2) // BLOCK_BYTES * BLOCK_BYTES
            if end > start:
                _drop_range(log, start, end)
        return file_stat.st_size
    except OSError:
        return 0


def _drop_range(log: str, start: int, end: int) -> None:
    """Free the disk space of a byte range in a log, and record the range in the log's `.dropped` file.

    Freed bytes read as zeros. The range is recorded first so that readers never return those zeros as task output. If
    the file system cannot free part of a file, the log stays intact and the `.dropped` file is removed.
    """
    dropped_path = f"{log.removesuffix('.log')}.dropped"
    replace_file(dropped_path, f"{start} {end}".encode(), durable=False)
    if not punch_hole(log, start, end):
        os.unlink(dropped_path)
