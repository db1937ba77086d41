"""Test the dashboard's list of runs."""

from contextlib import aclosing

import anyio
import msgspec
import pytest
from support.daemon.world import World, ended, failing, lasting, leader_term, run, submit, task

from ffd.api.access import Access
from ffd.api.limits import ApiLimits
from ffd.api.operations.live_pages import LivePages, LiveQuery
from ffd.core.commands import Retry
from ffd.core.model import AttemptId
from ffd.core.pages import UseValues
from ffd.core.reports import ServiceRestarted
from ffd.core.spec import Resources
from ffd.daemon.queries.runs import FINISHED_COUNT
from ffd.errors import Refusal
from ffd.plugins.interfaces.use_samples import GpuUse, UseSample
from ffd.plugins.ports import ListQuery, Principal
from ffd.testing.builders import from_yaml


def training(name, gpu_count, **kwargs):
    return lasting(name, "1m", resources=Resources(gpu_count=gpu_count), **kwargs)


async def runs(daemon, by=""):
    return await daemon.engine.runs(lambda project: True, by, 50)


async def warnings_in_lists(daemon):
    """Return the warnings in the dashboard's list, in that of `ffd ls`, and in a sorted list."""
    ordered = await daemon.engine.live_workflows(ListQuery(), (), "priority", 0)
    lists = [await runs(daemon), await daemon.engine.workflows(ListQuery()), ordered]
    return {page.warning for (page,) in lists}


@run
async def test_a_run_has_gpus_progress_and_use_and_keeps_its_last_values_after_a_restart():
    world = World(gpu_count=8)
    async with world.daemon() as daemon:
        workflow = (await submit(daemon, training("server", 4), training("trial", 1, foreach=(1, 2)))).workflow
        await anyio.sleep(1)
        (page,) = await runs(daemon)
        assert (page.gpu_millis, page.task, page.item, page.use) == (6_000, "server", -1, None)

        trial, use = AttemptId(workflow, "trial", 1, 1), leader_term(daemon).ephemeral.use
        await daemon.engine.progress(trial, 0, {"step": 7, "lr": 0.1, "train/loss": 0.5})
        now_ms = page.started_at_ms + 1_000
        use.record(trial, 0, UseSample(covered_ms=1, cpu_millis=900, gpus=(GpuUse(percent=90),)), now_ms)
        gpus = (GpuUse(percent=0), GpuUse(percent=0), GpuUse(), GpuUse())
        use.record(AttemptId(workflow, "server", 0, 1), 0, UseSample(covered_ms=1, gpus=gpus), now_ms)
        (page,) = await runs(daemon)
        assert (page.task, page.item, page.progress) == ("trial", 1, {"step": 7, "train/loss": 0.5})
        assert page.use == UseValues(gpu_percent=30, cpu_millis=900)
        await ended(daemon, workflow)
    async with world.daemon() as daemon:
        (last,) = await runs(daemon)
        assert (last.state, last.gpu_millis, last.use) == ("succeeded", 0, UseValues(gpu_percent=90, cpu_millis=900))
        assert (last.task, last.item, last.progress) == ("trial", 1, page.progress)


@run
async def test_finished_runs_are_ordered_by_their_end_and_other_users_do_not_displace_them():
    async with World().daemon() as daemon:
        long = await submit(daemon, lasting("a", "1m"), by="ada")
        failed = await submit(daemon, failing("b"), by="ada")
        await ended(daemon, long.workflow)
        for _ in range(FINISHED_COUNT + 5):
            await ended(daemon, (await submit(daemon, task("a"), by="bot")).workflow)
        assert [page.by for page in await runs(daemon)] == ["bot"] * FINISHED_COUNT
        assert [(page.id, page.task) for page in await runs(daemon, "ada")] == [
            (long.workflow, "a"),
            (failed.workflow, "b"),
        ]
        await daemon.engine.ask(Retry(by="ada", workflow=failed.workflow))
        await ended(daemon, failed.workflow)
        assert [(page.id, page.round) for page in await runs(daemon, "ada")] == [
            (failed.workflow, 2),
            (long.workflow, 1),
        ]


@run
async def test_refreshes_do_not_read_the_store_and_omit_other_projects():
    async with World().daemon() as daemon:
        for project in ("mine", "secret"):
            await ended(daemon, (await submit(daemon, task("a"), project=project)).workflow)
            await submit(daemon, lasting("a", "1h"), project=project)
        access = Access(daemon.engine, Principal(name="eve", projects=("mine",)), ApiLimits())

        async def rows(**query):
            async with aclosing(LivePages().watch(access, LiveQuery(list="runs", **query))) as updates:
                return [
                    (row["project"], "ended_at_ms" in row)
                    for row in msgspec.json.decode((await anext(updates)).rows_json)
                ]

        assert await rows() == [("mine", False), ("mine", True)]
        with pytest.MonkeyPatch.context() as patch:
            for method in ("list_workflows", "read_story", "read_heads", "read_workflow"):
                patch.setattr(leader_term(daemon).history, method, None)
            assert await rows() == [("mine", False), ("mine", True)]
        with pytest.raises(Refusal, match="only by user"):
            await rows(name="wf")


@run
async def test_a_long_queue_hides_no_large_run_and_other_projects_stay_hidden():
    async with World(gpu_count=8).daemon() as daemon:
        large = (await submit(daemon, training("t", 3), project="a")).workflow
        await submit(daemon, training("t", 5), project="b")
        queued = [(await submit(daemon, training("t", 8), project="a")).workflow for _ in range(4)]
        shown = await daemon.engine.runs(lambda project: project == "a", "", 3)
        assert [page.id for page in shown] == [queued[3], queued[2], large]

        access = Access(daemon.engine, Principal(name="ada", projects=("a",)), ApiLimits())
        for project, expected in (("", [large]), ("*", [large]), ("b", [])):
            assert [page.id for page in await access.workflows(ListQuery(project, holds_gpus=True))] == expected


@run
async def test_a_running_run_shows_the_restart_of_a_service():
    roles = "{trainer: {run: train}, judge: {service: true, restart: 1, run: serve}}"
    spec = from_yaml(f"tasks: {{rl: {{foreach: [a, b], env: {{VIRTUAL_DURATION: 1m}}, roles: {roles}}}}}")
    async with World().daemon() as daemon:
        workflow = (await submit(daemon, *spec.tasks)).workflow
        await anyio.sleep(1)
        assert [page.warning for page in await runs(daemon)] == [""]
        await leader_term(daemon).inbox.tell(ServiceRestarted(AttemptId(workflow, "rl", 1, 1), 1, 1, 0, "exit code 1"))
        await anyio.sleep(1)
        (warning,) = await warnings_in_lists(daemon)
        assert warning.startswith("rl[1]: replica 0 of gang role judge restarted once")


@run
async def test_every_list_names_a_metric_while_it_is_nan():
    async with World().daemon() as daemon:
        workflow = (await submit(daemon, lasting("train", "1m"))).workflow
        await anyio.sleep(1)
        for loss, warning in (("nan", "train: loss is NaN"), (0.5, "")):
            await daemon.engine.progress(AttemptId(workflow, "train", 0, 1), 0, {"loss": loss})
            assert await warnings_in_lists(daemon) == {warning}
