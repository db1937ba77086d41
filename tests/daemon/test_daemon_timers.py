"""Test that timers fire once, in order and by monotonic time, and that they can be rescheduled or cleared."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import anyio
from support.daemon.world import SimClock, World, lasting, pages, run, submit

from ffd.core.cluster.node_health import quarantine_timer
from ffd.core.effects import ClearTimers, SetTimer
from ffd.core.model import AttemptId, Timer, TimerKind
from ffd.core.reports import TimerFired
from ffd.core.spec import Timeouts
from ffd.daemon.execution.timers import LATE_EXIT_MS, Timers
from ffd.daemon.failpoints import Failpoints
from ffd.daemon.write_path.inbox import Inbox


class Harness:
    def __init__(self) -> None:
        self.clock = SimClock()
        self.inbox = Inbox(100_000, Failpoints())
        self.active_at_ms = 0
        self.unreported: set[AttemptId] = set()
        self.timers = Timers(self.clock, self.inbox, self.last_activity, None, self.unreported.__contains__)

    async def last_activity(self, attempt: AttemptId) -> int:
        return self.active_at_ms

    def set(self, name: str, delay_ms: int, kind: TimerKind = "run", workflow: int = 1) -> AttemptId:
        attempt = AttemptId(workflow, name, 0, 1)
        self.timers.set(SetTimer(Timer(kind, attempt), self.clock.wall_ms() + delay_ms))
        return attempt

    async def fired(self, count: int) -> list[TimerFired]:
        reports: list[TimerFired] = []
        while len(reports) < count:
            reports += [entry.given for entry in await self.inbox.take(count)]  # type: ignore[misc]
        return reports


@asynccontextmanager
async def running_timers() -> AsyncIterator[Harness]:
    harness = Harness()
    async with anyio.create_task_group() as group:
        group.start_soon(harness.timers.fire_all)
        group.start_soon(harness.timers.fire_idle)
        yield harness
        group.cancel_scope.cancel()


@run
async def test_timers_fire_in_deadline_order() -> None:
    async with running_timers() as harness:
        for name, delay_ms in (("c", 3_000), ("a", 1_000), ("b", 2_000), ("past", -5)):
            harness.set(name, delay_ms)
        start_ms = harness.clock.monotonic_ms()
        assert [report.timer.attempt.task for report in await harness.fired(4)] == ["past", "a", "b", "c"]
        assert harness.clock.monotonic_ms() - start_ms == 3_000
        assert len(harness.timers) == 0


@run
async def test_run_timeout_waits_for_the_report_of_a_success() -> None:
    async with running_timers() as harness:
        start_ms = harness.clock.monotonic_ms()
        ended, partly_ended, stuck = (harness.set(name, 1_000) for name in ("ended", "partly ended", "stuck"))
        harness.unreported |= {ended, partly_ended, stuck}
        running = harness.set("running", 120_500)
        assert (await harness.fired(1))[0].timer.attempt == running

        harness.unreported -= {ended, partly_ended}
        harness.timers.clear(ClearTimers(ended))
        for attempt, after_ms in ((partly_ended, 122_000), (stuck, 1_000 + LATE_EXIT_MS)):
            assert (await harness.fired(1))[0].timer.attempt == attempt
            assert round(harness.clock.monotonic_ms() - start_ms) == after_ms
        assert len(harness.timers) == 0


@run
async def test_rescheduled_timer_fires_once_and_cleared_timer_never_fires() -> None:
    async with running_timers() as harness:
        harness.set("moved", 1_000)
        harness.set("moved", 60_000)
        gone = harness.set("gone", 2_000)
        harness.set("gone", 2_000, "start")
        harness.timers.clear(ClearTimers(gone))
        start_ms = harness.clock.monotonic_ms()
        assert [report.timer.attempt.task for report in await harness.fired(1)] == ["moved"]
        assert harness.clock.monotonic_ms() - start_ms == 60_000
        assert len(harness.inbox) == 0


@run
async def test_clearing_a_workflow_removes_all_its_timers() -> None:
    async with running_timers() as harness:
        harness.set("a", 1_000)
        harness.timers.set(SetTimer(Timer("workflow", AttemptId(1, "", -1, 0)), harness.clock.wall_ms() + 1_000))
        harness.set("other", 5_000, workflow=2)
        harness.timers.clear(ClearTimers(AttemptId(1, "", -1, 0)))
        assert len(harness.timers) == 1
        assert [report.timer.attempt.workflow for report in await harness.fired(1)] == [2]
        harness.set("b", 1_000, workflow=3)
        harness.timers.forget(3)
        assert len(harness.timers) == 0


@run
async def test_each_node_has_a_separate_quarantine_timer() -> None:
    async with running_timers() as harness:
        for node, delay_ms in (("a", 1_000), ("b", 5_000)):
            harness.timers.set(SetTimer(quarantine_timer(node), harness.clock.wall_ms() + delay_ms))
        harness.timers.clear(ClearTimers(quarantine_timer("a").attempt))
        assert len(harness.timers) == 1
        assert [report.timer for report in await harness.fired(1)] == [quarantine_timer("b")]


@run
async def test_wall_clock_jump_does_not_move_timers() -> None:
    async with running_timers() as harness:
        harness.set("a", 10_000)
        harness.clock.wall_shift_ms = -3_600_000
        start_ms = harness.clock.monotonic_ms()
        await harness.fired(1)
        assert harness.clock.monotonic_ms() - start_ms == 10_000


@run
async def test_idle_timer_reports_the_last_activity() -> None:
    async with running_timers() as harness:
        harness.active_at_ms = 4_711
        harness.set("a", 10_000, "idle")
        assert [report.active_at_ms for report in await harness.fired(1)] == [4_711]


@run
async def test_idle_timer_restarts_after_a_wall_clock_jump() -> None:
    async with running_timers() as harness:
        harness.set("a", 10_000, "idle")
        harness.clock.wall_shift_ms = 3_600_000
        assert [report.active_at_ms for report in await harness.fired(1)] == [harness.clock.wall_ms()]


@run
async def test_cleared_timers_do_not_fill_the_heap() -> None:
    async with running_timers() as harness:
        keep = harness.set("keep", 60_000)
        for number in range(20_000):
            harness.timers.clear(ClearTimers(harness.set(f"t{number}", 50_000)))
        assert len(harness.timers) == 1
        assert len(harness.timers._heap) < 5_000
        assert [report.timer.attempt for report in await harness.fired(1)] == [keep]


@run
async def test_heartbeats_progress_and_logs_reset_the_idle_timeout() -> None:
    world = World()
    async with world.daemon() as daemon:
        accepted = await submit(daemon, lasting("a", "1h", timeouts=Timeouts(idle_ms=60_000)))
        await pages(daemon.engine.watch(accepted.workflow, "0.0"), "AttemptRunning")
        attempt = AttemptId(accepted.workflow, "a", 0, 1)
        for _ in range(5):
            await anyio.sleep(50)
            assert await daemon.engine.heartbeat(attempt, 0) == ""
        await anyio.sleep(50)
        await daemon.engine.progress(attempt, 0, {"step": 1})
        await anyio.sleep(50)
        await world.logs.write(attempt, 0, b"a line\n", world.clock.wall_ms())
        await anyio.sleep(59)
        assert (await daemon.engine.workflow(accepted.workflow)).state == "running"
        await anyio.sleep(2)
        assert (await daemon.engine.workflow(accepted.workflow)).state == "failed"
        assert "no log line" in (await daemon.engine.why(accepted.workflow)).headline
