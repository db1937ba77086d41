"""Test `ffd set RUN ttl=` and `ffd rm` where they meet roles, the archive, sinks, retries and crashes."""

from pathlib import Path

import anyio
import pytest
from support.daemon.archive_site import ARCHIVE, HOUR_MS, Site, finished, without_threads  # noqa: F401
from support.daemon.fake_broker import Broker, daemon_of
from support.daemon.world import World, ended, failing, lasting, run, submit, submit_of

from ffd.api.access import Access
from ffd.api.limits import ApiLimits
from ffd.api.operations import retention
from ffd.core.commands import Retry
from ffd.core.model import AttemptId
from ffd.core.spec import Resources
from ffd.daemon.offline.fsck import check
from ffd.errors import Refusal
from ffd.plugins.ports import Grant, ListQuery, Principal
from ffd.plugins.runtime.local.records import Records

pytestmark = pytest.mark.safety

SHORT = {"retention": {"success_ms": "1h", "failure_ms": "3h"}}


def access(daemon, verb, user="root", role="admin"):
    return Access(
        daemon.engine,
        Principal(name=user, projects=(), grants=(Grant(project="default", role=role),)),
        ApiLimits(),
        verb,
    )


async def set_ttl(daemon, ref, ttl, *who):
    return await retention.set_ttl(access(daemon, "set_ttl", *who), ref, "", "", ttl)


async def remove(daemon, ref, *who, if_round=0):
    return await retention.remove(access(daemon, "remove", *who), ref, "", dry_run=False, if_round=if_round)


@run
async def test_a_ttl_moves_the_date_of_running_and_finished_runs():
    site = Site(SHORT)
    async with site.daemon() as daemon:
        plain, kept = await finished(daemon), await finished(daemon)
        late = (await submit(daemon, lasting("a", "5s"))).workflow
        await anyio.sleep(1)
        await set_ttl(daemon, "wf.2", "2h")
        await set_ttl(daemon, "wf.2", "never")
        await set_ttl(daemon, "wf.3", "5h")
        await ended(daemon, late)
        assert 'ffd_ended_workflows_total{state="succeeded"} 3' in daemon.engine.metrics()
    async with site.daemon() as daemon:
        pages = [await daemon.engine.workflow(each) for each in (late, kept, plain)]
        assert pages == await daemon.engine.workflows(ListQuery())
        assert [max(0, page.expires_at_ms - page.ended_at_ms) for page in pages] == [5 * HOUR_MS, 0, HOUR_MS]
        assert await check(site.last.store) == []
        assert await site.sweep(daemon, hours=4) == 1
        with pytest.raises(Refusal, match="already passed"):
            await set_ttl(daemon, "wf.2", "1h")
        assert await site.sweep(daemon, hours=99_999) == 1
        assert list(site.database.listings) == [kept]
        with pytest.raises(Refusal, match=r"wf\.1 was deleted"):
            await daemon.engine.resolve("wf.1")
        with pytest.raises(Refusal, match="there is no run"):
            await daemon.engine.resolve("wf.4")


@run
async def test_only_the_submitter_or_an_admin_shortens_or_deletes():
    async with Site(SHORT).daemon() as daemon:
        await finished(daemon, by="owner")
        await submit(daemon, lasting("a", "1h"), by="owner")
        await set_ttl(daemon, "wf.1", "2h", "other", "write")
        for request in (
            set_ttl(daemon, "wf.1", "90m", "other", "write"),
            set_ttl(daemon, "wf.2", "2h", "other", "write"),  # shorter if the run fails
            remove(daemon, "wf.1", "other", "write"),
            remove(daemon, "wf.1", "owner", "read"),
        ):
            with pytest.raises(Refusal) as refused:
                await request
            assert refused.value.code == "forbidden"
        await set_ttl(daemon, "wf.1", "90m", "other", "admin")
        await set_ttl(daemon, "wf.1", "80m", "owner", "write")
        with pytest.raises(Refusal, match="has not finished"):
            await remove(daemon, "wf.2")
        assert (await remove(daemon, "wf.1", "owner", "write")).outcome == "deleted"


@run
async def test_a_teammates_file_is_compared_with_the_daemons_periods():
    site = Site(SHORT)
    async with site.daemon() as daemon:
        for ttl_ms, kept_ms in ((60_000, HOUR_MS), (2 * HOUR_MS, 2 * HOUR_MS)):
            workflow = await finished(daemon, failing("a"), by="owner")
            fixed = submit_of(lasting("a", "1s"), ttl_success_ms=ttl_ms).spec
            await daemon.engine.ask(Retry(workflow=workflow, by="other", mended=fixed))
            assert await ended(daemon, workflow) == "succeeded"
            page = await daemon.engine.workflow(workflow)
            assert page.expires_at_ms - page.ended_at_ms == kept_ms
        assert await check(site.last.store) == []


