"""Test waits for several runs, and `ffd set RUN after=` and `description=`."""

from random import Random

import anyio
import pytest
from support.daemon.archive_site import Site, without_threads  # noqa: F401
from support.daemon.world import ended, failing, lasting, run, submit

from ffd.core.commands import Cancel, Retry, SetAfter, SetDescription
from ffd.core.invariants import check as check_state
from ffd.daemon.offline.fsck import check
from ffd.errors import Refusal

pytestmark = pytest.mark.safety

SHORT = {"retention": {"success_ms": "1h", "failure_ms": "100h"}}


@run
async def test_a_run_waits_for_all_also_after_a_restart_and_the_expiry_of_a_success():
    site = Site(SHORT)
    async with site.daemon() as daemon:
        await submit(daemon, failing("a"))
        await submit(daemon, lasting("a", "5s"))
        await submit(daemon, lasting("a", "1s"), after="wf.2, wf.1,2")
        await anyio.sleep(30)
        assert await site.sweep(daemon, hours=2) == 1
    async with site.daemon() as daemon:
        page = await daemon.engine.workflow(3)
        assert (page.counts, page.after, page.after_runs) == ({"waiting": 1}, "wf.1", ("wf.1", "wf.2"))
        for _ in range(2):
            await daemon.engine.ask(SetAfter(workflow=3, after="wf.2", key="k"))
        await ended(daemon, 3)
        assert (await daemon.engine.workflow(3)).state == "succeeded"
        with pytest.raises(Refusal, match="does not wait"):
            await daemon.engine.ask(SetAfter(workflow=3, after="wf.1"))


@run
async def test_a_wait_cannot_move_to_another_project():
    async with Site(SHORT).daemon() as daemon:
        await submit(daemon, lasting("a", "1h"), project="other")
        await submit(daemon, lasting("a", "1h"))
        await submit(daemon, lasting("a", "1h"), after="2")
        with pytest.raises(Refusal, match="cannot wait for a run of project default"):
            await daemon.engine.ask(SetAfter(workflow=3, after="1"))


@pytest.mark.parametrize("seed", range(3))
def test_random_changes_refuse_exactly_the_cycles_and_keep_the_order(seed):
    run(lambda: change_waits(Random(seed)))()


async def change_waits(rng):
    def reaches(start, goal):
        return start == goal or any(reaches(other, goal) for other in waits.get(start, ()))

    waits = {workflow: [1] for workflow in range(2, 7)}
    cancelled = set()
    site = Site(SHORT)
    async with site.daemon() as daemon:
        ask = daemon.engine.ask
        await submit(daemon, lasting("a", "60s"))
        for _ in waits:
            await submit(daemon, lasting("a", "1s"), after="1")
        for _ in range(30):
            workflow, others = rng.randint(2, 6), rng.sample(range(1, 7), rng.randint(1, 3))
            change = SetAfter(workflow=workflow, after=",".join(map(str, others)))
            if rng.random() < 0.3:
                await ask((Retry if workflow in cancelled else Cancel)(workflow=workflow))
                cancelled ^= {workflow}
            elif any(reaches(other, workflow) for other in others):
                with pytest.raises(Refusal, match="cannot wait for"):
                    await ask(change)
            else:
                await ask(change)
                waits[workflow] = others
            assert check_state(daemon.engine.term.state) == []
        for workflow in cancelled:
            await ask(Retry(workflow=workflow))
        await anyio.sleep(90)
        await ask(SetDescription(workflow=1, description="baseline"))
        pages = {workflow: await daemon.engine.workflow(workflow) for workflow in range(1, 7)}
        assert pages[1].description == "baseline"
        for workflow, others in waits.items():
            assert pages[workflow].state == "succeeded"
            assert pages[workflow].started_at_ms == max(pages[other].ended_at_ms for other in others)
        assert await check(site.last.store) == []
