"""Test the archive and the log shipper in a daemon on virtual time."""

import gzip
import random
from contextlib import AsyncExitStack
from pathlib import Path

import anyio
import anyio.lowlevel
import anyio.to_thread
import msgspec
import pytest
from support.daemon.archive_site import ARCHIVE, HOUR_MS, Blobs, Site, answers, finished, without_threads
from support.daemon.world import World, ended, failing, lasting, leader_term, run, submit, task

from ffd.api import logs as api_logs
from ffd.api.limits import ApiLimits
from ffd.api.logs import LogQuery
from ffd.compiler.source import compile_source
from ffd.core.commands import Approve, Cancel, Retry, SetPriority, Suspend
from ffd.core.model import AttemptId
from ffd.daemon.jobs import archiver
from ffd.daemon.jobs.long_term import open_logs
from ffd.daemon.offline.fsck import check
from ffd.daemon.queries import archive_format
from ffd.daemon.queries.archive import Indexed
from ffd.errors import PluginError, Refusal, Unavailable, WrongSettings
from ffd.host.config import settings
from ffd.plugins.logs import tiered
from ffd.plugins.logs.files import FileLogs
from ffd.plugins.ports import ListQuery
from ffd.plugins.store.memory import MemoryStore
from ffd.testing import builders

__all__ = ["without_threads"]  # fixtures

EXAMPLES = Path(__file__).with_name("archived")


async def refusal(call):
    with pytest.raises(Refusal) as caught:
        await call
    return caught.value


@run
async def test_an_archived_workflow_answers_as_before_and_refuses_changes():
    site = Site(ARCHIVE)
    async with site.daemon() as daemon:
        workflows = [await finished(daemon), await finished(daemon, task("a"), failing("b", "a"), project="lab/x")]
        before = [await answers(daemon.engine, workflow) for workflow in workflows]
        assert await site.sweep(daemon) == 2
        assert site.database.listings == {}
    async with site.daemon() as daemon:
        engine, failed = daemon.engine, workflows[1]
        assert [await answers(engine, workflow) for workflow in workflows] == before
        assert (await engine.workflow(failed)).archived
        assert await engine.workflows(ListQuery()) == []
        assert await engine.resolve("wf") == failed
        assert (await refusal(engine.resolve(str(failed), "other/"))).code == "not_found"
        commands = [kind(workflow=failed) for kind in (Retry, Cancel, Suspend)]
        commands += [SetPriority(workflow=failed, priority=1), Approve(workflow=failed, task="b")]
        for call in (*map(engine.ask, commands), engine.preview_retry(failed, None, {})):
            assert (await refusal(call)).message == "wf.1 is archived and cannot be changed or retried"
    assert await check(MemoryStore(site.database)) == []


def test_a_backlog_is_packed_and_packs_expire(monkeypatch):
    monkeypatch.setattr(archiver, "BACKLOG_COUNT", 2)
    monkeypatch.setattr(archiver, "SMALL_COUNT", 12)
    pack_and_expire()


@run
async def pack_and_expire():
    site = Site({**ARCHIVE, "archive": {"enabled": True, "ttl_ms": "10h"}})

    async def interrupt():
        site.last.failpoints.disarm("archive.uploaded")
        raise Unavailable("interrupted")

    async with site.daemon() as daemon:
        early = [await finished(daemon, failing("a")), await finished(daemon, task("b"), task("c"))]
        early.append(await finished(daemon, *(task(f"large{n}") for n in range(13))))
        site.clock.wall_shift_ms += 4 * HOUR_MS
        late = [await finished(daemon), await finished(daemon, failing("d"))]
        before = [await answers(daemon.engine, workflow) for workflow in early + late]
        site.last.failpoints.arm("archive.uploaded", interrupt)
        with pytest.raises(Unavailable):
            await site.sweep(daemon)
        assert await site.sweep(daemon, hours=0) == 5
        assert sorted("pack" in key for key in await site.blobs.keys("archive/")) == [False, True, True]
    async with site.daemon() as daemon:
        assert [await answers(daemon.engine, workflow) for workflow in early + late] == before
        await site.sweep(daemon, hours=5)
    async with site.daemon() as daemon:
        assert [await answers(daemon.engine, workflow) for workflow in late] == before[3:]
        assert len(await site.blobs.keys("archive/")) == 1
        await site.sweep(daemon, hours=4)
        assert await site.blobs.keys("archive/") == []
        assert [name for name in site.database.meta if name.startswith("~archive")] == ["~archive/enabled"]


