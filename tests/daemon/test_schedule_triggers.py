"""Test schedules with `on` in virtual time. The rule: each success starts exactly one run, which comes after it."""

from itertools import permutations
from random import Random
from unittest.mock import AsyncMock, patch

import anyio
import pytest
from msgspec.structs import replace
from support.daemon.notice_site import run_threads_inline
from support.daemon.schedule_site import SHORT, Site
from support.daemon.world import FaultyStore, run

from ffd.api.operations.run_changes import set_tag
from ffd.api.submit import run_inputs
from ffd.api.submit.submission import Submitter
from ffd.core import events as ev
from ffd.core.commands import Remove, Retry
from ffd.core.spec import RunInput
from ffd.daemon.offline.fsck import check as fsck
from ffd.errors import Refusal
from ffd.host.config.limits import Limits
from ffd.plugins.ports import Capabilities, Principal
from ffd.plugins.store.memory import MemoryStore
from ffd.plugins.support.trigger_records import SUCCESSES
from ffd.protocol.schedule_shapes import Timetable

LM = b"{name: lm, tasks: {t: {run: a}}}"
FAILING_LM = b"{name: lm, tasks: {t: {run: a, env: {VIRTUAL_EXIT: '1'}}}}"
LONG = replace(SHORT, source=b"{name: w, tasks: {t: {run: a, env: {VIRTUAL_DURATION: 1h}}}}")


@pytest.fixture(autouse=True)
def inline_threads(monkeypatch):
    run_threads_inline(monkeypatch)


def named(name):
    return replace(SHORT, source=b"{name: %s, tasks: {t: {run: a}}}" % name.encode())


async def triggers(site, name="w"):
    """Return the run that each run of `name` came after."""
    return [event.after.handle for event in await site.events(ev.WorkflowAccepted) if event.name == name]


@run
async def test_only_later_successes_of_that_name_in_that_project_start_a_run():
    site = Site()
    site.users.known["other"] = Principal("other", projects=("lab/sub",))
    async with site.serving():
        await site.submit(LM)
        await anyio.sleep(10)
        await site.set(on="lm", submission=LONG)
        await site.submit(LM, "second")
        await site.submit(FAILING_LM)
        await site.submit(LM, "other", "lab/sub")
        await site.submit(named("lm2").source)
        await site.submit(LM)
        await anyio.sleep(10)
        assert await triggers(site) == ["lm.2", "lm.4"]
        assert not await site.engine.records().cached(SUCCESSES)
        with pytest.raises(Refusal, match="does not have access"):
            await site.schedules.set(site.access("other"), "s", Timetable(on="lm"), SHORT)


@pytest.mark.safety
@run
async def test_each_success_starts_one_run_although_leaders_stop_during_commits():
    site, random = Site(), Random(1)
    async with site.serving():
        await site.set(on="lm")
    for _ in range(20):
        store = FaultyStore(site.database)
        async with site.serving(store) as daemon:
            for _ in range(3):
                await site.submit(LM)
            # A commit that takes 20 seconds is lost, and a quicker one is stored, but not answered.
            store.before_commit = lambda batch: anyio.sleep(random.choice([0, 0, 0.3, 1, 20]))
            await anyio.sleep(random.uniform(0, 5))
            daemon.stop()
    async with site.serving():
        await anyio.sleep(60)
    assert sorted(await triggers(site)) == sorted(f"lm.{number}" for number in range(1, 61))
    assert await fsck(MemoryStore(site.database)) == []


@run
async def test_a_success_starts_its_run_in_the_same_instant():
    site = Site()
    async with site.serving():
        await site.set(on="lm")
        await anyio.sleep(0.5)
        first = await site.submit(LM)
        await anyio.sleep(10)
        assert (await site.engine.workflow(first + 1)).accepted_at_ms == (await site.engine.workflow(first)).ended_at_ms


@run
async def test_a_success_waits_for_a_daemon_that_runs_schedules_however_long():
    site = Site()
    async with site.serving(runs=False):
        await site.set(on="lm")
        await site.submit(LM)
        await anyio.sleep(10)
    site.clock.wall_shift_ms += 40 * 86_400_000
    async with site.serving():
        await anyio.sleep(5)
        assert await triggers(site) == ["lm.1"]


@run
async def test_a_retried_run_that_succeeds_again_starts_another_run():
    site = Site()
    async with site.serving():
        await site.set(on="lm")
        first = await site.submit(LM)
        await anyio.sleep(10)
        await site.engine.ask(Retry(workflow=first, project="lab", by="first", task="t", may_lose=True))
        await anyio.sleep(10)
        assert await triggers(site) == ["lm.1", "lm.1"]


