"""Tests that log streams deliver each byte exactly once and in order, across replicas, attempts and items."""

import random
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from pathlib import Path

import anyio
import anyio.lowlevel
import msgspec
import pytest
from support.api.scripted import ScriptedEngine, served

from ffd.api import logs
from ffd.api.limits import ApiLimits
from ffd.api.logs import LogQuery
from ffd.client.client import Client
from ffd.core.model import AttemptId
from ffd.errors import Refusal
from ffd.protocol.shapes import LogBatch

pytestmark = [pytest.mark.anyio, pytest.mark.process]
LIMITS = ApiLimits()
Key = tuple[str, int, int, int]


def run(engine: ScriptedEngine, attempt: AttemptId, data: bytes = b"", *, ranks: int = 1, ended: bool = True) -> None:
    """Add an attempt to the event log, write `data` to each rank's log, and optionally end the attempt."""
    engine.attempt_event("ItemAdmitted", attempt)
    for rank in range(ranks):
        engine.logs.append(attempt, rank, data)
    if ended:
        engine.attempt_event("AttemptEnded", attempt)


class Reader:
    """A log collector that fails on gaps, duplicates and reordering."""

    def __init__(self) -> None:
        self.data: dict[Key, bytes] = defaultdict(bytes)
        self.order: list[Key] = []
        self.cursor = ""
        self.sizes: list[int] = []

    def take(self, batch: LogBatch) -> None:
        self.cursor = batch.cursor
        for lines in batch.lines:
            key = (lines.task, lines.item, lines.attempt, lines.rank)
            assert lines.offset == len(self.data[key]), f"gap or duplicate in {key}"
            assert lines.next_offset == lines.offset + len(lines.data)
            self.data[key] += lines.data
            self.order.append(key)
            self.sizes.append(len(lines.data))

    async def read(self, engine: ScriptedEngine, query: LogQuery, limits: ApiLimits = LIMITS) -> Reader:
        async with logs.follow(engine, query, limits) as batches:
            async for batch in batches:
                self.take(batch)
        return self

    async def until(self, batches: AsyncIterator[LogBatch], enough: Callable[[], bool]) -> None:
        while not enough():
            self.take(await anext(batches))


@pytest.fixture
async def engine(tmp_path: Path) -> AsyncIterator[ScriptedEngine]:
    engine = ScriptedEngine(tmp_path)
    engine.add()
    yield engine
    await engine.logs.close()


# -------------------------------------------------------------------------------------------------------- existing logs


async def test_reads_all_replicas_attempts_and_items(engine: ScriptedEngine) -> None:
    engine.add_task(1, "prep")
    engine.add_task(1, "train", items=2, replicas=3)
    run(engine, AttemptId(1, "prep", 0, 1), b"one\n")
    run(engine, AttemptId(1, "train", 0, 1), b"first\ntry\n", ranks=3)
    run(engine, AttemptId(1, "train", 1, 1), b"other\n", ranks=3)
    run(engine, AttemptId(1, "train", 0, 2), b"second\n", ranks=3)
    reader = await Reader().read(engine, LogQuery(workflow=1, follow=False))
    assert reader.data[("prep", 0, 1, 0)] == b"one\n"
    assert {key[2:]: data for key, data in reader.data.items() if key[:2] == ("train", 0)} == {
        **{(1, rank): b"first\ntry\n" for rank in range(3)},
        **{(2, rank): b"second\n" for rank in range(3)},
    }
    assert reader.data[("train", 1, 1, 2)] == b"other\n"
    item_0 = [key[2] for key in reader.order if key[:2] == ("train", 0)]
    assert item_0 == sorted(item_0)  # attempts are not interleaved


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (
            {"task": "b"},
            {("b", 0, 1, 0), ("b", 0, 1, 1), ("b", 0, 2, 0), ("b", 0, 2, 1), ("b", 1, 1, 0), ("b", 1, 1, 1)},
        ),
        ({"task": "b", "item": 1}, {("b", 1, 1, 0), ("b", 1, 1, 1)}),
        ({"task": "b", "item": 0, "attempt": 2}, {("b", 0, 2, 0), ("b", 0, 2, 1)}),
        ({"task": "b", "ranks": (1, 9)}, {("b", 0, 1, 1), ("b", 0, 2, 1), ("b", 1, 1, 1)}),
        ({"task": "a", "ranks": (1,)}, set()),
    ],
)
async def test_query_filters_by_task_item_attempt_and_rank(
    engine: ScriptedEngine, query: dict[str, object], expected: set[Key]
) -> None:
    engine.add_task(1, "a")
    engine.add_task(1, "b", items=2, replicas=2)
    run(engine, AttemptId(1, "a", 0, 1), b"a\n")
    for item, attempt in ((0, 1), (1, 1), (0, 2)):
        run(engine, AttemptId(1, "b", item, attempt), b"b\n", ranks=2)
    reader = await Reader().read(engine, LogQuery(workflow=1, follow=False, **query))  # type: ignore[arg-type]
    assert set(reader.data) == expected


