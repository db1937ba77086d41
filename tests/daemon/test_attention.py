"""Test the warnings of training that needs attention, in a daemon on virtual time."""

import random
from collections.abc import Iterable

import anyio
import pytest
from msgspec.structs import replace
from support.daemon.world import World, ended, leader_term, run, submit, task

from ffd.cli.viewing.show import workflow_columns
from ffd.core.commands import Restart, Resume
from ffd.core.events import AttentionNeeded
from ffd.core.model import AttemptId, Cause, Item
from ffd.core.reports import AttentionChecked
from ffd.core.row_parts.item_progress import Attention
from ffd.core.spec import Checkpoint, Retry, Timeouts
from ffd.daemon.execution.metric_watch import MetricWatch
from ffd.daemon.offline.fsck import check
from ffd.plugins.ports import ListQuery
from ffd.plugins.store.memory import MemoryStore
from ffd.protocol.series_shapes import PointBatch
from ffd.tui import lists

NANS = ["nan"] * 5
LONG_RUN = {"checkpoint": Checkpoint(), "retry": Retry(window_ms=6 * 3_600_000, max_backoff_ms=5_000)}


def points(name: str, steps: Iterable[int], values: list, **fields) -> PointBatch:
    return PointBatch(at_ms=1, steps=list(steps), offsets_ms=[0] * len(values), values={name: values}, **fields)


class Training:
    """Plays the program of the only task in workflow 1."""

    def __init__(self, world: World, daemon) -> None:
        self.store = MemoryStore(world.database)
        self.daemon = daemon

    async def start(self, duration: str = "9h", exit_code: int = 0, env: dict | None = None, **fields) -> Training:
        env = {"VIRTUAL_DURATION": duration, "VIRTUAL_EXIT": str(exit_code), **(env or {})}
        await submit(self.daemon, task("a", env=env, **fields))
        await self.until_attempt(1)
        return self

    @property
    def item(self) -> Item:
        return leader_term(self.daemon).state.workflows[1].tasks["a"].items[0]

    @property
    def attempt(self) -> AttemptId:
        return AttemptId(1, "a", 0, self.item.number)

    async def until_attempt(self, number: int) -> None:
        while self.item.number < number or self.item.state != "running":
            await anyio.sleep(1)
            if self.item.state == "launching":
                await self.daemon.engine.report_phase(self.attempt, 0, "ready", {})

    async def log(self, step: int, *losses: float | str) -> None:
        batch = points("loss", range(step, step + len(losses)), list(losses))
        await self.daemon.engine.progress(self.attempt, 0, {"step": batch.steps[-1]})
        await self.daemon.engine.record_points(self.attempt, 0, batch)
        await anyio.sleep(1)

    async def save(self) -> None:
        await self.daemon.engine.report_phase(self.attempt, 0, "saved", {"age_ms": "0"})

    async def warning(self) -> str:
        return (await self.daemon.engine.workflows(ListQuery()))[0].warning

    async def announced(self) -> list[str]:
        """Return the kinds of all warnings in the event log, which must also replay to the stored rows."""
        assert await check(self.store) == []
        events = [event for entry in await self.store.read_story((0, 0), 1, 10_000) for event in entry.events]
        return [event.attention.kind for event in events if isinstance(event, AttentionNeeded)]


@pytest.mark.parametrize(
    ("name", "values", "is_diverged"),
    [
        ("reward", [1, *NANS], True),
        ("reward", [1, *NANS[1:]], False),
        ("loss", [1, "inf", *NANS, "inf"], True),
        ("best_loss", ["inf"] * 99, False),
        ("iou_bicycle", NANS * 20, False),
        ("val_loss", [*NANS * 20, 1, *NANS * 20], False),
        ("train/grad_norm", NANS * 4, False),
        ("train/grad_norm", NANS * 6, True),
    ],
)
def test_which_metrics_stay_nan(name: str, values: list, is_diverged: bool) -> None:
    watch = MetricWatch(9)
    for step, value in enumerate(values):
        batch = points(name, [step], [value], writer="w", number=step)
        for rank in (1, 0, 0):  # Neither another rank nor a repeated request counts twice.
            watch.add(rank, batch)
    assert (watch.diverged_metric() == name) == is_diverged


