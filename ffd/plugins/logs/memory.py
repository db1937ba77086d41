"""An in-memory log store for tests and simulations."""

import asyncio
from collections.abc import Collection
from typing import TYPE_CHECKING

from ffd.core.model import AttemptId
from ffd.plugins.ports import Chunk


class MemoryLogs:
    """A log store that keeps logs in memory. Call `write` to simulate a replica's output."""

    def __init__(self) -> None:
        self._logs: dict[tuple[AttemptId, int], bytearray] = {}
        self._times: dict[tuple[AttemptId, int], list[tuple[int, int]]] = {}  # (Unix ms, offset) of each write.
        self._grown = asyncio.Condition()

    async def write(self, attempt: AttemptId, rank: int, data: bytes, at_ms: int) -> None:
        log = self._logs.setdefault((attempt, rank), bytearray())
        self._times.setdefault((attempt, rank), []).append((at_ms, len(log)))
        log.extend(data)
        async with self._grown:
            self._grown.notify_all()

    async def read(self, attempt: AttemptId, rank: int, offset: int, limit_bytes: int) -> Chunk:
        log = self._logs.get((attempt, rank), bytearray())
        start = max(0, len(log) + offset) if offset < 0 else offset
        data = bytes(log[start : start + limit_bytes])
        return Chunk(start, data, start + len(data), eof=start + len(data) >= len(log))

    async def wait(self, attempt: AttemptId, rank: int, offset: int, timeout_ms: int) -> bool:
        def has_grown() -> bool:
            return len(self._logs.get((attempt, rank), b"")) > offset

        try:
            async with asyncio.timeout(timeout_ms / 1000), self._grown:
                await self._grown.wait_for(has_grown)
        except TimeoutError:
            return False
        return True

    async def ranks(self, attempt: AttemptId) -> list[int]:
        return sorted(rank for owner, rank in self._logs if owner == attempt)

    async def offset_at(self, attempt: AttemptId, rank: int, at_ms: int) -> int:
        times = self._times.get((attempt, rank), ())
        end = len(self._logs.get((attempt, rank), b""))
        return next((size for written_at_ms, size in times if written_at_ms >= at_ms), end)

    async def touched_at_ms(self, attempt: AttemptId) -> int:
        return max((times[-1][0] for (owner, _), times in self._times.items() if owner == attempt), default=0)

    async def ranks_touched_at_ms(self, attempt: AttemptId, ranks: Collection[int]) -> int:
        return max((times[-1][0] for rank in ranks if (times := self._times.get((attempt, rank)))), default=0)

    async def remove(self, workflow: int) -> None:
        for key in [key for key in self._logs if key[0].workflow == workflow]:
            del self._logs[key], self._times[key]


if TYPE_CHECKING:  # mypy checks the plugin against each of these interfaces
    from ffd.plugins import ports

    _log_store: type[ports.LogStore] = MemoryLogs
    _log_writer: type[ports.LogWriter] = MemoryLogs