@pytest.mark.parametrize("follow", [False, True])
async def test_finished_logs_arrive_in_order(engine: ScriptedEngine, follow: bool, monkeypatch) -> None:
    engine.add_task(1, "sweep", items=6, replicas=2)
    for item in range(6):
        run(engine, AttemptId(1, "sweep", item, 1), b"line\n" * 4, ranks=2)
    read, rng = engine.logs.read, random.Random(1)

    async def slow_read(*arguments):
        for _ in range(rng.randrange(20)):
            await anyio.lowlevel.checkpoint()
        return await read(*arguments)

    monkeypatch.setattr(engine.logs, "read", slow_read)
    reader, limits = Reader(), msgspec.structs.replace(LIMITS, log_chunk_bytes=10)
    async with logs.follow(engine, LogQuery(workflow=1, follow=follow), limits) as batches:
        await reader.until(batches, lambda: len(reader.order) == 24)
    assert reader.order == sorted(reader.order)


async def test_invalid_query_is_rejected(engine: ScriptedEngine) -> None:
    engine.add_task(1, "a")
    for query, field in ((LogQuery(workflow=1, task="z"), "task"), (LogQuery(workflow=1, item=0), "item")):
        with pytest.raises(Refusal) as raised:
            await Reader().read(engine, query)
        assert raised.value.field == field
    with pytest.raises(Refusal):
        await Reader().read(engine, LogQuery(workflow=1, cursor="nonsense"))


async def test_negative_offset_reads_the_tail_of_each_log(engine: ScriptedEngine) -> None:
    engine.add_task(1, "a", replicas=2)
    run(engine, AttemptId(1, "a", 0, 1), b"0123456789\n", ranks=2)
    async with logs.follow(engine, LogQuery(workflow=1, offset=-4, follow=False), LIMITS) as batches:
        lines = [line for batch in [batch async for batch in batches] for line in batch.lines]
    assert [(line.offset, line.data) for line in lines] == [(7, b"789\n")] * 2


async def test_since_skips_older_lines(engine: ScriptedEngine) -> None:
    """Output starts with the whole line that was in progress at the timestamp. Resuming does not repeat that line."""
    engine.add_task(1, "a", replicas=4)
    old, gang = AttemptId(1, "a", 0, 1), AttemptId(1, "a", 0, 2)
    run(engine, old, b"old\n", ranks=4)
    run(engine, gang, b"old\nhalf ", ranks=4)
    for attempt, ranks in ((old, range(4)), (gang, (3,))):
        for rank in ranks:
            engine.logs.set_mtime(attempt, rank, 1_000_000)
    for rank in range(3):
        engine.logs.add_timestamp(gang, rank, 2_000_000)
    engine.logs.append(gang, 0, b"a line\nnew\n")
    engine.logs.append(gang, 1, b"\n")
    engine.logs.drop(gang, 2, 2, 9)
    engine.logs.append(gang, 2, b"behind a gap\n")
    query = LogQuery(workflow=1, since_at_ms=2_000_000, follow=False)
    async with logs.follow(engine, query, LIMITS) as batches:
        received = [batch async for batch in batches]
    assert sorted((line.attempt, line.rank, line.offset, line.data) for batch in received for line in batch.lines) == [
        (2, 0, 4, b"half a line\nnew\n"),
        (2, 1, 4, b"half \n"),
        (2, 2, 9, b"behind a gap\n"),
    ]
    resumed = msgspec.structs.replace(query, cursor=received[-1].cursor)
    async with logs.follow(engine, resumed, LIMITS) as batches:
        assert [batch async for batch in batches] == []
    with pytest.raises(Refusal, match="cannot be combined with offset"):
        await Reader().read(engine, msgspec.structs.replace(query, offset=3))


