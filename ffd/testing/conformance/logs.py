"""The conformance suite for `ports.LogStore`.

Call each function in `CHECKS` with a `Writer` whose store is empty. The caller is responsible for closing the store.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, Protocol

from ffd.core.model import AttemptId
from ffd.plugins.ports import Chunk, LogStore

__all__ = ["CHECKS", "Check", "Writer"]

AT_MS = 1_700_000_000_000
PATIENCE_MS = 30_000  # a timeout that only a failing check reaches
ONE, OTHER = AttemptId(7, "a", 0, 1), AttemptId(8, "a", 0, 1)


class Writer(Protocol):
    """A test adapter that provides the log store under test and writes logs as a replica would.

    `write` appends data to a replica's log at the time `at_ms`. The timestamps within one log never decrease.
    """

    store: LogStore

    async def write(self, attempt: AttemptId, rank: int, data: bytes, at_ms: int) -> None: ...


Check = Callable[[Writer], Coroutine[Any, Any, None]]

# ----------------------------------------------------------------------------------------------------------- reading


async def reading_resumes_at_an_offset(writer: Writer) -> None:
    data = bytes(range(256)) * 3
    await writer.write(ONE, 0, data, AT_MS)
    received, chunk = b"", Chunk(0, b"", 0)
    while not chunk.eof:
        before = chunk
        chunk = await writer.store.read(ONE, 0, before.next_offset, 100)
        assert chunk.offset == before.next_offset
        assert chunk.next_offset == chunk.offset + len(chunk.data)
        assert chunk.dropped_bytes == 0
        received += chunk.data
    assert received == data
    end = len(data)
    assert await writer.store.read(ONE, 0, end, 100) == Chunk(end, b"", end, eof=True)
    await writer.write(ONE, 0, b"more", AT_MS)
    assert await writer.store.read(ONE, 0, end, 100) == Chunk(end, b"more", end + 4, eof=True)


async def a_negative_offset_counts_from_the_end(writer: Writer) -> None:
    await writer.write(ONE, 0, b"the tail", AT_MS)
    for offset, data in ((-4, b"tail"), (-1, b"l"), (-100, b"the tail"), (0, b"the tail")):
        assert await writer.store.read(ONE, 0, offset, 100) == Chunk(8 - len(data), data, 8, eof=True)


async def an_unknown_log_is_empty(writer: Writer) -> None:
    for offset in (0, -5, 7):
        start = max(0, offset)
        assert await writer.store.read(ONE, 0, offset, 100) == Chunk(start, b"", start, eof=True)
    assert await writer.store.ranks(ONE) == []
    assert await writer.store.touched_at_ms(ONE) == 0
    assert await writer.store.offset_at(ONE, 0, AT_MS) == 0


async def each_replica_has_its_own_log(writer: Writer) -> None:
    for rank in (10, 0, 2):
        await writer.write(ONE, rank, b"%d" % rank, AT_MS + 1000 * rank)
    assert await writer.store.ranks(ONE) == [0, 2, 10]
    assert [(await writer.store.read(ONE, rank, 0, 9)).data for rank in (0, 2, 10)] == [b"0", b"2", b"10"]
    assert await writer.store.touched_at_ms(ONE) == AT_MS + 10_000


async def removing_a_workflow_deletes_only_its_logs(writer: Writer) -> None:
    for attempt in (ONE, OTHER):
        for rank in (0, 1):
            await writer.write(attempt, rank, b"x", AT_MS)
    await writer.store.remove(ONE.workflow)
    await writer.store.remove(99)
    assert (await writer.store.ranks(ONE), await writer.store.ranks(OTHER)) == ([], [0, 1])


# -------------------------------------------------------------------------------------------------------------- time


async def offset_at_never_skips_newer_data(writer: Writer) -> None:
    """Check that `offset_at` never skips data written at or after the requested time.

    The offset may be earlier than necessary. For a time after the last write, it must be the end of the log.
    """
    starts = []
    for turn in range(5):
        starts.append(4 * turn)
        await writer.write(ONE, 0, b"%03d\n" % turn, AT_MS + 10_000 * turn)
    offsets = [await writer.store.offset_at(ONE, 0, AT_MS + 10_000 * turn) for turn in range(5)]
    assert all(offset <= start for offset, start in zip(offsets, starts, strict=True)), offsets
    assert offsets == sorted(offsets)
    assert await writer.store.offset_at(ONE, 0, AT_MS + 41_000) == 20


# ----------------------------------------------------------------------------------------------------------- waiting


@asynccontextmanager
async def waiting(store: LogStore, offset: int, attempt: AttemptId = ONE) -> AsyncIterator[asyncio.Task[bool]]:
    """Start an asyncio task that waits for log data after `offset`, and yield the task once it is blocked."""
    task = asyncio.ensure_future(store.wait(attempt, 0, offset, PATIENCE_MS))
    for _ in range(3):
        await asyncio.to_thread(int)  # lets a store that reads in a thread reach its wait
    assert not task.done()
    yield task


async def a_write_wakes_a_waiting_reader(writer: Writer) -> None:
    async with waiting(writer.store, 0) as first:
        await writer.write(ONE, 0, b"old", AT_MS)
        assert await first is True
    async with waiting(writer.store, 3) as one, waiting(writer.store, 3) as two, waiting(writer.store, 5) as far:
        await writer.write(ONE, 0, b"n", AT_MS)
        assert await one is True
        assert await two is True
        assert not far.done()
        await writer.write(ONE, 0, b"ew", AT_MS)
        assert await far is True


async def a_wait_returns_on_existing_data_or_timeout(writer: Writer) -> None:
    await writer.write(ONE, 0, b"abc", AT_MS)
    assert await writer.store.wait(ONE, 0, 2, 0) is True
    assert await writer.store.wait(ONE, 0, 3, 1) is False
    assert await writer.store.wait(OTHER, 0, 0, 1) is False


async def a_cancelled_waiter_does_not_affect_others(writer: Writer) -> None:
    await writer.write(ONE, 0, b"abc", AT_MS)
    async with waiting(writer.store, 3) as cancelled, waiting(writer.store, 3) as task:
        cancelled.cancel()
        await writer.write(ONE, 0, b"d", AT_MS)
        assert await task is True


CHECKS: tuple[Check, ...] = (
    reading_resumes_at_an_offset,
    a_negative_offset_counts_from_the_end,
    an_unknown_log_is_empty,
    each_replica_has_its_own_log,
    removing_a_workflow_deletes_only_its_logs,
    offset_at_never_skips_newer_data,
    a_write_wakes_a_waiting_reader,
    a_wait_returns_on_existing_data_or_timeout,
    a_cancelled_waiter_does_not_affect_others,
)
