"""What the daemon shows and decides for a gang with roles, in virtual time.

The service comes first in the file, so that no result can rely on rank 0 or on the request of the first replica.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext

import anyio
import msgspec
import pytest
from msgspec.structs import replace
from support.daemon.world import World, ended, leader_term, pages, run, submit

from ffd.cli.viewing.use_tables import item_section
from ffd.core.model import AttemptId, Item, Node
from ffd.core.pages import TaskPage
from ffd.daemon.app import Daemon
from ffd.daemon.backend.idle_report import idle_report
from ffd.display.details import describe_task
from ffd.errors import Refusal
from ffd.plugins.interfaces.use_samples import GpuUse, UseSample
from ffd.protocol.codec import from_proto, to_proto
from ffd.testing.builders import from_yaml
from ffd.views.gpu_map import rack_pages

RL = """
tasks:
  rl:
    timeout: {idle: IDLE}
    roles:
      rollout: {replicas: 2, service: true, resources: {gpus: 1}, run: serve}
      trainer: {replicas: 2, resources: {gpus: 4, cpus: 8}, env: {VIRTUAL_DURATION: 1h}, run: train}
      reward: {service: true, resources: {cpus: 2}, run: score}
"""
ATTEMPT, ROLLOUT, TRAINER, REWARD = AttemptId(1, "rl", 0, 1), 0, 2, 4
IDLE, BUSY = GpuUse(percent=0), GpuUse(percent=100)


@asynccontextmanager
async def running(idle: str = "2h") -> AsyncIterator[tuple[World, Daemon]]:
    world = World()
    world.cluster.nodes = {"n0": Node("n0", "H100", 16, cpu_millis=64_000)}
    deps = world.deps()
    settings = replace(deps.settings, daemon=replace(deps.settings.daemon, lease_ttl_ms=600_000))  # Renewals are slow.
    settings = replace(settings, telemetry=replace(settings.telemetry, loop_lag_ms=60_000))
    async with world.daemon(replace(deps, settings=settings)) as daemon:
        await daemon.entered.wait()
        await submit(daemon, *from_yaml(RL.replace("IDLE", idle)).tasks)
        with anyio.fail_after(60):
            await pages(daemon.engine.watch(1, "0.0"), "AttemptRunning")
        yield world, daemon


async def measure(daemon: Daemon, minutes: int, rollout: GpuUse, trainer: GpuUse) -> None:
    by_rank = [((rollout,), 100)] * 2 + [((trainer,) * 4, 6_000)] * 2 + [((), 1_500)]
    for _ in range(minutes):
        await anyio.sleep(60)
        for rank, (gpus, cpu_millis) in enumerate(by_rank):
            await daemon.engine.report_use(
                ATTEMPT, rank, UseSample(covered_ms=60_000, cpu_millis=cpu_millis, gpus=gpus)
            )


@run
async def test_each_role_has_its_own_ranks_request_and_use() -> None:
    async with running() as (world, daemon):
        term = leader_term(daemon)
        await measure(daemon, 3, IDLE, BUSY)
        (task,) = await daemon.engine.tasks(1)
        assert from_proto(TaskPage, to_proto(task)) == task
        assert [text for title, text in describe_task(task, [], 0) if title == "Gang role"] == [
            "rollout (service): ranks 0-1, each 1 GPU; on n0",
            "trainer: ranks 2-3, each 4 GPUs, 8 cpus; on n0",
            "reward (service): rank 4, 2 cpus; on n0",
        ]
        assert task.use.now.gpu_percent == 80  # 8 of 10 GPUs
        assert rack_pages(term.state, bool)[0].nodes[0].used_millis == {"default": 10_000}
        report = idle_report(term.state, term.idle_gpus, 1, bool)
        assert [(row.role, row.rank) for row in report.replicas] == [("rollout", 0), ("rollout", 1)]
        assert (report.allocated_gpus, report.idle_gpus, report.unmeasured_gpus) == (10, 2, 0)
        (item,) = await daemon.engine.items(1, "rl", history=True)
        assert "Replicas of trainer now\n  RANK" in (text := item_section(item, 0)) and "\n     3  100%" in text

        assert await ended(daemon, 1) == "succeeded" and not world.cluster.living()
        (task,) = await daemon.engine.tasks(1)
        uses = [(role.use.overall, role.use.requested_cpu_millis) for role in task.roles]
        assert [(use.gpu_percent, use.cpu_millis, request) for use, request in uses] == [
            (0, 100, 0),
            (100, 6_000, 8_000),
            (None, 1_500, 2_000),
        ]
        (row,) = (await daemon.engine.usage(0, world.clock.wall_ms() + 1)).rows
        assert (row.model, row.gpu_hours) == ("H100", pytest.approx(10, abs=0.01))
        assert (row.measured.gpu_hours, row.measured.idle_gpu_hours) == pytest.approx((0.5, 0.1), abs=0.001)


def test_the_use_of_a_gang_without_roles_is_stored_as_before() -> None:
    stored = {"use": [5, 1.0, 2, 3, 4, 5, 0, None]}
    assert msgspec.json.decode(msgspec.json.encode(msgspec.convert(stored, Item))) == stored


@run
async def test_a_gang_is_idle_only_if_the_gpus_of_all_roles_are() -> None:
    async with running() as (_, daemon):
        idle = leader_term(daemon).idle_gpus
        await measure(daemon, 3, BUSY, IDLE)
        assert idle.idle_ms(ATTEMPT) == 0
        await measure(daemon, 3, IDLE, IDLE)
        assert idle.idle_ms(ATTEMPT) == 180_000  # although the role without GPUs is working


@run
async def test_services_do_not_hide_a_hung_trainer() -> None:
    async with running(idle="5m") as (world, daemon):
        engine = daemon.engine

        async def work(minutes: int, rank: int) -> None:
            for _ in range(minutes):
                await world.logs.write(ATTEMPT, rank, b"a line\n", world.clock.wall_ms())
                await engine.heartbeat(ATTEMPT, rank)
                await engine.progress(ATTEMPT, rank, {"step": rank, f"rank_{rank}": 1})
                await anyio.sleep(60)

        await work(8, TRAINER + 1)
        await work(3, ROLLOUT)
        (item,) = await engine.items(1, "rl", history=True)
        assert item.progress == {"step": 3, "rank_3": 1, "rank_0": 1}
        assert world.clock.wall_ms() - max(item.activity.logged_at_ms, item.activity.progress_at_ms) == 240_000
        await anyio.sleep(61)
        assert (await engine.workflow(1)).cause.message.startswith("no log line")


@run
async def test_each_role_has_its_own_barriers() -> None:
    async with running() as (_, daemon):

        async def arrive(rank: int) -> tuple[int, int, bool]:
            return msgspec.structs.astuple(await daemon.engine.barrier(ATTEMPT, rank, "loaded", wait_ms=1))

        assert await arrive(TRAINER) == await arrive(ROLLOUT) == (1, 2, False)
        assert await arrive(REWARD) == (1, 1, True)
        leader_term(daemon).ephemeral.end_replica(ATTEMPT, REWARD, 0)  # This counts as an arrival only in its own role.
        assert await arrive(TRAINER) == (1, 2, False)
        assert await arrive(TRAINER + 1) == (2, 2, True)
        assert await arrive(ROLLOUT) == (1, 2, False)


@pytest.mark.parametrize("shape", ["gang: {%s}, run: x", "roles: {a: {run: x}, b: {%s, run: x}}"])
@pytest.mark.parametrize(
    ("launcher", "replicas", "runtime", "is_refused"),
    [
        ("ray", 2, "local", True),
        ("ray", 2, "kubernetes", True),
        ("mpi", 2, "local", True),
        ("mpi", 2, "kubernetes", False),
        ("ray", 1, "local", False),
        ("mpi", 1, "local", False),
        ("torchrun", 2, "local", False),
    ],
)
def test_a_barrier_that_cannot_pass_is_refused(
    shape: str, launcher: str, replicas: int, runtime: str, is_refused: bool
) -> None:
    async def check() -> None:
        world, fields = World(), shape % f"replicas: {replicas}, launcher: {launcher}"
        deps = world.deps()
        settings = replace(deps.settings, daemon=replace(deps.settings.daemon, runtime=runtime))
        async with world.daemon(replace(deps, settings=settings)) as daemon:
            await daemon.entered.wait()
            await submit(daemon, *from_yaml(f"tasks: {{rl: {{env: {{VIRTUAL_DURATION: 1h}}, {fields}}}}}").tasks)
            await pages(daemon.engine.watch(1, "0.0"), "AttemptRunning")
            first = int("roles" in shape)
            with pytest.raises(Refusal, match=f"launcher: {launcher}") if is_refused else nullcontext():
                for rank in range(first, first + replicas):
                    state = await daemon.engine.barrier(ATTEMPT, rank, "loaded", wait_ms=1)
                assert state.released

    run(check)()


@run
async def test_a_fan_out_does_not_show_the_request_of_one_item() -> None:
    text = """
    tasks:
      rl:
        foreach: [1, 3, 2]
        roles:
          a: {replicas: "${{ item }}", resources: {cpus: 2}, run: x}
          b: {resources: {gpus: "${{ item }}"}, run: x}
      plain: {foreach: [3, 2], gang: {replicas: "${{ item }}"}, run: x}
      equal: {foreach: [2, 2], gang: {replicas: "${{ item }}"}, run: x}
    """
    async with running() as (_, daemon):
        await submit(daemon, *from_yaml(text).tasks)
        assert await ended(daemon, 2) == "succeeded"
        facts = {page.name: describe_task(page, [], 0) for page in await daemon.engine.tasks(2)}
        assert {name: dict(each)["Replicas"] for name, each in facts.items()} == {
            "rl": "2 to 4, depending on the item",
            "plain": "2 to 3, depending on the item",
            "equal": "2",
        }
        assert [text for title, text in facts["rl"] if title == "Gang role"] == [
            "a: per item, each 2 cpus",
            "b: per item, each with its item's resources",
        ]
        item = (await daemon.engine.items(2, "rl"))[1]
        assert [(role.replicas, role.request) for role in item.roles] == [(3, "2 cpus"), (1, "3 GPUs")]