async def test_long_and_unterminated_lines_are_split_into_chunks(engine: ScriptedEngine) -> None:
    limits = ApiLimits(log_chunk_bytes=10, log_buffer_count=1)
    engine.add_task(1, "a")
    data = b"short\n" + b"x" * 35 + b"\n\n\xff\xfe\x00 no newline"
    run(engine, AttemptId(1, "a", 0, 1), data)
    reader = await Reader().read(engine, LogQuery(workflow=1, follow=False), limits)
    assert reader.data[("a", 0, 1, 0)] == data
    assert reader.sizes[0] == len(b"short\n")  # chunks end at a line break where possible
    assert max(reader.sizes) <= 10


async def test_truncated_bytes_are_reported(engine: ScriptedEngine) -> None:
    engine.add_task(1, "a")
    attempt = AttemptId(1, "a", 0, 1)
    run(engine, attempt, b"first\nhalf a lost\nrow\nlast\n")
    engine.logs.drop(attempt, 0, 12, 18)
    async with logs.follow(engine, LogQuery(workflow=1, follow=False), ApiLimits(log_chunk_bytes=100)) as batches:
        lines = [line for batch in [batch async for batch in batches] for line in batch.lines]
    assert [(line.offset, line.data, line.dropped_bytes) for line in lines] == [
        (0, b"first\n", 0),
        (6, b"half a", 0),
        (18, b"row\nlast\n", 6),
    ]


async def test_a_task_that_never_started_has_no_lines(engine: ScriptedEngine) -> None:
    engine.add_task(1, "a")
    assert not (await Reader().read(engine, LogQuery(workflow=1, follow=False))).data
    chunk = await logs.read(engine, LogQuery(workflow=1, task="a", item=0), 0, 100, LIMITS)
    assert (chunk.attempt, chunk.data, chunk.eof) == (0, b"", True)


# ----------------------------------------------------------------------------------------------------------- following


async def test_follows_until_the_workflow_has_ended(engine: ScriptedEngine) -> None:
    engine.add_task(1, "a", replicas=2)
    attempt, reader = AttemptId(1, "a", 0, 1), Reader()
    run(engine, attempt, b"1\n", ranks=2, ended=False)
    async with logs.follow(engine, LogQuery(workflow=1), LIMITS) as batches:
        await reader.until(batches, lambda: len(reader.data) == 2)
        engine.logs.append(attempt, 1, b"2\n3")
        await reader.until(batches, lambda: reader.data[("a", 0, 1, 1)].startswith(b"1\n2\n"))
        engine.logs.append(attempt, 1, b"3\nlast")
        engine.attempt_event("AttemptEnded", attempt)
        engine.commit({"kind": "WorkflowEnded", "workflow": 1})
        async for batch in batches:
            reader.take(batch)
    assert reader.data == {("a", 0, 1, 0): b"1\n", ("a", 0, 1, 1): b"1\n2\n33\nlast"}
    assert engine.watchers_count == 0


async def test_partial_line_is_sent_after_a_delay(engine: ScriptedEngine) -> None:
    engine.add_task(1, "a")
    attempt, reader = AttemptId(1, "a", 0, 1), Reader()
    run(engine, attempt, b"50 %", ended=False)
    async with logs.follow(engine, LogQuery(workflow=1), ApiLimits(log_partial_ms=1)) as batches:
        await reader.until(batches, lambda: bool(reader.data))
    assert reader.data[("a", 0, 1, 0)] == b"50 %"


@pytest.mark.parametrize(
    ("query", "last"),
    [
        (LogQuery(workflow=1, task="a"), {"kind": "TaskEnded", "workflow": 1, "task": "a"}),
        (
            LogQuery(workflow=1, task="a", item=0),
            {"kind": "ItemEnded", "workflow": 1, "task": "a", "item": 0, "attempt": 1},
        ),
        (LogQuery(workflow=1, task="a", item=0, attempt=1), None),
    ],
)
async def test_stream_ends_when_the_selected_task_item_or_attempt_ends(
    engine: ScriptedEngine, query: LogQuery, last: dict[str, object] | None
) -> None:
    engine.add_task(1, "a")
    attempt, reader = AttemptId(1, "a", 0, 1), Reader()
    run(engine, attempt, b"1\n", ended=False)
    async with logs.follow(engine, query, LIMITS) as batches:
        await reader.until(batches, lambda: bool(reader.data))
        await engine.watching.wait()
        engine.attempt_event("AttemptEnded", attempt)
        if last is not None:
            engine.commit(last)
        async for batch in batches:
            reader.take(batch)
    assert reader.data == {("a", 0, 1, 0): b"1\n"}


