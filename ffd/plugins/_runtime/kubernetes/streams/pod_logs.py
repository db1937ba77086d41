"""Get each pod's log by the way that the pod offers: from its sidecar if it has one, and otherwise as a stream.

The end of a sidecar's log comes from the first of these that has it:

1. the sidecar's last batch;
2. the sidecar's own container log, if it could not reach a daemon before it had to exit
   (`ffd._runner.sidecar.remainder`);
3. the last lines of the task's container log, if the sidecar was down;
4. the last lines that Kubernetes keeps in the status of a failed container.

The last two have no offsets. A gap marker precedes them unless they overlap the stored log.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Awaitable, Callable, Collection
from typing import TypeVar

from ffd._runner.sidecar import remainder
from ffd.errors import FfdError, Refusal, Unavailable
from ffd.plugins._interfaces.log_batches import LogBatch, LogReceipt
from ffd.plugins._runtime.kubernetes.client.api import Api, Refused
from ffd.plugins._runtime.kubernetes.manifest.pod_spec import Key
from ffd.plugins._runtime.kubernetes.pod_client import path_of
from ffd.plugins._runtime.kubernetes.pod_status import CONTAINER, SIDECAR
from ffd.plugins._runtime.kubernetes.replica import Replica
from ffd.plugins._runtime.kubernetes.streams.log_resume import (
    GAP,
    MIN_OVERLAP_BYTES,
    LineReader,
    Position,
    missing_tail,
)
from ffd.plugins._runtime.kubernetes.streams.logs import (
    FINISH_TIMEOUT_S,
    LAST_BYTES,
    MAX_CONCURRENT_READS,
    RETRY_S,
    LogCollector,
    Logs,
)
from ffd.plugins._runtime.kubernetes.streams.silence_check import SilenceCheck
from ffd.plugins._runtime.log_receiver import LogReceiver, closed_error
from ffd.plugins._runtime.lost_output import mark_incomplete
from ffd.plugins._support.file_io import Disk

READS_COUNT = 5  # Tries to read a container's log.
STALL_S = 60.0  # A read that waits for its turn is given up once no read has succeeded for this long.
TAIL_LINES_COUNT, TAIL_BYTES = 10_000, 1 << 20  # The most that is taken from the task's container log.

T = TypeVar("T")

_log = logging.getLogger(__name__)


class PodLogs:
    """The logs of all running and recently exited pods. The arguments are those of `LogCollector`."""

    def __init__(self, api: Api, store: Logs, root: str, log_bytes: int, streams_count: int, is_shared: bool) -> None:
        self._api = api
        self._store = store
        self._root = os.path.abspath(root)
        self._disk = Disk(is_shared)
        self._streams = LogCollector(api, store, root, log_bytes, streams_count, is_shared)
        self._batches = LogReceiver(store, root, log_bytes, is_shared)
        self._silence = SilenceCheck(self._streams, self._batches)
        self._reads = asyncio.Semaphore(MAX_CONCURRENT_READS)
        self._read_at_s = 0.0  # The monotonic time of the latest successful read.

    def follow(self, replica: Replica) -> None:
        """Start collecting the log of a running or exited replica."""
        self._silence.add(replica)
        if _has_sidecar(replica):
            self._batches.expect(replica.key)
        else:
            self._streams.follow(replica.key, path_of(replica.pod), replica.outcome.started_at_ms)

    async def receive(self, replica: Replica | None, batch: LogBatch) -> LogReceipt:
        if replica is None:
            raise closed_error()
        if not _has_sidecar(replica):
            raise Refusal("the replica's pod has no sidecar, so the daemon collects its log", code="conflict")
        if not replica.is_over:  # The first batch may arrive before the pod's status.
            self._batches.expect(replica.key)
        try:
            return await self._batches.receive(replica.key, batch)
        except OSError as error:
            raise Unavailable(f"cannot write the replica's log: {error.strerror or error}") from None

    def add_note(self, key: Key, text: bytes) -> None:
        (self._batches if key in self._batches else self._streams).add_note(key, text)

    def is_unreadable(self, key: Key) -> bool:
        return self._silence.is_excused(key)

    def obstacle(self, key: Key) -> str:
        return self._streams.obstacle(key)

    async def unseen_activity_ms(self, gang: Collection[Replica]) -> int:
        """Return the latest time at which a replica counts as active, although its stored log may not show that."""
        return await self._silence.active_at_ms(gang)

    async def finish(self, replica: Replica, last: str = "", is_lost: bool = False) -> str:
        """Complete an exited replica's log. `last` is its end according to the pod's status, which may be empty.

        Return the log's path if output was lost because the log could not be written, and otherwise "".
        """
        key = replica.key
        self._silence.remove(key)
        path = f"{self._root}/{key[0].replica_path(key[1])}.log"
        if key not in self._batches:
            # A recovery or a stop must not wait for a log.
            is_urgent = is_lost or replica.outcome.exit_code != 0 or replica.pod.metadata.deletion_timestamp
            awaited_node = "" if is_urgent else replica.pod.spec.node_name
            is_written = await self._streams.finish(key, last, 0 if is_lost else FINISH_TIMEOUT_S, awaited_node)
            return "" if is_written else path
        ending = GAP + last.encode()
        with contextlib.suppress(OSError, FfdError):
            wait_s = FINISH_TIMEOUT_S if _is_sidecar_running(replica) and not is_lost else 0
            if await self._batches.wait_until_closed(key, wait_s):
                ending = b""
            elif not is_lost:
                ending = await self._recover_ending(replica, last.encode())
        try:
            await self._batches.finish(key, ending)
        except (OSError, FfdError) as error:
            _log.warning("cannot write the end of a replica's log: %s", error)
            if ending:
                await self._disk.run(mark_incomplete, path)
                return path
        return ""

    async def _recover_ending(self, replica: Replica, last: bytes) -> bytes:
        """Store the remainder that the sidecar printed. Return what the log must end with if that is not enough."""
        await self._fetch(self._read_remainder, replica)
        if await self._batches.wait_until_closed(replica.key, 0):
            return b""
        stored = (await self._store.read(*replica.key, -LAST_BYTES, LAST_BYTES)).data
        if tail := await self._fetch(self._read_task_tail, replica):
            return _continuation(stored, tail)
        return missing_tail(stored, last)

    async def _fetch(self, read: Callable[[Replica], Awaitable[T]], replica: Replica) -> T | None:
        """Read a container's log with retries. Return None if that is impossible."""
        began_at_s = time.monotonic()
        for _ in range(READS_COUNT):
            try:
                async with self._reads:
                    if time.monotonic() - max(began_at_s, self._read_at_s) > STALL_S:
                        return None
                    result = await read(replica)
                    self._read_at_s = time.monotonic()
                    return result
            except Refused:  # The pod is gone, or the container never ran.
                return None
            except Unavailable:
                await asyncio.sleep(RETRY_S)
        return None

    async def _read_task_tail(self, replica: Replica) -> bytes:
        query, tail = {"container": CONTAINER, "timestamps": "true", "tailLines": str(TAIL_LINES_COUNT)}, b""
        reader = LineReader(Position(), 0, opened_ns=time.time_ns())
        async with self._api.stream(f"{path_of(replica.pod)}/log", query, FINISH_TIMEOUT_S) as chunks:
            async for chunk in chunks:
                tail = (tail + reader.take(chunk))[-TAIL_BYTES:]
        tail += reader.take(b"", is_last=True)
        return b"" if reader.has_kubelet_error else tail

    async def _read_remainder(self, replica: Replica) -> None:
        query, rest = {"container": SIDECAR, "limitBytes": str(2 * remainder.MAX_BYTES)}, b""
        async with self._api.stream(f"{path_of(replica.pod)}/log", query, FINISH_TIMEOUT_S) as chunks:
            async for chunk in chunks:
                *lines, rest = (rest + chunk).split(b"\n")
                for offset, data in filter(None, map(remainder.parse_line, lines)):
                    batch = LogBatch(offset=offset, data=data, lost_bytes=offset, is_last=not data)
                    await self._batches.receive(replica.key, batch)

    async def close(self) -> None:
        await self._streams.close()


def _continuation(stored: bytes, tail: bytes) -> bytes:
    """Return what to append to a log that ends with `stored`, given the last lines of the container's log.

    stored   tail
    A B      A B C D      C D
    A B      B C D        C D
    A B      D            a gap marker, and D
    A A      A A A D      a gap marker, and D, because the place is ambiguous
    """
    start = tail.rfind(stored) if len(stored) >= MIN_OVERLAP_BYTES or tail.startswith(stored) else -1
    if not stored or start < 0:
        return missing_tail(stored, tail[:LAST_BYTES]) + tail[LAST_BYTES:]
    return (b"" if tail.find(stored) == start else GAP) + tail[start + len(stored) :]


def _has_sidecar(replica: Replica) -> bool:
    return any(container.name == SIDECAR for container in replica.pod.spec.init_containers)


def _is_sidecar_running(replica: Replica) -> bool:
    statuses = replica.pod.status.init_container_statuses
    return any(status.name == SIDECAR and status.state.running is not None for status in statuses)
