"""What replicas write, from the API server into the log store: followed from the first byte, and resumed exactly.

Each line comes with the time at which it was written. Beside a log stands how far we were (`<replica>.position`), noted
now and then, and at its end. Whoever goes on asks for what was written since that time, and skips the lines and bytes
that the log has already. Each piece is written where it belongs: while a head node that was frozen has not noticed that
another one leads, both write the same bytes to the same place.

One followed log is one connection. When there are too many, the others are read when their replica has ended. Of a log
that is read late, the kubelet gives the newest file only (10 MiB by default), and soon nothing when its pod was
deleted. Then the log says that lines are missing, and has the last ones, which Kubernetes keeps with the exit code of a
failure. What an answer says and where lines may be missing: `lines`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from typing import Literal

import msgspec

from ffd.core.model import AttemptId
from ffd.errors import Unavailable
from ffd.plugins.file_io import Disk
from ffd.plugins.ports import LogStore, LogWriter
from ffd.plugins.runtime.kubernetes.api import Api, Refused
from ffd.plugins.runtime.kubernetes.log_resume import ONE_FILE_BYTES, SECOND_NS, LineReader, Position, end_of
from ffd.plugins.runtime.kubernetes.pod_spec import Key
from ffd.plugins.runtime.kubernetes.pod_status import CONTAINER
from ffd.plugins.runtime.log_truncation import LogTruncator

RETRY_S = 1.0
NOTE_S = 1.0  # between two notes of a position
PAUSE_S = 1.0  # shorter than the time between two new files of a node
TAIL_COUNT = 1_000  # lines that a node reads in no time
LAST_S = 15.0  # when its replica has ended, a log that does not grow for so long has no end
LAST_BYTES = 4096  # Kubernetes keeps fewer
READS_COUNT = 16  # logs of ended replicas read at once
APART_S = 0.01  # between two that begin: after a restart hundreds at once would keep all other calls waiting for long

_log = logging.getLogger(__name__)


class Logs(LogStore, LogWriter):
    """What is needed of a log store."""

    async def write(self, attempt: AttemptId, rank: int, data: bytes, at_ms: int, offset: int = -1) -> None:
        """`offset`: where these bytes belong; -1 = at the end."""


ENDED = Position(is_end=1)
Outcome = Literal["over", "in a while", "at once"]  # when to ask again


class Collected(msgspec.Struct, eq=False):
    """A log on its way. `pod`: its path at the API server; `has_ended`: the replica has. `noted`: how far we know it to
    be, read from the disk at first; `size_bytes`: so long it is by now. `read_up_ns`: of the last line, when its file
    was read to the end; `is_whole`: that was the last one. `is_cut`: the last lines of its file do not follow on what
    we have."""

    key: Key
    pod: str
    has_ended: asyncio.Event
    noted: Position | None = None
    size_bytes: int = 0
    is_being_written: bool = False
    read_up_ns: int = 0
    is_whole: bool = False
    is_cut: bool = False


class LogCollector:
    """`root`: where positions are kept, beside the logs; `is_shared`: with other head nodes."""

    def __init__(
        self, api: Api, store: Logs, root: str, log_bytes: int, streams_count: int, is_shared: bool = False
    ) -> None:
        self._api = api
        self._store = store
        self._root = root
        self._keeper = LogTruncator(log_bytes)
        self._streams = asyncio.Semaphore(streams_count)
        self._reads = asyncio.Semaphore(READS_COUNT)
        self._disk = Disk(is_shared)
        self._under_way: dict[Key, tuple[Collected, asyncio.Task[Outcome]]] = {}
        self._begin_s = 0.0  # when the last of those that run begins

    def follow(self, key: Key, pod: str) -> None:
        """Its program runs, or ran. `pod`: its path at the API server."""
        if key not in self._under_way:
            log = Collected(key, pod, asyncio.Event())
            self._under_way[key] = log, asyncio.get_running_loop().create_task(self._collect(log))

    async def finish(self, key: Key, last: str = "", wait_s: float = LAST_S) -> None:
        """Its replica has ended: return when its log is whole, or cannot be had in time. `last`: its last lines, as
        Kubernetes keeps them, for a log that is gone."""
        if key not in self._under_way:
            return
        log, task = self._under_way.pop(key)
        log.has_ended.set()
        size = -1
        while not task.done() and (size < log.size_bytes or log.is_being_written):
            size = log.size_bytes  # a long one may take longer, as long as it grows; so may a disk that stands still
            await asyncio.wait([task], timeout=LAST_S if log.is_being_written else wait_s)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        try:
            if not (await self._noted(log)).is_end:
                if not log.is_whole:
                    known = (await self._store.read(*key, -LAST_BYTES, LAST_BYTES)).data
                    await self._store.write(*key, end_of(known, last.encode()), time.time_ns() // 1_000_000)
                log.noted = ENDED
                await self._note(log)
        except OSError as error:
            _log.warning("the log of a replica has no end: %s", error)
        await self._disk.run(self._keeper.unwatch, self._path(key, "log"))

    async def close(self) -> None:
        tasks = [task for _, task in self._under_way.values()]
        self._under_way.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._keeper.close()

    def _path(self, key: Key, kind: str) -> str:
        return f"{self._root}/{key[0].replica_path(key[1])}.{kind}"

    # ---------------------------------------------------------------------------------------------------- one log

    async def _collect(self, log: Collected) -> Outcome:
        turn = await self._turn(log.has_ended)
        try:
            await self._wait_in_line(log.has_ended)
            self._keeper.watch(self._path(log.key, "log"))
            while (outcome := await self._try(log)) != "over":
                await self._note(log)
                if outcome == "in a while":
                    await asyncio.sleep(RETRY_S)
            return outcome
        finally:
            turn.release()

    async def _try(self, log: Collected) -> Outcome:
        """A disk that is full, or away, is tried again."""
        try:
            return await self._read(log)
        except OSError as error:
            _log.warning("a log cannot be written, trying again: %s", error)
            return "in a while"

    async def _turn(self, has_ended: asyncio.Event) -> asyncio.Semaphore:
        """A connection to follow it with; or, when it has ended before one was free, one to read it with."""
        if not self._streams.locked():
            await self._streams.acquire()
            return self._streams
        await has_ended.wait()
        await self._reads.acquire()
        return self._reads

    async def _wait_in_line(self, has_ended: asyncio.Event) -> None:
        """Whose replica has ended waits no longer: its end is told after its log."""
        now_s = time.monotonic()
        self._begin_s = max(now_s, self._begin_s + APART_S)
        if self._begin_s > now_s:
            await _wait(has_ended, self._begin_s - now_s)

    async def _read(self, log: Collected) -> Outcome:
        """As far as one answer goes."""
        log.size_bytes = (await self._store.read(*log.key, -1, 1)).next_offset
        noted = await self._noted(log)
        if noted.is_end:
            return "over"
        if log.size_bytes == 0:
            await self._store.write(*log.key, b"", time.time_ns() // 1_000_000)  # who writes nothing has a log, too
        is_tail = noted.count > 0 and not log.is_cut
        reader = LineReader(noted, log.size_bytes, log.read_up_ns, time.time_ns(), is_tail)
        read_up_ns, log.read_up_ns, log.is_cut = log.read_up_ns, 0, False
        was_over = log.has_ended.is_set()
        try:
            async with self._api.stream(f"{log.pod}/log", _query(noted, is_tail), 0) as pieces:
                await self._take(log, reader, pieces)
        except Unavailable:
            _know(log, reader)
            return "in a while"
        except Refused as error:  # 400: its container is only just being made; 404: the pod is gone
            return "over" if error.status != 400 or was_over else "in a while"
        _know(log, reader)
        await self._write(log, reader, reader.take(b"", is_last=True))
        if reader.is_cut:
            log.read_up_ns, log.is_cut, log.is_whole = read_up_ns, True, False
            return "at once"
        if not reader.is_refused:  # else what is known of the answer before holds: the log may be gone by now
            log.read_up_ns = reader.position.at_ns
            log.is_whole = not reader.is_lost and not (reader.has_new and reader.is_unsure)
        if reader.has_new and (reader.is_unsure or reader.is_refused or noted.count):
            return "at once"  # to see that there is no more
        await _wait(log.has_ended, RETRY_S)  # it ends with its container: we hear of that at about the same time
        if not log.has_ended.is_set():
            return "in a while"
        is_sure = was_over or reader.is_refused or log.size_bytes < ONE_FILE_BYTES
        return "over" if is_sure else "at once"  # its last lines may be in a file that was begun just before its end

    async def _take(self, log: Collected, reader: LineReader, pieces: AsyncIterator[bytes]) -> None:
        """To its end; or to a pause, where that may mean that the node has begun a new file."""
        noted_s = 0.0
        while True:
            try:
                async with asyncio.timeout(PAUSE_S if reader.is_unsure else None):
                    piece = await anext(pieces, b"")
            except TimeoutError:
                return
            if not piece:
                return
            await self._write(log, reader, reader.take(piece))
            if reader.is_cut:
                return
            if time.monotonic() - noted_s > NOTE_S:
                if noted_s:
                    reader.tick()
                _know(log, reader)
                await self._note(log)  # what came before may soon be in a file that the node no longer gives
                noted_s = time.monotonic()

    async def _write(self, log: Collected, reader: LineReader, data: bytes) -> None:
        if data:
            log.is_being_written = True
            try:
                await self._store.write(*log.key, data, reader.position.at_ns // 1_000_000, log.size_bytes)
            finally:
                log.is_being_written = False
            log.size_bytes += len(data)
            log.is_whole = False

    async def _noted(self, log: Collected) -> Position:
        """One that is shorter than it was has lost its end in a crash."""
        if log.noted is None:
            log.noted = await self._disk.run(_read_position, self._path(log.key, "position"))
        return log.noted if log.noted.size_bytes <= log.size_bytes else Position()

    async def _note(self, log: Collected) -> None:
        if log.noted is not None:
            await self._disk.run(_write_position, self._path(log.key, "position"), log.noted)


async def _wait(event: asyncio.Event, most_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(most_s):
            await event.wait()


def _know(log: Collected, reader: LineReader) -> None:
    if reader.is_level:
        log.noted = msgspec.structs.replace(reader.position)


def _query(noted: Position, is_tail: bool) -> dict[str, str]:
    """A second more than needed: lines are not always stored in the order of their times. `is_tail`: the node begins
    near the end of the file, and so is there before it begins the next one."""
    query = {"container": CONTAINER, "follow": "true", "timestamps": "true"}
    if noted.at_ns:
        since = datetime.fromtimestamp(noted.at_ns // SECOND_NS - 1, UTC)
        query["sinceTime"] = since.strftime("%Y-%m-%dT%H:%M:%SZ")
    if is_tail:
        query["tailLines"] = str(TAIL_COUNT)
    return query


def _read_position(path: str) -> Position:
    try:
        with open(path, encoding="ascii") as file:
            return Position(*map(int, file.read().split()))
    except (FileNotFoundError, ValueError, TypeError):
        return Position()


def _write_position(path: str, position: Position) -> None:
    """In place, as one piece of always the same length. On a full disk the older position will do."""
    text = b"%020d %010d %020d %d\n" % msgspec.structs.astuple(position)
    with contextlib.suppress(OSError):
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o666)
        try:
            os.pwrite(fd, text, 0)
        finally:
            os.close(fd)
