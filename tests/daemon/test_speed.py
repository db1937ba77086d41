"""Test the seconds per step, and the warning about a restart that runs the same steps more slowly."""

import random
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import anyio
import anyio.to_thread
import pytest
from msgspec.structs import replace
from support.daemon.world import World, leader_term, run

from ffd.core import events as ev
from ffd.core.commands import Restart
from ffd.core.model import AttemptId, Node, Place
from ffd.core.pages import ItemPage
from ffd.daemon.execution.metric_watch import MetricWatch
from ffd.daemon.execution.step_times import KEPT_POINTS_COUNT, StepTimes
from ffd.daemon.offline.fsck import check
from ffd.daemon.series.compaction import compact
from ffd.daemon.series.curves import AttemptCurves, StoredBatch
from ffd.display.details import describe_item
from ffd.plugins.runtime.virtual.runtime import VirtualCluster
from ffd.plugins.store.memory import MemoryStore
from ffd.protocol.series_shapes import PointBatch
from ffd.testing.builders import from_yaml, submit
from ffd.views.attempts import Histories

WORKFLOW = "name: llm\ntasks: {a: {run: x, gang: 2, resources: {gpus: 1}, env: {VIRTUAL_DURATION: 20h}}}"


@pytest.fixture(autouse=True)
def without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep virtual time from passing while a thread works."""

    async def run_sync(function: Callable[..., Any], *args: Any, **options: Any) -> Any:
        return function(*args)

    monkeypatch.setattr(anyio.to_thread, "run_sync", run_sync)


class MemorySeries:
    warning = ""

    def __init__(self) -> None:
        self.batches: dict[int, list[StoredBatch]] = defaultdict(list)
        self.reads: Counter[int] = Counter()
        self.is_down = False

    async def append(self, attempt: AttemptId, batch: StoredBatch) -> None:
        self.batches[attempt.attempt].append(batch)

    async def read(self, attempt: AttemptId) -> AttemptCurves:
        if self.is_down:
            raise OSError("the disk is gone")
        self.reads[attempt.attempt] += 1
        return AttemptCurves(self.batches[attempt.attempt], 10)


class Training:
    """Plays a gang of two on four nodes. Both ranks report each step."""

    def __init__(self) -> None:
        self.world = World()
        nodes = tuple(Node(f"n{number}", gpu_count=1, cpu_millis=64_000, slot_count=8) for number in range(4))
        self.world.cluster = VirtualCluster(nodes)
        self.series = MemorySeries()
        self.attempt = 0

    @asynccontextmanager
    async def leader(self) -> AsyncIterator[Training]:
        async with self.world.daemon(replace(self.world.deps(), series=self.series)) as self.daemon:
            if not self.attempt:
                await self._start(submit(from_yaml(WORKFLOW)))
            yield self

    async def restart(self, **fields: Any) -> None:
        await self._start(Restart(workflow=1, **fields))

    async def _start(self, command: Any) -> None:
        await leader_term(self.daemon).inbox.ask(command)
        self.attempt += 1
        while ((page := await self.page()).attempt, page.state) != (self.attempt, "running"):
            await anyio.sleep(1)

    async def train(self, first: int, last: int, step_s: float, growth_s: float = 0) -> None:
        for step in range(first, last + 1):
            await anyio.sleep(step_s + growth_s * step)
            batch = PointBatch(at_ms=0, steps=[step], offsets_ms=[0], values={"loss": [1.0]})
            for rank in (1, 0):
                await self.daemon.engine.record_points(AttemptId(1, "a", 0, self.attempt), rank, batch)

    async def page(self) -> ItemPage:
        return (await self.daemon.engine.items(1, "a"))[0]

    async def warnings_count(self) -> int:
        store = MemoryStore(self.world.database)
        assert await check(store) == []
        events = [event for entry in await store.read_story((0, 0), 1, 10_000) for event in entry.events]
        assert not any(isinstance(event, ev.DoubtRaised) for event in events)
        return sum(isinstance(event, ev.AttentionNeeded) for event in events)


@run
async def test_the_speed_at_the_start_outlives_a_takeover() -> None:
    async with Training().leader() as training:
        await training.train(1, 2, 90)  # compilation
        await training.train(3, 30, 1)
        await training.train(31, 40, 23)
        assert ("Speed", "23s per step now, 1s at the attempt's start") in describe_item(await training.page(), 0)
        assert not training.series.reads
    async with training.leader():
        training.series.is_down = True
        await training.train(41, 50, 5)
        assert ("Speed", "5s per step now") in describe_item(await training.page(), 0)
        training.series.is_down = False
        for _ in range(3):
            assert ("Speed", "5s per step now, 1s at the attempt's start") in describe_item(await training.page(), 0)
        assert training.series.reads == {1: 1}
        assert await training.warnings_count() == 0


@run
async def test_a_slow_restart_names_its_new_node_until_the_speed_returns() -> None:
    async with Training().leader() as training:
        await training.train(1, 100, 2)
        await training.restart(without=("n1",))
        await training.restart()  # an attempt without steps
        await training.train(61, 85, 2.5)
        assert not (await training.page()).warning
    async with training.leader():
        await training.train(86, 160, 2.5)
        warning = (await training.page()).warning
        assert "took 2.5s each in attempt 3, and 2s in attempt 1; new nodes: n2; " in warning
        assert warning.endswith("`ffd restart llm.1/a --without n2`")
        assert training.series.reads[1] == 2  # once by each leader
    async with training.leader():
        await training.restart()
        await training.train(111, 170, 2.3)
        assert (await training.page()).warning == warning
        await training.train(171, 185, 2)
        assert not (await training.page()).warning
        assert await training.warnings_count() == 1


@pytest.mark.parametrize(
    ("earlier", "later", "count"),
    [
        pytest.param([(1, 100, 2)], [(51, 120, 2.5)], 1, id="25% slower"),
        pytest.param([(1, 100, 2)], [(51, 120, 2.38)], 0, id="19% slower"),
        pytest.param([(1, 100, 2)], [(81, 160, 4)], 0, id="few repeated steps"),
        pytest.param([(1, 100, 1, 0.2)], [(51, 200, 1, 0.2)], 0, id="growing work"),
        pytest.param([(1, 100, 2)], [(51, 70, 9), (71, 120, 2)], 0, id="cold caches"),
        pytest.param([(1, 60, 1), (1, 60, 3)], [(1, 60, 3)], 0, id="steps of each epoch"),
    ],
)
def test_only_the_same_steps_are_compared(earlier: list[Any], later: list[Any], count: int) -> None:
    async def scenario() -> None:
        async with Training().leader() as training:
            for phases in (earlier, later):
                for phase in phases:
                    await training.train(*phase)
                await training.restart()
            assert await training.warnings_count() == count

    run(scenario)()


@run
async def test_a_new_definition_ends_the_warning_and_gets_none() -> None:
    async with Training().leader() as training:
        await training.train(1, 200, 1)
        training.series.batches[1] = compact(training.series.batches[1], 10, 20)
        await training.restart()
        await training.train(101, 150, 2)
        assert (await training.page()).warning.endswith("1s in attempt 1, on the same nodes")
        await training.restart(spec=from_yaml(WORKFLOW.replace("run: x", "run: y")))
        await training.train(101, 150, 4)
        assert not (await training.page()).warning
        assert await training.warnings_count() == 1


def test_an_elastic_gang_is_compared_only_at_the_same_size() -> None:
    history = Histories("a", range(1))
    for number, size in enumerate([4, 2, 4], 1):
        history.note(0, [ev.ItemAdmitted(AttemptId(1, "a", 0, number), (Place("n0"),) * size)])
    assert [history.is_same_work(0, 1, later) for later in (2, 3, 4)] == [False, True, False]


@pytest.mark.parametrize("seed", range(20))
def test_bursts_and_pauses_do_not_change_the_speed(seed: int) -> None:
    rng = random.Random(seed)
    step_ms = rng.choice([20, 300, 7_000])
    attempts = [StepTimes(), StepTimes()]
    for times in attempts:
        burst = rng.choice([1, 7, 20])
        times.extend((step, step // burst * burst * step_ms + step // 700 * 600_000) for step in range(3_000))
        assert [times.start_step_s, times.step_s] == pytest.approx([step_ms / 1000] * 2)
        assert len(times.steps) <= KEPT_POINTS_COUNT
    compared = attempts[1].compare(attempts[0])
    assert compared and compared.step_s == pytest.approx(compared.earlier_step_s)


@pytest.mark.parametrize("step_ms", [90, 410, 600, 1_400, 1_600, 2_400, 2_600, 7_500])
def test_a_log_that_is_polled_every_second_gives_the_right_speed(step_ms: int) -> None:
    times = StepTimes()
    times.extend((step, step * step_ms // 1_003 * 1_003) for step in range(500))
    assert [times.start_step_s, times.step_s] == pytest.approx([step_ms / 1000] * 2, rel=0.05)


def test_the_most_frequent_metric_gives_the_speed() -> None:
    watch = MetricWatch(10)
    for step in range(100):
        points = {"accuracy": step // 10, "loss": step} if step % 10 == 0 else {"loss": step}
        for name, number in points.items():
            watch.add(0, PointBatch(at_ms=2_000 * step, steps=[number], offsets_ms=[0], values={name: [1.0]}))
    assert (watch.times.start_step_s, watch.times.step_s, watch.times.is_comparable) == (2, 2, True)
