"""Test `after` where it meets retries, timeouts, restarts, deletion, the archive, projects and idempotency keys."""

from itertools import product
from random import Random

import anyio
import pytest
from msgspec.structs import replace
from support.daemon.archive_site import ARCHIVE, Site, finished, without_threads  # noqa: F401
from support.daemon.world import ended as wait_until_ended
from support.daemon.world import failing, lasting, run, submit, submit_of

from ffd.core.commands import Cancel, Resume, Retry, SetAfter, SetDescription, SetTtl, Suspend
from ffd.core.invariants import check as check_state
from ffd.daemon.jobs import retention
from ffd.daemon.offline.fsck import check
from ffd.daemon.queries.unfinished_work import can_advance
from ffd.errors import Refusal
from ffd.views.why import explain

pytestmark = pytest.mark.safety

SHORT = {"retention": {"success_ms": "1h", "failure_ms": "1h"}}


async def after(daemon, ref, spec_fields=None, **fields):
    """Submit a workflow that runs for a second after the run `ref`, and return the response."""
    command = submit_of(lasting("a", "1s"), after=ref, **fields)
    spec = replace(command.spec, name="eval", **(spec_fields or {}))
    return await daemon.engine.ask(replace(command, spec=spec, spec_digest=repr(spec_fields)))


async def ended(daemon, workflow):
    await wait_until_ended(daemon, workflow)
    return await daemon.engine.workflow(workflow)


def why(daemon, workflow):
    state = daemon.engine.term.state
    assert check_state(state) == []
    return explain(state, workflow, "", -1, 0).headline


@run
async def test_a_run_waits_through_a_cancellation_a_restart_and_a_retry():
    site = Site(SHORT)
    async with site.daemon() as daemon:
        first = (await submit(daemon, lasting("a", "60s"))).workflow
        second = (await after(daemon, "wf", {"timeout_ms": 5_000})).workflow
        await submit(daemon, lasting("a", "1s"))  # `wf` now means another run
        await anyio.sleep(30)
        assert why(daemon, second) == "waiting for wf.1 to succeed"
        await daemon.engine.ask(Cancel(workflow=first))
        await ended(daemon, first)
    async with site.daemon() as daemon:
        await anyio.sleep(30)
        assert why(daemon, second) == "waiting for a retry of wf.1, which was cancelled"
        assert not can_advance(daemon.engine.term.state)
        await daemon.engine.ask(Retry(workflow=first))
        assert why(daemon, second) == "waiting for wf.1 to succeed"
        page = await ended(daemon, second)
        assert (page.state, page.after, page.after_state) == ("succeeded", "wf.1", "succeeded")
        assert page.started_at_ms == (await daemon.engine.workflow(first)).ended_at_ms
        assert await check(site.last.store) == []


@run
async def test_the_timeout_starts_with_the_end_of_the_wait():
    async with Site(SHORT).daemon() as daemon:
        await submit(daemon, lasting("a", "60s"))
        page = await ended(daemon, (await after(daemon, "wf.1", {"timeout_ms": 500})).workflow)
        assert page.cause.kind == "workflow-timeout"
        assert page.ended_at_ms - page.accepted_at_ms > 60_000


@run
async def test_a_cancelled_wait_cleans_nothing_up_and_its_retry_waits_again():
    async with Site(SHORT).daemon() as daemon:
        first = (await submit(daemon, lasting("a", "60s"))).workflow
        cleanup = {"finally_tasks": (lasting("clean", "1s"),)}
        second = (await after(daemon, "wf.1", cleanup)).workflow
        await daemon.engine.ask(Cancel(workflow=second))
        assert (await ended(daemon, second)).counts == {"cancelled": 2}
        await daemon.engine.ask(Retry(workflow=second))
        assert why(daemon, second) == "waiting for wf.1 to succeed"
        await daemon.engine.ask(Cancel(workflow=second))
        await ended(daemon, first)
        await daemon.engine.ask(Retry(workflow=second))
        assert (await ended(daemon, second)).counts == {"succeeded": 2}


@run
async def test_a_suspended_run_remembers_the_success_of_a_run_that_expires():
    site = Site(SHORT)
    async with site.daemon() as daemon:
        first = (await submit(daemon, lasting("a", "5s"))).workflow
        second = (await after(daemon, "wf.1")).workflow
        await daemon.engine.ask(Suspend(workflow=second))
        await ended(daemon, first)
        assert await site.sweep(daemon, hours=2) == 1
        await daemon.engine.ask(Resume(workflow=second))
        assert (await ended(daemon, second)).state == "succeeded"