@run
async def test_the_archive_lists_what_the_store_listed():
    site, rng = Site(ARCHIVE), random.Random(1)
    projects, names = ["a", "a/b", "ab", "c"], ["x", "x.1", "y"]
    queries = [
        ListQuery(
            project=rng.choice(["", "a/", *projects]),
            name=rng.choice(["", *names]),
            number=rng.choice([0, 0, 1, 2]),
            states=rng.choice([(), ("failed",)]),
            by=rng.choice(["", "ann"]),
            before=rng.choice([0, 5, 20]),
            limit=rng.choice([1, 3, 100]),
        )
        for _ in range(150)
    ]
    async with site.daemon() as daemon:
        for _ in range(30):
            options = {"name": rng.choice(names), "project": rng.choice(projects), "by": rng.choice(["ann", "bob"])}
            await finished(daemon, rng.choice([task, failing])("a"), **options)
        expected = [await site.last.store.list_workflows(query) for query in queries]
        await site.sweep(daemon)
        assert [await leader_term(daemon).archive.list_archived(query) for query in queries] == expected
        now_ms = site.clock.wall_ms()
        for period, count in (({"since_at_ms": now_ms}, 0), ({"until_at_ms": 1}, 0), ({"since_at_ms": 1}, 30)):
            assert len(await daemon.engine.workflows(ListQuery(archived=True, **period))) == count


@pytest.mark.parametrize("waits", [False, True], ids=["still running", "ended again"])
def test_a_retry_during_the_upload_keeps_the_workflow(waits):
    @run
    async def scenario():
        site = Site(ARCHIVE)
        async with site.daemon() as daemon:
            workflow = await finished(daemon, lasting("a", "1s"), failing("b"))

            async def retry():
                site.last.failpoints.disarm("archive.uploaded")
                await daemon.engine.ask(Retry(workflow=workflow))
                if waits:
                    await ended(daemon, workflow)

            site.last.failpoints.arm("archive.uploaded", retry)
            assert await site.sweep(daemon) == 0
            await ended(daemon, workflow)
            before = await answers(daemon.engine, workflow)
            assert await site.sweep(daemon) == 1
            assert before["page"].round == 2 and await answers(daemon.engine, workflow) == before
            assert len(await site.blobs.keys("archive/")) == 1

    scenario()


@pytest.mark.parametrize("fault", ["outage", "archive.uploaded", "archive.indexed"])
def test_an_interrupted_sweep_loses_nothing(fault):
    async def interrupt():
        raise Unavailable("interrupted")

    @run
    async def scenario():
        site = Site(ARCHIVE)
        async with site.daemon() as daemon:
            workflow = await finished(daemon, failing("a"))
            site.blobs.is_down = fault == "outage"
            if fault != "outage":
                site.last.failpoints.arm(fault, interrupt)
            with pytest.raises(Unavailable):
                await site.sweep(daemon)
        site.blobs.is_down = False
        async with site.daemon() as daemon:
            assert not (await daemon.engine.workflow(workflow)).archived
            assert await daemon.engine.workflows(ListQuery(archived=True)) == []
            await daemon.engine.ask(Retry(workflow=workflow))
            await ended(daemon, workflow)
            before = await answers(daemon.engine, workflow)
            assert await site.sweep(daemon) == 1
        async with site.daemon() as daemon:
            assert await answers(daemon.engine, workflow) == before
            assert len(await site.blobs.keys("archive/")) == 1

    scenario()