async def test_stream_of_finished_work_ends_without_a_new_event(engine: ScriptedEngine) -> None:
    """The workflow keeps running but emits no events, so a reader that waited for an event would hang."""
    engine.add_task(1, "done", ended_at_ms=5)
    engine.add_task(1, "items", items=2)
    engine.item_pages[(1, "items")][1] = msgspec.structs.replace(engine.item_pages[(1, "items")][1], state="failed")
    for attempt in (AttemptId(1, "done", 0, 1), AttemptId(1, "items", 1, 1), AttemptId(1, "items", 0, 1)):
        run(engine, attempt, b"x\n")
    for query in (
        LogQuery(workflow=1, task="done"),
        LogQuery(workflow=1, task="items", item=1),
        LogQuery(workflow=1, task="items", item=0, attempt=1),
    ):
        assert len((await Reader().read(engine, query)).data) == 1


async def test_progress_bar_updates_are_sent_immediately(engine: ScriptedEngine) -> None:
    """A carriage return flushes the output without waiting for a newline or a pause."""
    engine.add_task(1, "a")
    reader = Reader()
    run(engine, AttemptId(1, "a", 0, 1), b"\r10%\r20%\r30", ended=False)
    async with logs.follow(engine, LogQuery(workflow=1), ApiLimits(log_partial_ms=3_600_000)) as batches:
        await reader.until(batches, lambda: bool(reader.data))
    assert reader.data["a", 0, 1, 0] == b"\r10%\r20%\r"


async def test_a_retry_is_followed_into_the_next_attempt(engine: ScriptedEngine) -> None:
    engine.add_task(1, "a")
    reader = Reader()
    run(engine, AttemptId(1, "a", 0, 1), b"bad\n", ended=False)
    async with logs.follow(engine, LogQuery(workflow=1, task="a"), LIMITS) as batches:
        await reader.until(batches, lambda: bool(reader.data))
        engine.logs.append(AttemptId(1, "a", 0, 1), 0, b"its last words")  # must precede the next attempt's output
        engine.attempt_event("AttemptEnded", AttemptId(1, "a", 0, 1))
        run(engine, AttemptId(1, "a", 0, 2), b"good\n", ended=False)
        await reader.until(batches, lambda: ("a", 0, 2, 0) in reader.data)
    assert reader.order == [("a", 0, 1, 0), ("a", 0, 1, 0), ("a", 0, 2, 0)]


@pytest.mark.safety
async def test_a_gap_in_the_events_loses_no_line(engine: ScriptedEngine) -> None:
    engine.add_task(1, "a", items=2)
    reader = Reader()
    run(engine, AttemptId(1, "a", 0, 1), b"0\n", ended=False)
    async with logs.follow(engine, LogQuery(workflow=1), LIMITS) as batches:
        await engine.watching.wait()
        engine.gap_before = len(engine.commits) + 2
        run(engine, AttemptId(1, "a", 1, 1), b"1\n")
        await reader.until(batches, lambda: len(reader.data) == 2)
    assert reader.data[("a", 1, 1, 0)] == b"1\n"


async def test_low_concurrency_limit_still_reads_all_logs(engine: ScriptedEngine) -> None:
    limits = ApiLimits(log_streams_count=2, log_buffer_count=1, log_chunk_bytes=64)
    engine.add_task(1, "a", items=50, replicas=2)
    for item in range(50):
        for attempt in (1, 2):
            run(engine, AttemptId(1, "a", item, attempt), b"line\n" * 20, ranks=2)
    reader = await Reader().read(engine, LogQuery(workflow=1, follow=False), limits)
    assert len(reader.data) == 200
    assert set(reader.data.values()) == {b"line\n" * 20}
    with pytest.raises(Refusal) as raised:
        await Reader().read(engine, LogQuery(workflow=1, follow=False), ApiLimits(log_backlog_count=10))
    assert raised.value.field == "limits.log_backlog_count"


