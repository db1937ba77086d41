"""Test the values of the metrics by tenant, their limit and who can see them."""

import math

import anyio
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families
from support.daemon.world import World, ended, failing, lasting, run, submit

from ffd.core.commands import SetQuota
from ffd.core.model import AttemptId
from ffd.core.reports import CheckpointReported
from ffd.core.spec import Checkpoint, Resources, Retry, Timeouts
from ffd.host.config.settings import Settings, Telemetry


async def scrape(daemon, is_visible=lambda project: True):
    """Return {(name, label values...): value}, with the labels sorted by name."""
    families = text_string_to_metric_families(await daemon.engine.tenant_metrics(is_visible))
    samples = [sample for family in families for sample in family.samples]
    return {(sample.name, *(value for _, value in sorted(sample.labels.items()))): sample.value for sample in samples}


@run
async def test_waits_gpus_and_failures_are_counted_by_tenant():
    async with World(gpu_count=8).daemon() as daemon:
        await submit(daemon, lasting("a", "10m", resources=Resources(gpu_count=8)), project="x")
        flaky = replace(failing("b"), resources=Resources(gpu_count=1), retry=Retry(max_count=1, backoff_ms=120_000))
        second = await submit(daemon, flaky, project="y")
        await anyio.sleep(60)
        values = await scrape(daemon)
        assert values["ffd_tenant_gpus", "", "x"] == 8 and values["ffd_tenant_pending_items", "y"] == 1
        assert values["ffd_tenant_failed_attempts_total", "error", "y"] == 0
        await ended(daemon, second.workflow)
        values = await scrape(daemon)
        assert values["ffd_tenant_failed_attempts_total", "error", "y"] == 2
        assert values["ffd_tenant_ended_workflows_total", "failed", "y"] == 1
        buckets = [values["ffd_tenant_queue_wait_seconds_bucket", bound, "y"] for bound in ("1.0", "300.0", "900.0")]
        assert buckets == [1, 1, 2]  # the retry's backoff is not a wait in the queue
        assert round(values["ffd_tenant_queue_wait_seconds_sum", "y"]) == 600


@run
async def test_gpu_time_is_counted_while_an_attempt_runs_and_agrees_with_the_task_page():
    async with World(gpu_count=8).daemon() as daemon:
        await submit(daemon, lasting("a", "10m", resources=Resources(gpu_count=8)), project="x")
        slow = lasting("b", "10m", resources=Resources(gpu_count=2), timeouts=Timeouts(run_ms=300_000))
        second = await submit(daemon, slow, project="y")
        await anyio.sleep(60)
        assert round((await daemon.engine.tasks(second.workflow))[0].time.waiting_ms / 1000) == 60
        assert round((await scrape(daemon))["ffd_tenant_gpu_seconds_total", "x"] / 8) == 60
        await ended(daemon, second.workflow)
        values, time = await scrape(daemon), (await daemon.engine.tasks(second.workflow))[0].time
        assert (round(time.waiting_ms / 1000), round(time.lost_ms / 1000), time.failures) == (600, 300, {"timeout": 1})
        parts = {"waiting": time.waiting_ms, "starting": time.starting_ms, "failed": time.lost_ms, "preempted": 0}
        for part, part_ms in parts.items():
            assert values[f"ffd_tenant_{part}_gpu_seconds_total", "y"] == 2 * part_ms / 1000


@run
async def test_reported_values_are_limited_per_tenant_and_hidden_from_other_tenants():
    world = World()
    async with world.daemon(
        replace(world.deps(), settings=Settings(telemetry=Telemetry(task_series_count=3)))
    ) as daemon:
        for project in ("x/one", "x/two", "y"):
            accepted = await submit(daemon, lasting("a", "10m"), project=project)
            await anyio.sleep(1)
            await daemon.engine.progress(AttemptId(accepted.workflow, "a", 0, 1), 0, {'a"\n': 10**400, "loss": "nan"})
        values = await scrape(daemon)
        assert [values["ffd_task_metrics_dropped", project] for project in ("x/one", "x/two", "y")] == [0, 1, 0]
        assert values["ffd_task_metric", "0", 'a"\n', "a", "y", "wf.1"] == math.inf
        assert math.isnan(values["ffd_task_metric", "0", "loss", "a", "y", "wf.1"])
        assert "x/" not in await daemon.engine.tenant_metrics(lambda project: project == "y")


@run
async def test_a_budget_shows_its_use_only_to_its_tenant():
    async with World(gpu_count=8).daemon() as daemon:
        await daemon.engine.ask(SetQuota(tenant="x", changes={"gpu-hours/month": {"nominal": 2_000}}))
        await submit(daemon, lasting("a", "10m", resources=Resources(gpu_count=8)), project="x/one")
        await anyio.sleep(60)
        values = await scrape(daemon)
        assert values["ffd_tenant_budget_gpu_seconds", "month", "x"] == 7_200
        assert round(values["ffd_tenant_budget_used_gpu_seconds", "month", "x"] / 8) == 60
        assert not await scrape(daemon, lambda project: project == "y")


@run
async def test_a_run_that_waits_for_its_budget_is_not_stalled():
    async with World(gpu_count=16).daemon() as daemon:
        await daemon.engine.ask(SetQuota(tenant="x", changes={"gpu-hours/month": {"nominal": 200, "preempt": 1}}))
        training = lasting(
            "a", "2h", resources=Resources(gpu_count=8), checkpoint=Checkpoint(), retry=Retry(window_ms=1)
        )
        accepted = await submit(daemon, training, project="x")
        await anyio.sleep(60)
        await daemon.engine.tell(CheckpointReported(AttemptId(accepted.workflow, "a", 0, 1), {"step": 1}))
        await anyio.sleep(300)
        assert ("ffd_tenant_stalled_seconds", "x", "wf.1") not in await scrape(daemon)

        await submit(daemon, lasting("b", "1s", resources=Resources(gpu_count=8)), project="x/new")
        await anyio.sleep(300)
        await daemon.engine.ask(SetQuota(tenant="x", changes={"gpu-hours/month": {"nominal": 100_000}}))
        await anyio.sleep(90)
        values = await scrape(daemon)
        assert round(values["ffd_tenant_stalled_seconds", "x", "wf.1"]) == 90
        for project, count in (("x", 2), ("x/new", 1)):
            assert values["ffd_tenant_queue_wait_seconds_bucket", "10.0", project] == count


@run
async def test_a_run_that_stops_saving_is_stalled():
    async with World().daemon() as daemon:
        accepted = await submit(
            daemon, lasting("a", "2h", checkpoint=Checkpoint(), retry=Retry(window_ms=1)), project="x"
        )
        saved = CheckpointReported(AttemptId(accepted.workflow, "a", 0, 1), {"step": 1})
        series = "ffd_tenant_stalled_seconds", "x", "wf.1"
        await anyio.sleep(60)
        await daemon.engine.tell(saved)
        await anyio.sleep(360)
        assert round((await scrape(daemon))[series]) == 300 and series not in await scrape(daemon, "y".__eq__)
        await daemon.engine.tell(saved)
        assert series not in await scrape(daemon)