@run
async def test_a_daemon_without_the_archive_table_deletes_nothing():
    site = Site(ARCHIVE)
    async with site.daemon() as daemon:
        await finished(daemon)
    site.tables = {"retention": ARCHIVE["retention"]}
    async with site.daemon() as daemon:
        assert "nothing is deleted" in (await refusal(site.sweep(daemon))).message
    site.tables = {**ARCHIVE, "archive": {"enabled": False}}
    async with site.daemon() as daemon:
        assert await site.sweep(daemon) == 1
        assert await site.blobs.keys("archive/") == []


def test_logs_follow_a_workflow_into_the_archive_and_out_of_it(tmp_path):
    @run
    async def scenario():
        site = Site({**ARCHIVE, "archive": {"enabled": True, "ttl_ms": "10h"}}, tmp_path)
        async with site.daemon() as daemon:
            attempt = AttemptId((await submit(daemon, lasting("a", "1m"))).workflow, "a", 0, 1)
            await anyio.sleep(1)
            await site.last.logs.write(attempt, 0, b"early\n", site.clock.wall_ms())
            await anyio.sleep(20)
            assert len(await site.blobs.keys("logs/")) == 1, "the log of a running task is shipped"
            site.blobs.is_down = True
            await site.last.logs.write(attempt, 0, b"late\n", site.clock.wall_ms())
            await anyio.sleep(100)
            with pytest.raises(Unavailable):
                await site.sweep(daemon)
            assert site.local_logs() == ["a.0.1.log"] and "ffd_log_shipping_failing 1" in daemon.engine.metrics()
            site.blobs.is_down = False
            assert await site.sweep(daemon) == 1
            assert site.local_logs() == []
            assert (await daemon.engine.logs.read(attempt, 0, 0, 100)).data == b"early\nlate\n"
            await site.sweep(daemon, hours=7)
            await anyio.sleep(20)
            assert (await refusal(daemon.engine.workflow(attempt.workflow))).code == "not_found"
            assert await site.blobs.keys("logs/") == await site.blobs.keys("archive/") == []
            records = sorted(name for name in site.database.meta if name.startswith(("~logs", "~archive")))
            assert records == ["~archive/enabled", "~logs/database"]

    scenario()


def test_cold_logs_expire_by_project(tmp_path):
    ttls = [{"name": "lab", "ttl_ms": "1h"}, {"name": "lab/keep", "ttl_ms": 0}]
    site = Site({"cold_logs": {"store": "blobs", "ttl_ms": "5h", "projects": ttls}}, tmp_path)

    @run
    async def scenario():
        async def kept_after(hours):
            site.clock.wall_shift_ms += hours * HOUR_MS
            await anyio.sleep(400)
            return [name for name, attempt in attempts.items() if (await site.last.logs.read(attempt, 0, 0, 9)).data]

        attempts = {}
        async with site.daemon() as daemon:
            for project in ("lab/x", "lab/keep/y", "labs", "lab/running"):
                duration = "100d" if project == "lab/running" else "5s"
                accepted = await submit(daemon, lasting("a", duration), project=project)
                attempts[project] = AttemptId(accepted.workflow, "a", 0, 1)
                await site.last.logs.write(attempts[project], 0, b"x", site.clock.wall_ms())
            assert await kept_after(0) == list(attempts)
            assert await kept_after(1) == ["lab/keep/y", "labs", "lab/running"]
            assert await kept_after(4) == ["lab/keep/y", "lab/running"]
            assert len(await site.blobs.keys("logs/")) == 2
            gap = await site.last.logs.read(attempts["labs"], 0, 0, 9)
            assert (gap.dropped_bytes, gap.dropped_reason) == (1, "expired")

    scenario()