@run
async def test_the_archiver_notices_a_new_ttl_and_keeps_the_history_of_a_removed_run():
    site = Site(ARCHIVE)
    async with site.daemon() as daemon:
        workflow = await finished(daemon)
        assert (await daemon.engine.workflow(workflow)).will_be_archived
        site.last.failpoints.arm("archive.uploaded", lambda: set_ttl(daemon, "wf.1", "never"))
        assert await site.sweep(daemon) == 0
        with pytest.raises(Refusal, match="was not deleted"):
            await remove(daemon, "wf.1")
        site.last.failpoints.disarm("archive.uploaded")
        assert (await remove(daemon, "wf.1")).outcome == "archived"
        for request in (remove(daemon, "wf.1"), set_ttl(daemon, "wf.1", "never")):
            with pytest.raises(Refusal, match="is archived"):
                await request


@run
async def test_a_deletion_waits_for_the_right_settings_and_a_retry_withdraws_it():
    site = Site({"retention": {"audit_ms": 0}})
    async with site.daemon() as daemon:
        retried, _ = await finished(daemon, failing("a")), await finished(daemon)
    site.tables = {"retention": {"failure_ms": "1d"}}
    async with site.daemon() as daemon:
        for handle in ("wf.1", "wf.2"):
            removal = await remove(daemon, handle)
            assert removal.outcome == "waiting" and "retention.audit_ms" in removal.reason
        await daemon.engine.ask(Retry(workflow=retried))
        await ended(daemon, retried)
        with pytest.raises(Refusal, match="retried in the meantime"):
            await remove(daemon, "wf.1", if_round=1)
        assert await check(site.last.store) == []
    site.tables = {"retention": {"audit_ms": 0}}
    async with site.daemon():
        await anyio.sleep(30)
        assert list(site.database.listings) == [retried]


def test_the_next_daemon_deletes_the_files_of_an_interrupted_deletion(tmp_path):
    async def interrupt(workflows):
        raise OSError("interrupted")

    @run
    async def scenario():
        site = Site({"daemon": {"state_dir": str(tmp_path / "one")}}, tmp_path)
        directory = tmp_path / "one/runs/1"
        async with site.daemon() as daemon:
            await finished(daemon)
            directory.mkdir(parents=True)
            site.last.logs.remove = site.last.logs.remove_many = interrupt
            assert (await remove(daemon, "wf.1")).left == (str(directory),)
        async with site.daemon():
            await anyio.sleep(30)
        assert not directory.exists()

    scenario()


@run
async def test_a_deletion_waits_until_the_sinks_have_its_event():
    world, broker, reachable = World(), Broker(), anyio.Event()
    async with daemon_of(world, broker=broker) as daemon:
        await finished(daemon), await finished(daemon)
        assert (await remove(daemon, "wf.1")).outcome == "deleted"
        broker.on_message = lambda message: reachable.wait()
        removal = await remove(daemon, "wf.2")
        assert removal.outcome == "waiting" and "event sink" in removal.reason
        reachable.set()
        await anyio.sleep(3_700)
        assert not world.database.listings
        assert sum(event.type == "workflow.removing" for event in broker.events()) == 2


def test_a_late_replica_record_does_not_recreate_the_directory_of_a_deleted_run(tmp_path):
    records, replica = Records(str(tmp_path)), (AttemptId(1, "a", 0, 1), 0)
    records.open()
    Path(records.path(replica)).write_text("start\nexit 0\n")
    records.archive(replica)
    assert [path.name for path in tmp_path.rglob("*")] == ["live"]


@run
async def test_deleting_a_run_hides_no_gpu_hours():
    world = World(gpu_count=2)
    async with world.daemon() as daemon:
        accepted = await submit(daemon, lasting("a", "3m", resources=Resources(gpu_count=2)), by="owner")
        await ended(daemon, accepted.workflow)
        [row] = (await daemon.engine.usage(0)).rows
        assert (row.user, row.gpu_hours) == ("owner", pytest.approx(0.1, rel=0.01))
        assert (await remove(daemon, "wf.1")).outcome == "deleted"
        assert (await daemon.engine.usage(0)).rows == (row,)
    async with world.daemon() as daemon:
        assert (await daemon.engine.usage(0)).rows == (row,)