@run
async def test_a_pause_a_deleted_run_and_a_changed_schedule_start_nothing():
    site = Site()
    async with site.serving(runs=False):

        async def succeed_and(change=None):
            workflow = await site.submit(LM)
            await anyio.sleep(10)
            if change:
                await change(workflow)
            assert await site.runner.trigger_due()
            assert not await site.engine.records().cached(SUCCESSES)

        async def delete(workflow):
            await site.engine.ask(Remove(workflow=workflow, project="lab", by="first"))
            await site.engine.finish_removal(await site.engine.plan_removal(workflow, bool), bool)

        await site.set(on="lm")
        await site.schedules.pause(site.access(), "s", "")
        await succeed_and()
        await site.schedules.resume(site.access(), "s", "")
        await succeed_and(delete)
        assert await site.outcomes() == ["skipped", "refused"]
        assert [event.why for event in await site.events(ev.ScheduledRunOmitted)] == ["after lm.2: it was deleted"]
        await succeed_and(lambda _: site.set(on="other"))
        await site.set(on="lm")
        await succeed_and(lambda _: site.schedules.remove(site.access(), "s", ""))
        await succeed_and()
        assert await triggers(site) == []


@run
async def test_a_success_is_skipped_for_an_overlap_only_on_request():
    for overlap, outcomes in (("", ["started", "started"]), ("skip", ["started", "skipped"])):
        site = Site()
        async with site.serving():
            await site.set(on="lm", submission=LONG, overlap=overlap)
            for _ in range(2):
                await site.submit(LM)
            await anyio.sleep(10)
            assert await site.outcomes() == outcomes


@pytest.mark.safety
@run
async def test_a_colleagues_run_triggers_nothing_with_personal_secrets_along_a_chain():
    site = Site()
    async with site.serving():
        await site.set(on="lm")
        await site.set(on="w", submission=named("deploy"), name="second")
        for by in ("first", "second"):
            await site.submit(LM, by)
            await anyio.sleep(10)
        rows = [(await site.engine.stored_run(workflow)).row for workflow in range(1, 7)]
    withheld = [row.handle for row in rows if row.withholds_personal_secrets]
    assert withheld == ["w.2", "deploy.2"]


@run
async def test_the_edge_that_closes_a_cycle_is_refused_in_any_order():
    for edges in permutations([("a", "b"), ("b", "c"), ("c", "a")]):
        site = Site()
        async with site.serving():
            for on, started in edges[:2]:
                await site.set(on=on, submission=named(started), name=f"{on}-{started}")
                await site.schedules.pause(site.access(), f"{on}-{started}", "")
            on, started = edges[2]
            await site.set(on=on, submission=named("other"))
            with pytest.raises(Refusal, match="would never stop"):
                await site.set(on=on, submission=named(started))
            with pytest.raises(Refusal, match="forever"):
                await site.set(on=on, submission=named(on))
            await site.set(on=on, submission=named(started), name="-".join(edges[0]))  # This replaces an edge.


@run
async def test_of_two_concurrent_halves_of_a_cycle_only_one_is_stored():
    site, refusals = Site(), []

    async def set_edge(on, started):
        try:
            await site.set(on=on, submission=named(started), name=started)
        except Refusal as refusal:
            refusals.append(refusal)

    async with site.serving(), anyio.create_task_group() as group:
        group.start_soon(set_edge, "a", "b")
        group.start_soon(set_edge, "b", "a")
    assert len(refusals) == 1


@run
async def test_options_that_a_trigger_would_ignore_are_refused():
    site = Site()
    async with site.serving():
        for options, message in (
            ({"on": "lm.7"}, "not the name of a workflow"),
            ({"on": "lm@prod"}, "not the name of a workflow"),
            ({"on": "lm", "catch_up_ms": 0}, "no catch-up"),
            ({"on": "lm", "submission": replace(SHORT, after="data")}, "cannot have `after: data`"),
            ({}, "needs `cron` or `on`"),
        ):
            with pytest.raises(Refusal, match=message):
                await site.set(**options)


@run
async def test_a_repeated_extra_run_returns_the_first_after_a_newer_success():
    site = Site()
    async with site.serving(runs=False):
        await site.set(on="lm")
        answers = []
        for key in ("k", "k", "other"):
            await site.submit(LM)
            await anyio.sleep(10)
            answers.append(await site.schedules.run(site.access(), "s", "lab", key))
        assert [(each.handle, each.duplicate) for each in answers] == [("w.1", False), ("w.1", True), ("w.2", False)]
        assert await triggers(site) == ["lm.1", "lm.3"]


@run
async def test_a_tag_in_after_and_in_an_input_is_one_run_although_it_moves():
    site = Site()
    async with site.serving(runs=False):
        first, second = await site.submit(LM), await site.submit(LM)
        await anyio.sleep(10)
        await set_tag(site.access(), str(first), "", "", "prod", False)

        async def move_the_tag(workflow, reference):
            await set_tag(site.access(), str(second), "", "", "prod", False)
            return RunInput("ffd://lab/" + "0" * 64, workflow, "lm.1", "first")

        site.engine.run_input = move_the_tag
        site.submitter = Submitter(Limits(), Capabilities(stages_tasks=True))
        source = b"{name: w, after: lm@prod, tasks: {t: {inputs: {m: 'run:lm@prod/t/m'}, run: a}}}"
        with patch.object(run_inputs._Resolver, "require_content", AsyncMock()):
            reader = await site.submit(source)
        (found,) = (await site.engine.stored_run(reader)).spec.run_inputs.values()
        assert found.workflow == first and await triggers(site) == ["lm.1"]