@pytest.mark.parametrize("lost", range(8))
def test_every_lost_byte_of_a_cold_log_is_reported(lost, tmp_path, monkeypatch):
    """Delete each subset of a log's three segments."""
    monkeypatch.setattr(tiered, "SEGMENT_BYTES", 10)
    site, whole = Site({"cold_logs": {"store": "blobs"}}, tmp_path), b"one\ntwo\nthree\nfour\nfive\nsix\nend"

    @run
    async def scenario():
        async with site.daemon() as daemon:
            workflow = (await submit(daemon, lasting("a", "5s"))).workflow
            await site.last.logs.write(AttemptId(workflow, "a", 0, 1), 0, whole[:30], site.clock.wall_ms())
            await anyio.sleep(30)
        expected = bytearray(whole[:30])
        for index, key in enumerate(await site.blobs.keys("logs/")):
            if lost >> index & 1:
                await site.blobs.delete(key)
                expected[10 * index : 10 * index + 10] = b"?" * 10
        async with site.daemon(owner="two") as daemon:
            for offset, follow in ((0, False), (0, True), (15, False), (-1, False), (-25, False)):
                query, seen = LogQuery(workflow=workflow, offset=offset, follow=follow), b""
                async with api_logs.follow(daemon.engine, query, ApiLimits()) as batches:
                    for lines in [lines async for batch in batches for lines in batch.lines]:
                        assert lines.dropped_reason == ("missing" if lines.dropped_bytes else "")
                        seen += b"?" * lines.dropped_bytes + lines.data
                assert seen == expected[offset:]

    scenario()


def test_an_unreadable_log_does_not_hold_up_the_others(tmp_path):
    @run
    async def scenario():
        site = Site({"cold_logs": {"store": "blobs"}}, tmp_path)
        async with site.daemon() as daemon:
            workflow = (await submit(daemon, lasting("a", "5s"), lasting("b", "5s"))).workflow
            for name in "ab":
                await site.last.logs.write(AttemptId(workflow, name, 0, 1), 0, b"x", site.clock.wall_ms())
            damaged = tmp_path / f"one/runs/{workflow}/a.0.1.dropped"
            damaged.write_text("nonsense")
            await anyio.sleep(30)
            assert site.local_logs() == ["a.0.1.log"]
            damaged.unlink()
            await anyio.sleep(30)
            assert site.local_logs() == []

    scenario()


def test_a_standby_ships_what_it_could_not_ship_as_the_leader(tmp_path):
    @run
    async def scenario():
        site = Site({"cold_logs": {"store": "blobs"}}, tmp_path)
        site.blobs.is_down = True
        async with site.daemon(owner="one") as daemon:
            attempt = AttemptId((await submit(daemon, lasting("a", "5s"))).workflow, "a", 0, 1)
            await site.last.logs.write(attempt, 1, b"only on one\n", site.clock.wall_ms())
            await anyio.sleep(30)
        site.blobs.is_down = False
        async with site.daemon(owner="two") as leader, site.daemon(owner="one"):
            await anyio.sleep(30)
            assert (await leader.engine.logs.read(attempt, 1, 0, 100)).data == b"only on one\n"
        async with site.daemon(owner="one"):
            await anyio.sleep(30)
            assert site.local_logs() == []

    scenario()


@pytest.mark.parametrize("example", sorted(EXAMPLES.glob("*.gz")), ids=lambda path: path.name)
def test_stored_examples_open(example):
    """Never change or regenerate these files. Add one for each new version of the format."""

    @run
    async def scenario():
        site, stored = Site(ARCHIVE), example.read_bytes()
        await site.blobs.put("archive/example", stored)
        async with site.daemon() as daemon:
            listing = archive_format.decode(example.name, stored)[0].listing
            await leader_term(daemon).archive.index([Indexed(listing, "archive/example")])
            page, tasks = await daemon.engine.workflow(1), await daemon.engine.tasks(1)
            assert (page.handle, page.project, page.state, page.round) == ("example.1", "lab/x", "failed", 2)
            assert [(each.name, each.state) for each in tasks] == [("a", "succeeded"), ("b", "failed")]
            (item,) = await daemon.engine.items(1, "b", history=True)
            assert [attempt.cause.exit_code for attempt in item.attempts] == [3, 3]
            assert [each["name"] for each in (await daemon.engine.spec(1))["tasks"]] == ["a", "b"]

    scenario()


