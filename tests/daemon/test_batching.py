"""Test that the controller's batches grow under pressure."""

import time

import anyio
import pytest
from support.daemon.world import World, leader_term, run

from ffd.core import step
from ffd.core.reports import RecordsQueued
from ffd.daemon.clock import SystemClock, cpu_clock
from ffd.daemon.write_path.controller import BatchSizer


def settled(input_ms: float, scheduler_ms: float = 0, limit_count: int = 1_000) -> BatchSizer:
    sizer = BatchSizer(limit_count)
    for _ in range(100):
        sizer.took(sizer.max_inputs, scheduler_ms + input_ms * sizer.max_inputs, scheduler_ms)
    return sizer


@pytest.mark.parametrize("scheduler_ms", [0, 2, 12, 500])
def test_slow_scheduler_does_not_shrink_batches(scheduler_ms: float) -> None:
    sizer = settled(0.05, scheduler_ms)
    assert sizer.max_inputs == pytest.approx(200, abs=1)
    assert sizer.min_inputs_while_busy == pytest.approx(min(200, max(2, scheduler_ms) / 0.05), abs=1)


def test_batches_grow_with_the_backlog_up_to_a_limit() -> None:
    sizes = [settled(0.1)._size_for(backlog) for backlog in (0, 400, 1_000, 1_600, 10_000)]
    assert sizes == pytest.approx([100, 100, 250, 400, 400], abs=1)
    assert settled(0.1, limit_count=150)._size_for(10_000) == 150


def test_time_without_a_cpu_does_not_count() -> None:
    cpu_ms = cpu_clock(SystemClock())
    before_ms = cpu_ms()
    time.sleep(0.2)
    assert 0 <= cpu_ms() - before_ms < 100


@pytest.mark.skipif(not step.__file__.endswith(".py"), reason="a compiled module cannot be patched")
@run
async def test_controller_takes_large_batches_although_every_step_schedules_for_long() -> None:
    schedule, handle, cpu_ms, sizes = step._schedule, step.HANDLE[RecordsQueued], [0.0], [0]
    backlogs = []

    def slow_schedule(context):
        cpu_ms[0] += 50
        sizes.append(0)
        backlogs.append(context.state.ready_queue.has_input_backlog)
        return schedule(context)

    def timed_handle(context, report):
        cpu_ms[0] += 0.1
        sizes[-1] += 1
        handle(context, report)

    async with World().daemon() as daemon:
        await anyio.sleep(1)
        term = leader_term(daemon)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(step, "_schedule", slow_schedule)
            patch.setitem(step.HANDLE, RecordsQueued, timed_handle)
            patch.setattr(term.controller, "_cpu_ms", lambda: cpu_ms[0])
            await term.inbox.report([RecordsQueued()] * 8_000)
            await anyio.sleep(1)
    assert sum(sizes) == 8_000 and sizes[10] == pytest.approx(400, abs=10) and len(sizes) < 35
    assert backlogs == [True] * (len(backlogs) - 1) + [False]
