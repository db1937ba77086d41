"""Test `timeout.step` and the warning about NaN, in a daemon on virtual time."""

import anyio
import pytest
from msgspec.structs import replace
from support.daemon.world import World, lasting, pages, run, submit

from ffd.core.model import AttemptId, Node
from ffd.core.spec import Timeouts
from ffd.plugins.ports import ListQuery
from ffd.plugins.runtime.virtual.runtime import VirtualCluster
from ffd.portable.keepalive import MAX_UNHEARD_MS, WAITING_NOTICE


async def started(daemon) -> AttemptId:
    accepted = await submit(daemon, lasting("a", "1h", timeouts=Timeouts(step_ms=60_000)))
    await pages(daemon.engine.watch(accepted.workflow, "0.0"), "AttemptRunning")
    return AttemptId(accepted.workflow, "a", 0, 1)


async def failure_after(daemon, seconds: int) -> str:
    await anyio.sleep(seconds)
    cause = (await daemon.engine.workflow(1)).cause
    return cause.message if cause else ""


@run
async def test_only_a_new_step_postpones_the_timeout() -> None:
    world = World()
    async with world.daemon() as daemon:
        attempt = await started(daemon)
        await daemon.engine.progress(attempt, 0, {"status": "loading"})
        assert not await failure_after(daemon, 200)
        for step in (0, 9, 1, 2):  # the second epoch counts from 1
            await daemon.engine.progress(attempt, 0, {"step": step})
            assert not await failure_after(daemon, 59)
        await daemon.engine.progress(attempt, 0, {"step": 2, "loss": 1})
        await daemon.engine.heartbeat(attempt, 0)
        await world.logs.write(attempt, 0, b"still waiting\n", world.clock.wall_ms())
        assert await failure_after(daemon, 2) == "no new step for 1m"


@run
async def test_storing_artifacts_is_no_stall() -> None:
    async with World().daemon() as daemon:
        attempt = await started(daemon)
        await daemon.engine.progress(attempt, 0, {"step": 1})
        await daemon.engine.report_phase(attempt, 0, "storing artifact model", {})
        assert not await failure_after(daemon, 200)


class WorldWithPoints(World):
    """A world that is its own series store, and remembers only which attempts have points."""

    with_points: tuple[AttemptId, ...] = ()

    def deps(self, *args, **options):
        return replace(super().deps(*args, **options), series=self)

    async def version(self, attempt: AttemptId) -> object:
        return 1 if attempt in self.with_points else None


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_new_leader_stops_a_hung_program_but_not_one_that_is_loading(has_begun: bool) -> None:
    async def scenario() -> None:
        world = WorldWithPoints()
        async with world.daemon() as daemon:
            attempt = await started(daemon)
            world.with_points = (attempt,) if has_begun else ()
        await anyio.sleep(100)
        async with world.daemon() as daemon:
            assert not await failure_after(daemon, 85)
            assert bool(await failure_after(daemon, 10)) == has_begun

    run(scenario)()


@run
async def test_a_list_names_a_metric_while_it_is_nan() -> None:
    async with World().daemon() as daemon:
        attempt = await started(daemon)
        for loss, warning in (("nan", "a: loss is NaN"), (0.5, "")):
            await daemon.engine.progress(attempt, 0, {"best": "inf", "loss": loss})
            assert [page.warning for page in await daemon.engine.workflows(ListQuery())] == [warning]


async def pass_time(world: World, daemon, attempt: AttemptId, seconds: int, *, is_heard: bool, prints: bool) -> str:
    """Let the task run without a new step. Return why it was stopped, or ""."""
    for _ in range(seconds):
        if is_heard:
            await daemon.engine.report_phase(attempt, 0, "keepalive", {})
        if prints:
            await world.logs.write(attempt, 0, b"a line\n", world.clock.wall_ms())
        if failure := await failure_after(daemon, 1):
            return failure
    return ""


@pytest.mark.parametrize("outage_s", [20, 59, 61, 118, 700])
def test_the_period_starts_again_after_an_outage(outage_s: int) -> None:
    async def scenario() -> None:
        world = World()
        async with world.daemon() as daemon:
            attempt = await started(daemon)
            await daemon.engine.progress(attempt, 0, {"step": 1})
            assert not await pass_time(world, daemon, attempt, 30, is_heard=True, prints=True)
            assert not await pass_time(world, daemon, attempt, outage_s, is_heard=False, prints=True)
            assert not await pass_time(world, daemon, attempt, 59, is_heard=True, prints=True)
            assert await pass_time(world, daemon, attempt, 3, is_heard=True, prints=True)

    run(scenario)()


@run
async def test_a_frozen_replica_is_stopped() -> None:
    world = World()
    async with world.daemon() as daemon:
        attempt = await started(daemon)
        await daemon.engine.progress(attempt, 0, {"step": 1})
        await pass_time(world, daemon, attempt, 1, is_heard=True, prints=True)
        assert await failure_after(daemon, 61) == "no new step for 1m"


