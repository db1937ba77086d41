"""Check a budget against an independent count, while daemons crash and take over and a month ends (invariant S31)."""

import asyncio
from random import Random

import anyio
import pytest
from support import effort

from ffd.core import events as ev
from ffd.core.commands import SetQuota
from ffd.core.spec import Checkpoint
from ffd.errors import Unavailable
from ffd.plugins.support.simulated_task import Behaviour
from ffd.testing.builders import gpus, spec, submit, task
from ffd.testing.histories import NODES, _supervise
from ffd.testing.simloop import simulate
from ffd.testing.simulation import World, crash_somewhere, state_faults

pytestmark = pytest.mark.safety

SECOND, MINUTE = 1_000, 60_000
NEW_MONTH_MS = 1_801_440_000_000  # 2027-02-01
SPAN_MS = 6 * MINUTE  # how much of each month is simulated
GRACE_MS = 10 * SECOND
TASK_GPUS = 2
BUDGET_GPU_MS = 12 * MINUTE
DURATIONS_MS = {"train": 60 * MINUTE, "short": 20 * SECOND}


def behave(launch, rank):
    return Behaviour(DURATIONS_MS[launch.attempt.task], ignores_term=True)


class BudgetWorld(World):
    def __init__(self, seed):
        super().__init__(seed, NODES, behave)
        self.loop._start_at_ms = NEW_MONTH_MS - SPAN_MS
        self.spans = {}  # the start and end of each attempt
        self.thresholds = []
        self.leaders = {}  # the leader's name at each second, or None

    def record_commit(self, batch):
        for event in batch.events if batch.number > self.recorded else ():
            if isinstance(event, ev.ItemAdmitted):
                self.spans[event.attempt] = [batch.at_ms, NEW_MONTH_MS + SPAN_MS]
            elif isinstance(event, ev.AttemptEnded):
                self.spans[event.attempt][1] = batch.at_ms
            elif isinstance(event, ev.BudgetReached):
                self.thresholds.append(event.percent)
        super().record_commit(batch)

    def spent_at_ms(self, since_ms):
        for at_ms in range(since_ms, since_ms + SPAN_MS, 100):
            held_ms = sum(max(0, min(end, at_ms) - max(start, since_ms)) for start, end in self.spans.values())
            if TASK_GPUS * held_ms >= BUDGET_GPU_MS:
                return at_ms
        raise AssertionError("the budget was never spent")


async def submit_work(world, random):
    change = {"nominal": BUDGET_GPU_MS // 3_600, "preempt": 1}
    await world.call(lambda engine: engine.ask(SetQuota(tenant="lab", changes={"gpu-hours/month": change})))
    train = task("train", resources=gpus(TASK_GPUS), checkpoint=Checkpoint(grace_ms=GRACE_MS))
    for number in range(60):
        document = spec(train if number < 3 else task("short", resources=gpus(TASK_GPUS)))
        command = submit(document, project=random.choice(("lab/a", "lab/b")), key=f"k{number}")
        await world.call(lambda engine, command=command: engine.ask(command))
        await asyncio.sleep(random.uniform(0, 25))


async def disturb(world, random):
    while world.loop.now_ms() < NEW_MONTH_MS + SPAN_MS:
        await asyncio.sleep(1)
        try:
            leader = world.process()
        except Unavailable:
            world.leaders[world.loop.now_ms()] = None
            continue
        world.leaders[world.loop.now_ms()] = leader.name
        fault = random.randrange(300)
        if fault < 8:
            world.faults += state_faults(world)
            leader.kill()
        elif fault < 12:
            crash_somewhere(leader, random)
        elif fault < 16:
            leader.pause(12)
        elif fault == 16 and list(world.leaders.values())[-180:].count(None) < 60:
            for process in world.processes:
                process.pause(80)


async def play(seed):
    world = BudgetWorld(seed)
    async with anyio.create_task_group() as group:
        for name in ("alpha", "beta"):
            _supervise(world, group, name)()
        group.start_soon(submit_work, world, Random(f"work-{seed}"))
        await disturb(world, Random(f"faults-{seed}"))
        world.stopped = True
        for process in world.processes:
            process.kill()
        group.cancel_scope.cancel()
    assert await world.audit() == []
    return world


def delays_ms(world, since_ms):
    """Return how long after the budget was spent a task last started, and how long a training ran on under a leader."""
    spent_ms = world.spent_at_ms(since_ms)
    spans = {attempt: span for attempt, span in world.spans.items() if since_ms <= span[0] < since_ms + SPAN_MS}
    stopped_ms = max(end for attempt, (_, end) in spans.items() if attempt.task == "train")
    outage_ms = SECOND * sum(spent_ms <= at_ms <= stopped_ms and not name for at_ms, name in world.leaders.items())
    return max(start for start, _ in spans.values()) - spent_ms, stopped_ms - spent_ms - outage_ms


@effort.each_seed(range(3), fresh=20)
def test_a_budget_holds_across_takeovers_and_the_end_of_a_month(seed):
    world = simulate(play(seed), seed)
    assert world.thresholds == [80, 100, 80, 100] and len(set(world.leaders.values())) > 4
    for since_ms in (NEW_MONTH_MS - SPAN_MS, NEW_MONTH_MS):
        start_ms, overrun_ms = delays_ms(world, since_ms)
        assert start_ms <= MINUTE and overrun_ms <= MINUTE + GRACE_MS