async def test_a_follower_says_that_it_cannot_follow_all_ranks(engine: ScriptedEngine) -> None:
    engine.add_task(1, "a", replicas=5)
    run(engine, AttemptId(1, "a", 0, 1), b"line\n", ranks=5, ended=False)
    notices = []
    async with logs.follow(engine, LogQuery(workflow=1), ApiLimits(log_streams_count=2)) as batches:
        while not notices:
            notices = [lines for lines in (await anext(batches)).lines if lines.dropped_reason]
    assert [(each.rank, each.dropped_reason, each.dropped_bytes) for each in notices] == [(2, "waiting", 0)]
    assert "only 2 of 5 logs" in notices[0].dropped_detail


async def test_stalled_reader_applies_backpressure(engine: ScriptedEngine) -> None:
    """The server buffers no more than its limit, regardless of the log's size."""
    limits = ApiLimits(log_buffer_count=2, log_chunk_bytes=10)
    engine.add_task(1, "a")
    run(engine, AttemptId(1, "a", 0, 1), b"123456789\n" * 1_000, ended=False)
    async with logs.follow(engine, LogQuery(workflow=1), limits) as batches:
        await anext(batches)
        reads_count = engine.logs.reads_count
        for _ in range(100):
            await anyio.lowlevel.checkpoint()
        assert engine.logs.reads_count <= reads_count + 4


# ------------------------------------------------------------------------------------------------------------ resuming


@pytest.mark.safety
@pytest.mark.parametrize("seed", range(20))
async def test_resuming_neither_loses_nor_repeats_output(engine: ScriptedEngine, seed: int) -> None:
    """The reader disconnects at random points while logs grow and attempts start and end."""
    rng = random.Random(seed)
    limits = ApiLimits(
        log_chunk_bytes=16, log_buffer_count=rng.choice([1, 4]), log_streams_count=rng.choice([1, 3, 99])
    )
    engine.add_task(1, "a", items=3, replicas=2)
    written: dict[Key, bytes] = {}
    live: dict[int, int] = {}
    reader = Reader()

    def act() -> None:
        item = rng.randrange(3)
        if item not in live:
            live[item] = max((key[2] for key in written if key[1] == item), default=0) + 1
            engine.attempt_event("ItemAdmitted", AttemptId(1, "a", item, live[item]))
        attempt, rank = AttemptId(1, "a", item, live[item]), rng.randrange(2)
        for replica in range(2):
            written.setdefault(("a", item, live[item], replica), b"")
        data = rng.choice([b"x\n", b"long line\n" * 4, b"half a line", b"y" * 40])
        engine.logs.append(attempt, rank, data)
        written[("a", item, live[item], rank)] += data
        if rng.random() < 0.3:
            engine.attempt_event("AttemptEnded", attempt)
            del live[item]

    for _ in range(12):
        for _ in range(rng.randrange(6)):
            act()
        query = LogQuery(workflow=1, follow=False, cursor=reader.cursor)
        async with logs.follow(engine, query, limits) as batches:
            for _ in range(rng.randrange(8)):
                async for batch in batches:
                    reader.take(batch)
                    break
    await reader.read(engine, LogQuery(workflow=1, follow=False, cursor=reader.cursor), limits)
    assert dict(reader.data) == {key: data for key, data in written.items() if data}


async def test_client_follows_logs_across_a_restart(tmp_path: Path) -> None:
    engine, reader = ScriptedEngine(tmp_path), Reader()
    engine.add()
    engine.add_task(1, "a")
    attempt = AttemptId(1, "a", 0, 1)
    run(engine, attempt, b"1\n", ended=False)
    async with served(tmp_path, engine=engine) as server:
        client = await Client.connect(server.unix)
        batches = client.follow_log("hello", "a")
        await reader.until(batches, lambda: bool(reader.data))
    engine.logs.append(attempt, 0, b"while away\n")
    async with served(tmp_path, engine=engine), client, aclosing(batches):
        await reader.until(batches, lambda: len(reader.data[("a", 0, 1, 0)]) > 3)
        assert (await client.read_log("hello", "a", offset=2, limit_bytes=5)).data == b"while"
        assert (await client.read_log("hello", "a", offset=-5)).data == b"away\n"
        with pytest.raises(Refusal) as raised:
            await client.read_log("hello", "a", attempt=7)
        assert raised.value.code == "not_found"
        with pytest.raises(Refusal) as raised:
            await client.read_log("hello", "a", limit_bytes=1 << 30)
        assert raised.value.field == "limits.log_read_bytes"
    assert reader.data == {("a", 0, 1, 0): b"1\nwhile away\n"}