@run
async def test_a_keepalive_is_no_activity() -> None:
    world = World()
    async with world.daemon() as daemon:
        await submit(daemon, lasting("a", "1h", timeouts=Timeouts(idle_ms=60_000)))
        await anyio.sleep(1)
        assert await pass_time(world, daemon, AttemptId(1, "a", 0, 1), 61, is_heard=True, prints=False)


@pytest.mark.parametrize("hangs", [False, True])
def test_an_unreadable_log_is_no_silence(hangs: bool) -> None:
    async def touched_at_ms(attempt: AttemptId) -> int:
        if not hangs:
            raise OSError("stale file handle")
        await anyio.sleep(100)
        return 0

    async def scenario() -> None:
        world = World()
        world.logs.touched_at_ms = touched_at_ms
        async with world.daemon() as daemon:
            await submit(daemon, lasting("a", "1h", timeouts=Timeouts(idle_ms=60_000)))
            assert not await failure_after(daemon, 170)
            del world.logs.touched_at_ms
            assert await failure_after(daemon, 61)

    run(scenario)()


@run
async def test_a_log_that_has_disappeared_is_no_silence() -> None:
    world = World()
    attempt = AttemptId(1, "a", 0, 1)
    async with world.daemon() as daemon:
        await submit(daemon, lasting("a", "1h", timeouts=Timeouts(idle_ms=60_000)))
        assert not await pass_time(world, daemon, attempt, 70, is_heard=False, prints=True)
        await world.logs.remove(1)
        assert not await failure_after(daemon, 300)
        assert not await pass_time(world, daemon, attempt, 1, is_heard=False, prints=True)
        assert await failure_after(daemon, 61)


@run
async def test_the_notice_of_the_sdk_postpones_the_timeout_without_a_wrapper() -> None:
    world = World()
    async with world.daemon() as daemon:
        attempt = await started(daemon)
        await daemon.engine.progress(attempt, 0, {"step": 1})
        for _ in range(10):
            await world.logs.write(attempt, 0, f"ffd: {WAITING_NOTICE}\n".encode(), world.clock.wall_ms())
            assert not await failure_after(daemon, 30)
        assert await pass_time(world, daemon, attempt, 120, is_heard=False, prints=True) == "no new step for 1m"


def world_of_three_nodes() -> World:
    world = World()
    world.cluster = VirtualCluster(tuple(Node(f"n{number}", cpu_millis=64_000, slot_count=1) for number in range(3)))
    return world


@pytest.mark.slow
@pytest.mark.parametrize("hears_others", [False, True])
@pytest.mark.parametrize("timeouts", [Timeouts(idle_ms=60_000), Timeouts(step_ms=60_000)])
def test_a_cut_off_hang_is_stopped_at_the_limit_if_other_nodes_are_heard(
    timeouts: Timeouts, hears_others: bool
) -> None:
    async def scenario() -> None:
        world = world_of_three_nodes()
        hung, other = AttemptId(1, "a", 0, 1), AttemptId(1, "b", 0, 1)
        async with world.daemon() as daemon:
            await submit(daemon, lasting("a", "9h", timeouts=timeouts), lasting("b", "9h"))
            await anyio.sleep(1)
            await daemon.engine.progress(hung, 0, {"step": 1})
            await daemon.engine.report_phase(hung, 0, "keepalive", {})
            for passed_ms in range(0, MAX_UNHEARD_MS + 140_000, 20_000):
                if hears_others:
                    await daemon.engine.report_phase(other, 0, "keepalive", {})
                if passed_ms <= MAX_UNHEARD_MS + 20_000 or timeouts.step_ms:
                    await world.logs.write(hung, 0, b"cannot reach the daemon\n", world.clock.wall_ms())
                if failure := await failure_after(daemon, 20):
                    break
            assert passed_ms > MAX_UNHEARD_MS
            assert bool(failure) == hears_others

    run(scenario)()


@run
async def test_a_leader_is_degraded_while_most_reporting_tasks_are_silent() -> None:
    async with World().daemon() as daemon:
        await submit(daemon, *(lasting(name, "10m") for name in "abcde"))
        await anyio.sleep(1)

        async def problem_after_hearing(names: str) -> str:
            await anyio.sleep(100)
            for name in names:
                await daemon.engine.report_phase(AttemptId(1, name, 0, 1), 0, "keepalive", {})
            return daemon.engine.require_leader().problems().get("silent-tasks", "")

        assert not await problem_after_hearing("abcd")
        assert not await problem_after_hearing("ab")
        assert "from 3 of 4 tasks" in await problem_after_hearing("a")
        assert not daemon.engine.blocking_problem()
        assert not await problem_after_hearing("abc")
        assert "from 4 of 4 tasks" in await problem_after_hearing("")
        assert not await problem_after_hearing("")  # They have ended.