@run
async def test_nan_is_announced_once_for_each_episode_and_outlasts_the_run() -> None:
    world = World()
    async with world.daemon() as daemon:
        training = await Training(world, daemon).start("5m")
        await training.log(1, 0.5, *NANS)
    async with world.daemon() as training.daemon:
        await training.log(7, "nan")
        await training.log(8, *NANS * 9)
        assert await training.warning() == "a: loss has been NaN since step 2"
        await training.log(60, 0.4)
        assert not await training.warning()
        await training.log(61, *NANS)
        assert await ended(training.daemon, 1) == "succeeded"
        assert await training.warning() == "a: loss has been NaN since step 61"
        assert await training.announced() == ["nan", "nan"]


@run
async def test_the_failure_of_another_task_hides_no_warning_in_a_list() -> None:
    world = World()
    async with world.daemon() as daemon:
        training = await Training(world, daemon).start()
        await training.log(1, 0.5, *NANS)
        [page] = await daemon.engine.workflows(ListQuery())
    page = replace(page, cause=Cause("error", "the evaluation crashed"))
    in_ls = [column.text(page) for column in workflow_columns()]
    in_dashboard = [column.text(page, 0) for column in lists.workflows({}, "", "").columns]
    for cells in (in_ls, in_dashboard):
        assert "NaN since step 2" in str(cells)
        assert "the evaluation crashed" in str(cells)


@run
async def test_nan_pauses_until_it_is_repaired_and_the_rollback_is_no_repeat() -> None:
    world = World()
    async with world.daemon() as daemon:
        training = await Training(world, daemon).start(pause_on_nan=True, **LONG_RUN)
        await training.log(1, 0.5)
        await training.save()
        await training.log(2, *NANS)
    async with world.daemon() as training.daemon:
        for number, losses in ((2, NANS * 6), (3, [0.5])):
            await anyio.sleep(2_000)
            assert (training.item.state, training.item.user_failures) == ("ready", 0)
            assert "delete its NaN checkpoints" in (await training.daemon.engine.why(1)).answer.actions[0]
            await leader_term(training.daemon).inbox.ask(Resume(workflow=1))
            await training.until_attempt(number)
            await training.log(1, *losses)
        assert not await training.warning()
        assert await training.announced() == ["nan", "nan"]


@pytest.mark.parametrize(
    ("steps", "env", "expected"),
    [
        ([[1, 2], [1, 2], [1, 2]], {}, ["repeated_steps"]),
        ([[1], [1], [5], [5]], {}, ["repeated_steps"] * 2),
        ([[0, 1], [0, 5]], {}, []),  # settings at step 0
        ([[1, 2, 1], [1, 2, 1]], {}, []),  # the steps of each epoch
        ([[1], [1]], {"FFD_METRICS:regex": "(?P<loss>.+)"}, []),
    ],
)
def test_an_attempt_that_repeats_its_predecessor(steps: list[list[int]], env: dict, expected: list[str]) -> None:
    async def scenario() -> None:
        world = World()
        async with world.daemon() as daemon:
            training = await Training(world, daemon).start("2m", 1, env, **LONG_RUN)
        for number, attempt_steps in enumerate(steps, 1):
            async with world.daemon() as training.daemon:
                await training.until_attempt(number)
                for step in attempt_steps:
                    await training.log(step, 0.5)
                await training.save()
        assert await training.announced() == expected

    run(scenario)()


