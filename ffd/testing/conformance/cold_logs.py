"""The conformance suite for `cold_logs.ColdLogStore`.

Call each function in `CHECKS` with a store and a database ID under which the store holds nothing yet.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from ffd.core.model import AttemptId
from ffd.plugins.interfaces.cold_logs import ColdLogStore, Content, LogKey, Segment

__all__ = ["CHECKS", "Check"]

AT_MS = 1_700_000_000_000
ONE = AttemptId(7, "a", 0, 1)

Check = Callable[[ColdLogStore, str], Coroutine[Any, Any, None]]


async def _put(store: ColdLogStore, log: LogKey, start: int, end: int) -> Segment:
    segment = Segment(start, end, AT_MS)
    await store.put(log, segment, Content(b"x" * (end - start)))
    return segment


async def an_unknown_log_is_empty(store: ColdLogStore, database: str) -> None:
    log = LogKey(database, ONE, 0)
    assert await store.segments(log) == []
    assert await store.get(log, Segment(0, 1, AT_MS)) is None
    assert await store.ranks(database, ONE) == []
    await store.drop(log, 0, 10)
    await store.remove(database, [ONE.workflow])


async def a_segment_keeps_every_byte_and_field(store: ColdLogStore, database: str) -> None:
    log, start = LogKey(database, ONE, 3), 1 << 40
    for data in (bytes(range(256)) * 2_048, b"valid text\n", b"\n\xff"):
        segment = Segment(start, start + len(data), AT_MS, 1 << 33, 1 << 34)
        content = Content(data, ((AT_MS - 5, start + 1), (AT_MS, start + 2)), "12 '3' 4\n")
        await store.put(log, segment, content)
        assert (await store.segments(log))[-1] == segment
        assert await store.get(log, segment) == content
        start = segment.end


async def segments_are_listed_once_and_in_order(store: ColdLogStore, database: str) -> None:
    log = LogKey(database, ONE, 0)
    ranges = [(100, 101), (9, 100), (0, 9), (9, 100), (5, 12)]
    segments = await asyncio.gather(*(_put(store, log, *each) for each in ranges))
    assert await store.segments(log) == sorted(set(segments))


async def a_late_write_does_not_shorten_a_log(store: ColdLogStore, database: str) -> None:
    log, longer = LogKey(database, ONE, 0), Segment(0, 5, AT_MS + 1)
    await store.put(log, longer, Content(b"xxxyz"), await _put(store, log, 0, 3))
    await store.put(log, longer, Content(b"xxxyz"), longer)
    await _put(store, log, 0, 4)
    assert (await store.segments(log))[-1] == longer
    assert await store.get(log, longer) == Content(b"xxxyz")


async def logs_with_similar_names_are_separate(store: ColdLogStore, database: str) -> None:
    attempts = (
        ONE,
        AttemptId(70, "a", 0, 1),
        AttemptId(7, "a_", 0, 1),
        AttemptId(7, "a", 1, 1),
        AttemptId(7, "a", 0, 10),
    )
    logs = [LogKey(database, attempt, rank) for attempt in attempts for rank in (10, 1)]
    logs.append(LogKey(f"{database}0", ONE, 2))
    segments = await asyncio.gather(*(_put(store, log, 0, size) for size, log in enumerate(logs, 1)))
    assert [await store.segments(log) for log in logs] == [[segment] for segment in segments]
    assert await store.ranks(database, ONE) == [1, 10]
    await store.remove(database, [7, 8])
    assert [log for log in logs if await store.segments(log)] == [*logs[2:4], logs[-1]]


async def dropping_a_range_keeps_the_segments_at_its_edges(store: ColdLogStore, database: str) -> None:
    log, other = LogKey(database, ONE, 0), LogKey(database, ONE, 1)
    segments = [await _put(store, log, start, start + 10) for start in range(0, 40, 10)]
    kept = await _put(store, other, 10, 20)
    await store.drop(log, 9, 30)
    assert await store.segments(log) == [segments[0], segments[3]]
    assert await store.get(log, segments[1]) is None
    assert await store.segments(other) == [kept]


CHECKS: tuple[Check, ...] = (
    an_unknown_log_is_empty,
    a_segment_keeps_every_byte_and_field,
    segments_are_listed_once_and_in_order,
    a_late_write_does_not_shorten_a_log,
    logs_with_similar_names_are_separate,
    dropping_a_range_keeps_the_segments_at_its_edges,
)
