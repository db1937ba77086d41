"""Test that slow logs and series share requests, and lose no more than one round when their leader is lost."""

import asyncio
import gzip
import random
from collections import Counter
from collections.abc import MutableMapping, MutableSequence, MutableSet
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import msgspec
import pytest
from support import effort
from support.daemon.archive_site import Site, without_threads  # noqa: F401 (a fixture)
from support.daemon.world import ended, lasting, run, submit

from ffd.api import logs as api_logs
from ffd.api.limits import ApiLimits
from ffd.core.commands import Cancel
from ffd.core.model import AttemptId
from ffd.daemon.jobs import log_shipper
from ffd.daemon.series import cold
from ffd.daemon.series import files as series_files
from ffd.daemon.series.curves import StoredBatch
from ffd.daemon.series.reader import SeriesReader
from ffd.daemon.series.use import use_series_of
from ffd.errors import PluginError, Unavailable
from ffd.host.config.limits import Limits
from ffd.plugins.blobs.memory import MemoryBlobStore
from ffd.plugins.logs import cold_reader, journal, tiered
from ffd.protocol.series_shapes import SeriesQuery

COLD = {"cold_logs": {"store": "blobs"}, "retention": {"success_ms": "30d", "failure_ms": "90d"}}
ROUND_S = 10.5


class CountedBlobs(MemoryBlobStore):
    """A blob store that counts requests. At `failure_rate`, a change fails before or after it takes effect."""

    def __init__(self, rng):
        super().__init__()
        self.rng, self.failure_rate, self.requests, self.journal_keys = rng, 0.0, Counter(), []

    async def _change(self, kind, change):
        self.requests[kind] += 1
        draw = self.rng.random()
        if draw >= self.failure_rate / 2:
            await change()
        if draw < self.failure_rate:
            raise Unavailable("the blob store is down")

    async def put(self, key, data):
        self.journal_keys += [key] * ("/journal/" in key)
        await self._change("put", lambda: MemoryBlobStore.put(self, key, data))

    async def delete(self, key):
        await self._change("delete", lambda: MemoryBlobStore.delete(self, key))

    async def get(self, key):
        self.requests["get"] += 1
        return await super().get(key)

    def list(self, prefix):
        self.requests["list"] += prefix.startswith("logs/")
        return super().list(prefix)

    def keys(self, part=""):
        return sorted(key for key in self._objects if part in key and not key.startswith("marks/"))


class Heads(Site):
    """A site whose leader can be replaced by a daemon on any disk."""

    def __init__(self, directory, tables=COLD, seed=0, series_bytes=1 << 20):
        super().__init__(tables, directory)
        self.blobs, self._series_bytes = CountedBlobs(random.Random(seed)), series_bytes

    def deps(self, owner="one"):
        deps = super().deps(owner)
        series = cold.ShippedSeries(deps.logs, Limits(series_bytes=self._series_bytes), self.log)
        self.last = msgspec.structs.replace(deps, series=series)
        return self.last

    @asynccontextmanager
    async def crashing(self, owner="one"):
        """Run a daemon that ships nothing when it ends."""
        async with self.daemon(owner=owner) as daemon:
            yield daemon
            daemon.shipper.stop = lambda: asyncio.sleep(0)

    async def write(self, attempt, rank, data):
        await self.last.logs.start_collecting(attempt, rank)
        await self.last.logs.write(attempt, rank, data, self.clock.wall_ms())

    async def report(self, attempt, step):
        batch = StoredBatch(at_ms=step, writer="w", number=step, steps=[step], offsets_ms=[0], values={"loss": [step]})
        await self.last.series.append(attempt, batch)

    async def read(self, attempt, rank=0):
        """Return a log, with a question mark for each byte that is reported as lost."""
        data = b""
        while True:
            chunk = await self.last.logs.read(attempt, rank, len(data), 1 << 20)
            data += b"?" * chunk.dropped_bytes + chunk.data
            if chunk.eof:
                return data

    async def curve(self, attempt):
        return (await self.last.series.read(attempt)).by_name.get("loss")


