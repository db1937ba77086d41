"""Ship metric series to the cold log store, so that they survive a failover and archiving as logs do.

The cold store sees a series file as the log of a task named `TASK-metrics`, which cannot be the name of a real task.
The file's random part ID takes the place of the rank. Each head node therefore ships its own file without coordination,
and readers merge the parts. The series are deleted together with the workflow's cold logs.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from typing import Any

import anyio.to_thread
from msgspec.structs import replace

from ffd.core.model import AttemptId
from ffd.daemon.series.files import SUFFIX, SeriesFiles, header_of, read_file
from ffd.errors import Unavailable
from ffd.limits import Limits
from ffd.plugins.cold_logs import Content, LogKey, Segment
from ffd.plugins.concurrency import for_each
from ffd.plugins.logs.tiered import MAX_OFFSET, READ_TRIES_COUNT, TieredLogs

SEGMENT_BYTES = 128 << 10  # segments start at multiples of this; the last one is shipped again until it is full
HEADER_BYTES = 4 << 10
READERS_COUNT = 8
FILE_NAME = re.compile(rf"([a-z0-9_]+)\.(\d+)\.(\d+){re.escape(SUFFIX)}")


class ShippedSeries(SeriesFiles):
    """The `SeriesStore` that joins the local files with the cold store. `daemon._jobs.log_shipper` calls `ship`."""

    def __init__(self, logs: TieredLogs, limits: Limits, log: Any) -> None:
        super().__init__(logs.hot, limits, log)
        self._tiers = logs
        self._shipped: dict[AttemptId, object] = {}  # the version of each local file that the cold store has confirmed

    @property
    def warning(self) -> str:
        return ""

    async def version(self, attempt: AttemptId) -> object:
        local = await super().version(attempt)
        if local and attempt in self._tiers.launched:  # no other daemon has a part, so an outage does not matter
            return local
        cold = [(log.rank, await self._tiers.cold.segments(log)) for log in await self._cold_parts(attempt)]
        return (local, cold) if local or cold else None

    async def _parts(self, attempt: AttemptId) -> list[bytes]:
        (local,) = await super()._parts(attempt)  # read first, because it is deleted only after it has been shipped
        if local and attempt in self._tiers.launched:
            return [local]
        header = header_of(local)
        known = {header.part, *header.replaces} if local else set()
        return [local, *[await self._download(log) for log in await self._cold_parts(attempt) if log.rank not in known]]

    async def _cold_parts(self, attempt: AttemptId) -> list[LogKey]:
        key = await self._key(attempt, 0)
        parts = await self._tiers.cold.ranks(key.database, key.attempt) if key.database else []
        return [key._replace(rank=part) for part in parts]

    async def _key(self, attempt: AttemptId, part: int) -> LogKey:
        return LogKey(await self._tiers.database_id(), replace(attempt, task=f"{attempt.task}-metrics"), part)

    async def _download(self, log: LogKey) -> bytes:
        """Return the bytes of a part. Where a segment is missing, the cut lines are separated, which makes a gap."""
        contents: dict[Segment, Content | None] = {}

        async def fetch(segment: Segment) -> None:
            contents[segment] = await self._tiers.cold.get(log, segment)

        for _ in range(READ_TRIES_COUNT):  # a segment can be replaced between the listing and the download
            segments = list({segment.start: segment for segment in await self._tiers.cold.segments(log)}.values())
            await for_each(fetch, [segment for segment in segments if not contents.get(segment)], READERS_COUNT)
            pieces, end = [], 0
            for segment in segments:
                if (content := contents[segment]) is None:
                    break
                pieces += [b"" if segment.start == end else b"\n", content.data]
                end = segment.end
            else:
                return b"".join(pieces)
        raise Unavailable("the metric series keeps changing in the cold store", hint="try again")

    def local_attempts(self, workflow: int) -> set[AttemptId]:
        """Return the attempts of a workflow that have a local file. This call blocks."""
        try:
            matches = map(FILE_NAME.fullmatch, os.listdir(f"{self._logs.root}/{workflow}"))
        except (FileNotFoundError, NotADirectoryError):
            return set()
        return {AttemptId(workflow, match[1], int(match[2]), int(match[3])) for match in matches if match}

    async def ship(self, attempt: AttemptId, *, delete: bool = False) -> bool:
        """Copy an attempt's new points to the cold store. With `delete`, then delete the local file.

        Return False if the file changed in the meantime and still has to be deleted.
        """
        version = await super().version(attempt)
        if version is None:
            self._shipped.pop(attempt, None)
            return True
        if version != self._shipped.get(attempt) and await self._upload(attempt):
            self._shipped[attempt] = version
        if not delete:
            return True
        async with self._lock(attempt):
            if await super().version(attempt) != self._shipped.get(attempt):
                return False
            with contextlib.suppress(FileNotFoundError):
                await self._logs.disk.run(os.unlink, self._path(attempt))
            self._shipped.pop(attempt, None)
        return True

    async def _upload(self, attempt: AttemptId) -> bool:
        """Store the segments that the cold store lacks. Return False if a compaction interrupted this."""
        path, cold = self._path(attempt), self._tiers.cold

        def read(start: int) -> tuple[bytes, bytes]:
            return read_file(path, start, SEGMENT_BYTES), read_file(path, 0, HEADER_BYTES)

        header = header_of(await self._logs.disk.run(read_file, path, 0, HEADER_BYTES))
        log = await self._key(attempt, header.part)
        if not log.database:
            raise Unavailable("the leader has not set up the cold log store yet")
        stored = {segment.start: segment for segment in await cold.segments(log)}
        start = max(stored, default=0)
        while True:
            data, first_bytes = await anyio.to_thread.run_sync(read, start, abandon_on_cancel=True)
            if header_of(first_bytes) != header:
                return False
            end, previous = start + len(data), stored.get(start)
            if end > (previous.end if previous else start):
                await cold.put(log, Segment(start, end, time.time_ns() // 1_000_000), Content(data), previous)
            if len(data) < SEGMENT_BYTES:
                break
            start = end
        for part in await self._cold_parts(attempt) if header.replaces else ():
            if part.rank in header.replaces:
                await cold.drop(part, 0, MAX_OFFSET)
        return True