@run
async def test_a_step_timeout_without_a_step_warns_until_the_first_one() -> None:
    world = World()
    async with world.daemon() as daemon:
        training = await Training(world, daemon).start(timeouts=Timeouts(step_ms=60_000))
        await anyio.sleep(55)
        assert not await training.warning()
        await anyio.sleep(10)
        assert "no step was reported in the first 1m" in await training.warning()
    async with world.daemon() as training.daemon:
        await anyio.sleep(200)
        await training.log(0, 0.5)
        assert not await training.warning()
        await leader_term(training.daemon).inbox.ask(Restart(workflow=1))
        await training.until_attempt(2)
        await anyio.sleep(265)  # The same slow start is now expected.
        assert await training.announced() == ["no_step"]


@run
async def test_a_crash_loop_is_announced_once_after_half_an_hour() -> None:
    world = World()
    async with world.daemon() as daemon:
        training = await Training(world, daemon).start("2m", 1, **LONG_RUN)
        await anyio.sleep(60)
        await training.save()
        await anyio.sleep(1_800)
        assert not await training.warning()
        await anyio.sleep(200)
        assert "no progress for over 3" in await training.warning()
    async with world.daemon() as training.daemon:
        await training.until_attempt(training.item.number + 3)
        await training.save()
        assert not await training.warning()
        assert await training.announced() == ["no_progress"]


@run
async def test_the_stall_of_a_task_without_checkpoints_ends_after_ten_minutes_of_work() -> None:
    world = World()
    async with world.daemon() as daemon:
        training = await Training(world, daemon).start()
        stall = Attention("no_progress", "no progress")
        await leader_term(daemon).inbox.report([AttentionChecked(training.attempt, stall.kind, stall)])
        await anyio.sleep(500)
        assert await training.warning()
        await anyio.sleep(200)
        assert not await training.warning()


@run
async def test_a_hang_is_announced_once_and_stops_nothing() -> None:
    world = World()
    async with world.daemon() as daemon:
        training = await Training(world, daemon).start(**LONG_RUN)
        await training.log(1, 0.5)
        await training.save()
        await anyio.sleep(1_900)
    async with world.daemon() as training.daemon:
        await training.log(1, 0.5)
        await anyio.sleep(2_000)
        assert await training.warning() == "a: no new step or checkpoint for over 30m"
        await training.log(2, 0.5)
        await anyio.sleep(60)
        assert not await training.warning()
        assert (await training.announced(), training.item.number) == (["no_progress"], 1)


@run
async def test_a_task_that_is_cut_off_is_not_said_to_hang() -> None:
    world = World()
    async with world.daemon() as daemon:
        training = await Training(world, daemon).start(timeouts=Timeouts(step_ms=120_000), **LONG_RUN)
        await training.log(1, 0.5)
        await training.save()
        leader_term(daemon).executor.activity.note_keepalive(training.attempt)
        for _ in range(40):
            await anyio.sleep(60)
            await world.logs.write(training.attempt, 0, b"training\n", world.clock.wall_ms())
        assert (await training.announced(), training.item.number) == ([], 1)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(3))
def test_healthy_training_gets_no_warning(seed: int) -> None:
    """Mix overflows, evaluations, irregular checkpoints, crashes and restarts of the daemon."""
    chance = random.Random(seed)

    async def scenario() -> None:
        world, step = World(), 1
        async with world.daemon() as daemon:
            fields = {"pause_on_nan": True, "timeouts": Timeouts(step_ms=1_500_000), **LONG_RUN}
            training = await Training(world, daemon).start("1h", 1, **fields)
        for number in (1, 2, 3):
            for part in range(3):
                async with world.daemon() as training.daemon:
                    await training.until_attempt(number)
                    await training.log(step, 0.5, *NANS[: chance.randrange(5)])
                    step += 5
                    await anyio.sleep(chance.randrange(1_100))
                    if part == 0 or chance.random() < 0.3:
                        await training.save()
        assert await training.announced() == []

    run(scenario)()