async def start(daemon, **options):
    attempt = AttemptId((await submit(daemon, lasting("a", "100d"), **options)).workflow, "a", 0, 1)
    await anyio.sleep(1)
    return attempt


async def finish(site, daemon, attempt, ranks=(0,)):
    for rank in ranks:
        await site.last.logs.finish_collecting(attempt, rank)
    await daemon.engine.ask(Cancel(workflow=attempt.workflow))
    await ended(daemon, attempt.workflow)


async def random_history(directory: Path, seed: int) -> None:
    """Write logs and series through outages, checkpoints, stops and crashes. The tasks cannot repeat their output."""
    rng, site = random.Random(seed), Heads(directory, seed=seed, series_bytes=3_000 if seed % 3 == 0 else 1 << 20)
    logs: dict[tuple[AttemptId, int], bytes] = {}  # what readers must see
    safe: dict[tuple[AttemptId, int], int] = {}  # how much of it a healthy round has shipped
    steps: Counter[AttemptId] = Counter()
    running: list[AttemptId] = []
    disk = 0

    async def healthy_round():
        site.blobs.failure_rate = 0
        await anyio.sleep(ROUND_S)
        safe.update({log: len(data) for log, data in logs.items()})

    async def check():
        site.blobs.failure_rate = 0
        for log, data in logs.items():
            logs[log] = await site.read(*log)
            assert data.startswith(logs[log]) and len(logs[log]) >= safe.get(log, 0), log
            if log[0] in running:
                await site.last.logs.start_collecting(*log)
        for attempt, count in steps.items():
            curve = await site.curve(attempt)
            assert (len(curve) + curve.skipped_count, curve.steps[-1]) == (count, count - 1)
            assert not curve.gaps

    for _ in range(4):
        crashes = rng.random() < 0.6
        async with (site.crashing if crashes else site.daemon)(owner=f"disk{disk}") as daemon:
            await check()
            for _ in range(rng.randint(3, 25)):
                action = rng.choice(["write"] * 6 + ["round"] * 4 + ["outage", "start", "finish"])
                if action == "start" or not running:
                    running.append(await start(daemon, project=rng.choice(["one", "two"])))
                elif action == "write":
                    log, data = (rng.choice(running), rng.randrange(2)), rng.randbytes(rng.choice([1, 20, 90, 400]))
                    site.blobs.failure_rate = 0
                    await site.write(*log, data)
                    logs[log] = logs.get(log, b"") + data
                    for _ in range(rng.choice([0, 1, 12])):
                        await site.report(log[0], steps[log[0]])
                        steps[log[0]] += 1
                elif action == "round":
                    await healthy_round()
                elif action == "outage":
                    site.blobs.failure_rate = 0.4
                    await anyio.sleep(ROUND_S * rng.randint(1, 3))
                else:
                    site.blobs.failure_rate = 0
                    await finish(site, daemon, running.pop(rng.randrange(len(running))), (0, 1))
            if crashes:
                await healthy_round()
                for log in [log for log in logs if log[0] in running]:  # output that the crash may lose
                    await site.write(*log, b"late")
                    logs[log] += b"late"
                site.blobs.failure_rate = 0.5
                await anyio.sleep(rng.choice([0, ROUND_S]))
            else:
                site.blobs.failure_rate = 0
                safe.update({log: len(data) for log, data in logs.items()})
        disk += rng.random() < 0.7
    async with site.daemon(owner=f"disk{disk}") as daemon:
        await check()
        for attempt in running:
            await finish(site, daemon, attempt, (0, 1))
        running.clear()
        await healthy_round()
        await check()
        assert site.blobs.keys("/journal/") == []
        await site.sweep(daemon, hours=24 * 400)
        await healthy_round()
        assert site.blobs.keys() == []
    assert len(set(site.blobs.journal_keys)) == len(site.blobs.journal_keys), "no name is used twice"
    assert not list(directory.rglob("*.diverged"))