@pytest.mark.parametrize("settings", [SHORT, ARCHIVE], ids=["deleted", "archived"])
@pytest.mark.parametrize("crashes", [False, True])
def test_the_wait_ends_with_the_other_run(settings, crashes, monkeypatch):
    run(lambda: expire_the_other_run(settings, crashes, monkeypatch))()


async def expire_the_other_run(settings, crashes, monkeypatch):
    async def crash(*arguments):
        pass

    site = Site(settings)
    async with site.daemon() as daemon:
        await ended(daemon, (await submit(daemon, failing("a"))).workflow)
        accepted = await after(daemon, "wf.1", key="k")
        assert accepted.warnings[0] == "wf.1 did not succeed, so eval.1 waits for `ffd retry wf.1`"
        third = (await after(daemon, "eval.1")).workflow
        with monkeypatch.context() as patch:
            if crashes:
                patch.setattr(retention, "cancel_stranded", crash)
            assert await site.sweep(daemon, hours=9_999) == 1
    async with site.daemon() as daemon:
        await site.sweep(daemon, hours=0)
        page = await ended(daemon, accepted.workflow)
        assert page.cause.message == "cancelled by ffd: wf.1, which it waited for, was deleted or has expired"
        assert why(daemon, third) == "waiting for a retry of eval.1, which was cancelled"
        assert (await after(daemon, "wf.1", key="k")).duplicate
        for request in (after(daemon, "wf.1"), daemon.engine.ask(Retry(workflow=accepted.workflow))):
            with pytest.raises(Refusal, match="cannot wait for"):
                await request


@run
async def test_an_archived_success_needs_no_wait():
    site = Site(ARCHIVE)
    async with site.daemon() as daemon:
        await finished(daemon)
        assert await site.sweep(daemon, hours=9_999) == 1
        assert (await ended(daemon, (await after(daemon, "wf.1")).workflow)).state == "succeeded"


@run
async def test_only_a_run_of_the_same_project_can_be_named():
    async with Site(SHORT).daemon() as daemon:
        await submit(daemon, lasting("a", "1h"), project="other")
        await submit(daemon, lasting("a", "1h"), project="team/sub")
        for ref in ("1", "2", "wf", "wf.1"):
            with pytest.raises(Refusal, match="cannot wait for a run of project team") as refused:
                await after(daemon, ref, project="team")
            assert refused.value.code == "not_found"
            assert "other" not in refused.value.message + refused.value.hint


@run
async def test_files_that_the_other_run_may_rewrite_are_not_cache_keys():
    async with Site(SHORT).daemon() as daemon:
        first = (await submit(daemon, lasting("a", "5s"))).workflow
        fields = {"base_dir": "/project", "file_digests": {"model.pt": "old"}}
        accepted = await after(daemon, "wf.1", **fields)
        workflows = daemon.engine.term.state.workflows
        assert workflows[accepted.workflow].row.file_digests == {"model.pt": ""}
        assert "are not cached" in accepted.warnings[-1]
        await ended(daemon, first)
        accepted = await after(daemon, "wf.1", **fields)
        assert workflows[accepted.workflow].row.file_digests == {"model.pt": "old"}


@run
async def test_a_submission_that_races_with_the_other_runs_end_is_never_stranded():
    rng = Random(1)
    async with Site(SHORT).daemon() as daemon:

        async def follow(handle, delay_s):
            await anyio.sleep(delay_s)
            assert (await ended(daemon, (await after(daemon, handle)).workflow)).state == "succeeded"

        for _ in range(5):
            first = await submit(daemon, lasting("a", "1s"))
            async with anyio.create_task_group() as group:
                for delay_s in (1, 1, *(rng.uniform(0.99, 1.02) for _ in range(8))):
                    group.start_soon(follow, first.handle, delay_s)


CHANGES = {
    "ttl": (SetTtl, {"ttl_ms": 86_400_000}),
    "move": (SetAfter, {"after": "wf.2"}),
    "move back": (SetAfter, {"after": "wf.1"}),
    "describe": (SetDescription, {"description": "note"}),
    "restore": (SetDescription, {"description": ""}),
}


@run
async def test_fsck_passes_after_any_changes_to_a_finished_run():
    site = Site(SHORT)
    async with site.daemon() as daemon:
        for _ in range(2):
            await submit(daemon, lasting("a", "30m"))
        for names in product(CHANGES, repeat=2):
            workflow = (await after(daemon, "wf.1")).workflow
            await daemon.engine.ask(Cancel(workflow=workflow))
            await ended(daemon, workflow)
            for command, fields in [*map(CHANGES.get, names), (SetAfter, {"after": ""})]:
                await daemon.engine.ask(command(workflow=workflow, **fields))
                await anyio.sleep(1)
                assert await check(site.last.store) == [], names
