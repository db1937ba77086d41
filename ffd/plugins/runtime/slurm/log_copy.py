"""Copy the replicas' logs from the shared file system into the daemon's log store.

The copy has the same offsets as the original, so its size says where to resume, even after a restart of the daemon. The
bytes come from the worker while it is connected, because other machines may see its writes only much later.
"""

import os
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from ffd.host.atomic_file import replace_file
from ffd.plugins.runtime.exit_report import now_ms
from ffd.plugins.runtime.log_truncation import Log, LogSpace, dropped_range
from ffd.plugins.runtime.slurm.protocol import Key
from ffd.plugins.runtime.sparse_files import punch_hole

if TYPE_CHECKING:
    from ffd.plugins.runtime.log_receiver import OffsetLogs

CHUNK_BYTES = 1 << 20

Source = Callable[[Key, int], Awaitable[tuple[int, bytes]]]


def read_log(prefix: str, offset: int) -> tuple[int, bytes]:
    """Return the next part of a log and its offset, which is beyond `offset` if truncation has dropped those bytes."""
    try:
        with open(f"{prefix}.log", "rb", buffering=0) as file:
            while True:
                start, end = dropped = dropped_range(prefix)
                begin = end if start <= offset < end else offset
                data = os.pread(file.fileno(), min(CHUNK_BYTES, start - begin) if begin < start else CHUNK_BYTES, begin)
                if dropped == dropped_range(prefix):
                    return begin, data
    except OSError:
        return offset, b""


class LogCopies:
    """The logs that are being copied. `root` is the directory of the log store's files."""

    def __init__(self, store: OffsetLogs, root: str, log_bytes: int) -> None:
        self._store, self._root = store, root
        self._space = LogSpace(root, log_bytes)
        self._logs: dict[Key, Log] = {}

    async def copy(self, key: Key, source: Source, size_bytes: int) -> None:
        """Copy a log up to `size_bytes`, or as far as `source` has it. Calls for one log must not overlap."""
        prefix = self.path(key).removesuffix(".log")
        if key not in self._logs:
            if not os.path.exists(f"{prefix}.log"):
                await self._store.write(*key, b"", now_ms(), 0)
            copied_bytes = os.path.getsize(f"{prefix}.log")
            self._logs[key] = Log(f"{prefix}.log", now_ms(), size_bytes=copied_bytes, is_resumed=copied_bytes > 0)
        log = self._logs[key]
        while (offset := log.size_bytes) < size_bytes:
            begin, data = await source(key, offset)
            if not data:
                return
            if begin > offset:  # a log has only one dropped range, so this one includes any earlier one
                start = min(dropped_range(prefix)[0] or offset, offset)
                replace_file(f"{prefix}.dropped", f"{start} {begin}".encode(), durable=False)
                punch_hole(log.path, start, begin)
            await self._store.write(*key, data, now_ms(), begin)
            self._space.check(log)
            log.size_bytes = begin + len(data)

    def path(self, key: Key) -> str:
        return f"{self._root}/{key[0].replica_path(key[1])}.log"

    def finish(self, key: Key) -> None:
        self._logs.pop(key, None)