@pytest.mark.scaled
@pytest.mark.parametrize("seeds", [effort.seeds(range(12), fresh=100)], ids=["seeds"])
def test_a_new_leader_has_everything_up_to_the_last_round(seeds, tmp_path, monkeypatch):
    for module, sizes in (
        (tiered, {"SEGMENT_BYTES": 256, "MIN_SEGMENT_BYTES": 64}),
        (cold, {"SEGMENT_BYTES": 700, "MIN_SEGMENT_BYTES": 200}),
        (journal, {"ENTRY_BYTES": 300, "JOURNAL_BYTES": 3_000, "REPLAYED_BYTES": 150}),
        (log_shipper, {"CHECKPOINT_INTERVAL_MS": 60_000}),
    ):
        for name, size in sizes.items():
            monkeypatch.setattr(module, name, size)
    for seed in seeds:
        print("seed", seed)
        run(lambda seed=seed: random_history(tmp_path / str(seed), seed))()


@pytest.mark.full
def test_requests_of_a_round_do_not_grow_with_the_number_of_logs(tmp_path):
    @run
    async def scenario():
        site = Heads(tmp_path)
        async with site.daemon() as daemon:
            attempts = [await start(daemon) for _ in range(8)]
            await anyio.sleep(5)
            for step in range(6):
                for attempt in attempts:
                    await site.write(attempt, 0, b"a line\n")
                    await site.report(attempt, step)
                site.blobs.requests.clear()
                await anyio.sleep(10)
                assert site.blobs.requests == Counter(put=1, list=0 if step else 8)
            site.blobs.requests.clear()
            await anyio.sleep(1_800)
            assert site.blobs.requests == Counter(put=16, list=1, delete=6)
            await site.write(attempts[0], 0, bytes(journal.ENTRY_BYTES))
            await anyio.sleep(10)
            assert site.blobs.keys("/journal/") == [], "a fast log gets its own segments"
        async with site.daemon(owner="two"):
            assert await site.read(attempts[0]) == b"a line\n" * 6 + bytes(journal.ENTRY_BYTES)

    scenario()


def test_measured_use_is_shipped_rarely_but_at_a_stop_and_at_the_end(tmp_path, monkeypatch):
    monkeypatch.setattr(log_shipper, "USE_INTERVAL_MS", 300_000)

    @run
    async def scenario():
        site = Heads(tmp_path)
        async with site.daemon() as daemon:
            attempt = await start(daemon)
            use = use_series_of(attempt)
            await site.report(use, 0)
            await anyio.sleep(200)
            assert site.blobs.keys() == [] and list((await site.curve(use)).steps) == [0]
            await anyio.sleep(120)
            assert len(site.blobs.keys("a-use-metrics")) == 1
            await site.report(use, 1)
        async with site.daemon(owner="two") as daemon:
            assert list((await site.curve(use)).steps) == [0, 1]
            await site.report(use, 2)
            await finish(site, daemon, attempt)
            await anyio.sleep(ROUND_S)
            assert list((await site.curve(use)).steps) == [0, 1, 2] and await site.curve(attempt) is None
            assert not list(tmp_path.glob("two/**/*.metrics"))
            await site.sweep(daemon, hours=24 * 400)
            await anyio.sleep(ROUND_S)
            assert site.blobs.keys() == []

    scenario()


@pytest.mark.parametrize("has_new_bytes", [False, True])
def test_the_next_leader_gets_the_newest_resume_position(has_new_bytes, tmp_path):
    @run
    async def scenario():
        site = Heads(tmp_path)
        async with site.crashing() as daemon:
            attempt = await start(daemon)
            for position, data in (("first", b"one\n"), ("second", b"two\n" * has_new_bytes)):
                await site.write(attempt, 0, data)
                Path(f"{site.last.logs.hot.path(attempt, 0)}.position").write_text(position)
                await anyio.sleep(ROUND_S)
        async with site.crashing("two"):
            await site.last.logs.start_collecting(attempt, 0)
            assert Path(f"{site.last.logs.hot.path(attempt, 0)}.position").read_text() == "second"
        async with site.daemon(owner="two"):  # a quiet log costs nothing, even before its collection resumes
            await anyio.sleep(ROUND_S)
            site.blobs.requests.clear()
            await anyio.sleep(5 * ROUND_S)
            assert site.blobs.requests.total() == 0

    scenario()