def test_unreadable_objects_are_reported():
    assert (EXAMPLES / f"format-{archive_format.FORMAT}.gz").exists()
    newer = gzip.compress(msgspec.msgpack.encode({"format": 99, "storage_format": 1}))
    for stored, message in ((newer, "newer ffd"), (newer[:-9], "damaged"), (gzip.compress(b"x"), "damaged")):
        with pytest.raises(PluginError, match=message):
            archive_format.decode("key", stored)


class SweepOnly:
    """A store without the optional feature that the archive needs."""

    expired = remove = None

    def __init__(self, store):
        self._store = store

    def __getattr__(self, name):
        return getattr(self._store, name)


@run
async def test_a_store_that_can_only_sweep_still_deletes():
    site = Site({"retention": ARCHIVE["retention"]})
    deps = site.deps()
    site.last = msgspec.structs.replace(deps, store=SweepOnly(deps.store))
    async with site.daemon(site.last) as daemon:
        await finished(daemon)
        assert await site.sweep(daemon) == 1


def test_unusable_combinations_are_refused_at_startup(tmp_path):
    store, cold = MemoryStore(World().database), {"cold_logs": {"store": "blobs"}}
    for tables, each, logs, message in (
        (ARCHIVE, SweepOnly(store), FileLogs(tmp_path), "does not support archiving"),
        (cold, store, World().logs, "does not keep logs in files"),
        (cold, store, FileLogs(tmp_path, is_apart=True), "a blob store that all head nodes share"),
    ):
        with pytest.raises(WrongSettings, match=message):
            open_logs(settings.build(tables, ""), each, Blobs(), logs, AsyncExitStack(), None)


@pytest.mark.parametrize(
    ("tables", "message"),
    [
        ({"archive": {"ttl_ms": "1d"}}, "archive.ttl_ms: has no effect"),
        ({"cold_logs": {"store": "s3"}}, 'cold_logs.store: expected one of "", "blobs", "clickhouse", got "s3"'),
        ({"cold_logs": {"ttl_ms": "1d"}}, "cold_logs.store: must be"),
        ({"cold_logs": {"store": "blobs", "url": "http://u:hunter2@h"}}, 'must be "clickhouse"'),
        ({"cold_logs": {"store": "clickhouse", "url": "ftp://u:hunter2@h"}}, "cold_logs.url"),
        ({"cold_logs": {"store": "blobs", "table": "a`b"}}, "cold_logs.table"),
        ({"cold_logs": {"store": "blobs", "projects": [{"name": "a"}]}}, "ttl_ms: required"),
    ],
)
def test_invalid_settings(tables, message):
    with pytest.raises(Refusal, match=message) as caught:
        settings.build(tables, "ffd.toml")
    assert "hunter2" not in caught.value.message


@run
async def test_an_archived_workflow_keeps_its_computed_copies():
    source = b"tasks: {a: {run: a}, b: {use: {tasks: {c: {run: c}}}, foreach: 'range(tasks.a.attempts)'}}"
    site = Site(ARCHIVE)
    async with site.daemon() as daemon:
        workflow = (await daemon.engine.ask(builders.submit(compile_source(source, "wf.yaml").spec))).workflow
        await ended(daemon, workflow)
        before = await answers(daemon.engine, workflow)
        assert [each.name for each in before["tasks"]] == ["a", "b_0__c", "b"]
        assert await site.sweep(daemon) == 1
    async with site.daemon() as daemon:
        assert await answers(daemon.engine, workflow) == before