@pytest.mark.parametrize("ranks", [(), (1,), (2, 3)])
@pytest.mark.parametrize("seed", range(5))
async def test_each_attempt_has_its_own_ranks(engine: ScriptedEngine, seed: int, ranks: tuple[int, ...]) -> None:
    engine.add_task(1, "a")
    sizes = random.Random(seed).choices(range(1, 5), k=5)
    expected = []
    for task in ("a", "removed"):
        for number, size in enumerate(sizes, 1):
            subject = {"workflow": 1, "task": task, "item": 0, "attempt": number}
            engine.commit({"kind": "ItemAdmitted", "data": {"places": [["node"]] * size}, **subject})
            for rank in range(size):
                engine.logs.append(AttemptId(1, task, 0, number), rank, b"line\n")
            engine.commit({"kind": "AttemptEnded", **subject})
            expected += [(task, 0, number, rank) for rank in ranks or range(size) if rank < size]
    reader = await Reader().read(engine, LogQuery(workflow=1, ranks=ranks, follow=False))
    assert reader.order == expected


@pytest.mark.parametrize("seed", range(5))
async def test_a_search_loses_no_line_that_has_its_text(engine: ScriptedEngine, seed: int) -> None:
    rng = random.Random(seed)
    data = b"".join(rng.choices([b"NaN", b"N\x1b[0maN", b"x" * 7, b"\n", b"\r"], [1, 1, 20, 30, 2], k=600)) + b"\n"
    engine.add_task(1, "a")
    run(engine, AttemptId(1, "a", 0, 1), data)
    query, sent = LogQuery(workflow=1, follow=False, search_texts=(b"OOM", b"NaN")), b""
    for batches_count in (3, 1, 7, len(data)):  # The stream is resumed three times.
        async with logs.follow(engine, query, ApiLimits(log_chunk_bytes=rng.choice([4, 8]))) as batches:
            while batches_count and (batch := await anext(batches, None)):
                batches_count -= 1
                sent += b"".join(lines.data for lines in batch.lines)
                query = msgspec.structs.replace(query, cursor=batch.cursor)
    assert len(sent) < len(data)
    assert re.findall(b".*N.*", sent) == re.findall(b".*N.*", data)


@pytest.mark.parametrize("shift", range(4))
async def test_pieces_of_a_line_end_between_characters(engine: ScriptedEngine, shift: int) -> None:
    attempt, line = AttemptId(1, "a", 0, 1), b"x" * shift + "█😀é".encode() * 30
    run(engine, attempt, line + b"\xe2\x96", ended=False)
    received = b""
    async with logs.follow(engine, LogQuery(workflow=1), ApiLimits(log_chunk_bytes=16, log_partial_ms=1)) as batches:
        while len(received) < len(line):
            received += b"".join(lines.data.decode().encode() for lines in (await anext(batches)).lines)
        assert received == line
        engine.attempt_event("AttemptEnded", attempt)
        assert [lines.data for lines in (await anext(batches)).lines] == [b"\xe2\x96"]


async def test_a_slow_client_of_a_long_log_holds_few_bytes(engine: ScriptedEngine, monkeypatch) -> None:
    limits = ApiLimits(log_chunk_bytes=100)
    run(engine, AttemptId(1, "a", 0, 1), b"123456789\n" * 5_000)
    offsets = []
    read = engine.logs.read

    async def counted(attempt: AttemptId, rank: int, offset: int, limit_bytes: int):
        offsets.append(offset)
        return await read(attempt, rank, offset, limit_bytes)

    monkeypatch.setattr(engine.logs, "read", counted)
    async with logs.follow(engine, LogQuery(workflow=1, follow=False), limits) as batches:
        sent = (await anext(batches)).lines[-1].next_offset
        await anyio.wait_all_tasks_blocked()
        assert max(offsets) - sent <= limits.log_buffer_count * limits.log_chunk_bytes