@pytest.mark.parametrize("tables", [COLD, {"cold_logs": {"store": "blobs", "ttl_ms": "1m"}}], ids=["deleted", "ttl"])
def test_a_replay_does_not_bring_back_a_deleted_log(tables, tmp_path):
    @run
    async def scenario():
        site = Heads(tmp_path, tables)
        async with site.crashing() as daemon:
            gone, kept = await start(daemon, project="one"), await start(daemon, project="two")
            for attempt in (gone, kept):
                await site.write(attempt, 0, b"of %d\n" % attempt.workflow)
                await site.report(attempt, 0)
            await anyio.sleep(ROUND_S)
            await finish(site, daemon, gone)
            await site.sweep(daemon, hours=24 * 400 if tables is COLD else 1)
            await anyio.sleep(3 * ROUND_S)
            assert site.blobs.keys() == site.blobs.keys("/journal/") != []
        async with site.daemon(owner="two"):
            await anyio.sleep(ROUND_S)
            assert site.blobs.keys() == site.blobs.keys(f"/{kept.workflow}/a") != []
            assert (await site.read(kept), await site.curve(gone)) == (b"of 2\n", None)
            assert await site.read(gone) == (b"" if tables is COLD else b"?????")

    scenario()


@pytest.mark.parametrize("is_deleted", [False, True])
def test_the_bytes_of_a_lost_journal_object_are_marked(is_deleted, tmp_path):
    @run
    async def scenario():
        site = Heads(tmp_path)
        async with site.crashing() as daemon:
            attempt = await start(daemon)
            for step, line in enumerate((b"one\n", b"two\n", b"three\n")):
                await site.write(attempt, 0, line)
                await site.report(attempt, step)
                await anyio.sleep(ROUND_S)
        key = site.blobs.keys("/journal/")[1]
        await (site.blobs.delete(key) if is_deleted else site.blobs.put(key, b"damaged"))
        async with site.daemon(owner="two"):
            assert await site.read(attempt) == b"one\n????three\n"
            assert (await site.last.logs.read(attempt, 0, 4, 9)).dropped_reason == "missing"
            curve = await site.curve(attempt)
            assert (list(curve.steps), curve.gaps) == ([0, 2], [1])

    scenario()


@pytest.mark.parametrize("lost", [0, 1])
@pytest.mark.parametrize("is_collected_again", [False, True])
def test_the_local_files_replace_a_lost_journal_object(lost, is_collected_again, tmp_path):
    @run
    async def scenario():
        site = Heads(tmp_path)
        async with site.crashing() as daemon:
            attempt = await start(daemon)
            for step, line in enumerate((b"one\n", b"two\n", b"three\n")):
                await site.write(attempt, 0, line)
                await site.report(attempt, step)
                await anyio.sleep(ROUND_S)
        await site.blobs.put(site.blobs.keys("/journal/")[lost], b"damaged")
        async with site.daemon() as daemon:
            if is_collected_again:
                await site.last.logs.start_collecting(attempt, 0)
            await finish(site, daemon, attempt)
            await anyio.sleep(ROUND_S)
        async with site.daemon(owner="two"):
            assert await site.read(attempt) == b"one\ntwo\nthree\n"
            curve = await site.curve(attempt)
            assert (list(curve.steps), curve.gaps) == ([0, 1, 2], [])

    scenario()


@pytest.mark.parametrize("loss", ["", "are missing from the cold store", "have expired"])
def test_a_series_that_is_gone_is_reported(loss, tmp_path):
    @run
    async def scenario():
        site = Heads(tmp_path, {"cold_logs": {"store": "blobs", "ttl_ms": "30s" if "expired" in loss else "1d"}})
        async with site.daemon() as daemon:
            attempt = await start(daemon)
            await site.report(attempt, 0)
            await finish(site, daemon, attempt)
            await anyio.sleep(6 * ROUND_S)
            for key in site.blobs.keys("-metrics") if "missing" in loss else ():
                await site.blobs.delete(key)
            reader, reads = SeriesReader(site.last.series, Limits()), daemon.engine.term.reads
            page = await reader.page(reads, attempt.workflow, SeriesQuery(), lambda project: True)
            reported = [text.partition("/a ")[2] for text in page.warnings if text.startswith("points")]
            assert reported == ([loss] if loss else [])
            assert bool(page.series) != bool(loss)

    scenario()


@pytest.mark.parametrize("failure_rate", [0, 0.3, 1])
def test_only_bounded_caches_remember_finished_logs(failure_rate, tmp_path, monkeypatch):
    monkeypatch.setattr(cold_reader, "CACHED_LAYOUTS_COUNT", 2)
    monkeypatch.setattr(cold_reader, "CACHED_WORKFLOWS_COUNT", 2)
    monkeypatch.setattr(cold_reader, "CACHED_BYTES", 1_500)
    monkeypatch.setattr(series_files, "MAX_SOURCES_COUNT", 2)

    @run
    async def scenario():
        site = Heads(tmp_path)
        async with site.daemon() as daemon:
            site.blobs.failure_rate, attempts = failure_rate, []
            for _ in range(10):
                attempts.append(await start(daemon))
                await site.write(attempts[-1], 0, b"line\n")
                await site.report(attempts[-1], 0)
                await anyio.sleep(ROUND_S)
                await finish(site, daemon, attempts[-1])
            site.blobs.failure_rate = 0
            await anyio.sleep(2 * ROUND_S)
            assert [await site.read(attempt) for attempt in attempts] == [b"line\n"] * 10
            logs = site.last.logs
            sizes = {
                f"{type(owner).__name__}.{name}": len(value)
                for owner in (daemon.shipper, logs, logs.hot, logs.journal, logs._reader, site.last.series)
                for name, value in vars(owner).items()
                if isinstance(value, MutableMapping | MutableSet | MutableSequence)
            }
            assert "TieredLogs._shipped" in sizes and max(sizes.values()) <= 2, sizes

    scenario()


def test_stored_journal_objects_open():
    """Never change this example. Add one for each new version of the format."""
    entries = [[7, "a", 0, 1, 2, 5, 8, 1_700_000_000_000, 0, 0, b"hi\n", [[1_700_000_000_000, 8]], "note"]]
    (entry,) = journal._decode("key", gzip.compress(msgspec.msgpack.encode({"format": 1, "entries": entries})))
    assert (entry.workflow, entry.rank, entry.start, entry.data, entry.position) == (7, 2, 5, b"hi\n", "note")
    with pytest.raises(PluginError, match="newer ffd"):
        journal._decode("key", gzip.compress(msgspec.msgpack.encode({"format": 2, "entries": "other"})))


def test_a_search_lists_a_finished_workflow_once(tmp_path):
    @run
    async def scenario():
        site, names = Heads(tmp_path), "abc"
        async with site.daemon() as daemon:
            workflow = (await submit(daemon, *(lasting(name, "5s") for name in names))).workflow
            for name in names:
                await site.last.logs.write(AttemptId(workflow, name, 0, 1), 0, b"x\n", site.clock.wall_ms())
            await anyio.sleep(30)
            site.blobs.requests.clear()
            query = api_logs.LogQuery(workflow=workflow, since_at_ms=1, until_at_ms=1 << 50, follow=False)
            async with api_logs.follow(daemon.engine, query, ApiLimits()) as batches:
                assert [lines.data async for batch in batches for lines in batch.lines] == [b"x\n"] * 3
            assert site.blobs.requests == Counter(list=1, get=3)

    scenario()
