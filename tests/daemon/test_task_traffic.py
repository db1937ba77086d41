"""Test how the daemon paces progress reports, and how it holds the long polls of tasks."""

import asyncio
import gc
import random

import anyio
import msgspec
import pytest
from support.daemon.running_task import running
from support.daemon.world import World, ended, lasting, leader_term, run

from ffd.core.commands import Cancel
from ffd.core.model import AttemptId
from ffd.core.spec import Gang, Timeouts
from ffd.daemon.execution.long_polls import TICK_S, LongPolls
from ffd.daemon.execution.poll_gc import POLLS_PER_COLLECTION
from ffd.daemon.execution.report_pacing import ReportPacing
from ffd.daemon.series.curves import AttemptCurves, StoredBatch
from ffd.errors import Refusal, Unavailable
from ffd.plugins.support.simulated_task import Behaviour
from ffd.protocol.shapes import StagingState
from ffd.sdk.reporting.points import PointBuffer
from ffd.sdk.reporting.report_schedule import Pace, ReportSchedule
from ffd.sdk.values import Progress

ATTEMPT = AttemptId(1, "a", 0, 1)


def curves_of(sent: list[tuple[int, str]]) -> dict[str, object]:
    batches = [msgspec.structs.replace(msgspec.json.decode(text, type=StoredBatch), rank=rank) for rank, text in sent]
    curves = AttemptCurves(batches, 256).by_name
    return {name: (list(curve.steps), list(curve.values), curve.gaps) for name, curve in curves.items()}


@pytest.mark.parametrize("seed", range(30))
def test_pacing_never_changes_a_curve(seed: int) -> None:
    """Processes begin to report various metrics at various times, and the daemon sometimes fails over."""
    chance, pacing = random.Random(seed), ReportPacing(257)
    sources = [(rank, process) for rank in range(3) for process in range(2)]
    starts = {source: {name: chance.randrange(-40, 160) for name in "abcd"} for source in sources}
    schedules = {source: ReportSchedule() for source in sources}
    paced, unpaced = ({source: PointBuffer(process=source[1]) for source in sources} for _ in range(2))
    sent: list[tuple[int, str]] = []
    everything: list[tuple[int, str]] = []
    for second in range(100):
        pacing = ReportPacing(257) if chance.random() < 0.02 else pacing
        for source in chance.sample(sources, len(sources)):
            report = Progress(second, None, {name: chance.random() for name, s in starts[source].items() if s < second})
            unpaced[source].add(second, report.metrics, second)
            if batch := unpaced[source].oldest():
                everything.append((source[0], batch))
                unpaced[source].remove(batch)
            paced[source].add(second, schedules[source].without_ignored(report).metrics, second)
            if schedules[source].is_due(paced[source], second):
                batch = paced[source].oldest()
                sent += [(source[0], batch)] if batch else []
                paced[source].remove(batch)
                pace = pacing.pace(ATTEMPT, "t", 0, source, msgspec.json.decode(batch)["values"] if batch else ())
                schedules[source].follow(Pace(*msgspec.structs.astuple(pace)), second)
    assert curves_of(sent) == curves_of(everything)
    assert len(sent) < len(everything)


def test_teams_share_the_rate_of_kept_reports() -> None:
    pacing, sweep = ReportPacing(257), [AttemptId(2, "a", item, 1) for item in range(500)]
    intervals_ms = [pacing.pace(attempt, "big", 0, (0, 0), ["loss"]).next_report_ms for attempt in sweep]
    assert set(intervals_ms[:100]) == {1_000} and 3_500 <= intervals_ms[-1] <= 5_000
    assert pacing.pace(ATTEMPT, "small", 0, (0, 0), ["loss"]).next_report_ms == 1_000
    for attempt in sweep[1:]:
        pacing.end(attempt)
    assert pacing.pace(sweep[0], "big", 0, (0, 0), ["loss"]).next_report_ms == 1_000


@pytest.mark.parametrize("idle_s", [2, 20, 45, 600])
def test_a_process_that_follows_the_pace_keeps_its_attempt_from_timing_out(idle_s: int) -> None:
    @run
    async def scenario() -> None:
        async with World().daemon() as daemon:
            engine, now_s = daemon.engine, asyncio.get_running_loop().time
            attempt = await running(daemon, lasting("a", "1h", timeouts=Timeouts(idle_ms=1000 * idle_s)))
            await engine.report_pace(attempt, 0, 0, ["loss"])  # the lowest process, which then falls silent
            for _ in range(20):
                await engine.progress(attempt, 0, {"step": 1})
                pace = await engine.report_pace(attempt, 0, 1, ["loss"])
                assert not pace.is_kept
                await anyio.sleep(pace.next_report_ms / 1000)
            for _ in range(20 * (idle_s > 10)):
                began_s = now_s()
                assert await engine.heartbeat(attempt, 0, 50_000) == ""
                await anyio.sleep(10)  # the longest that an active process takes to send the next one
                assert now_s() - began_s < idle_s
            assert await ended(daemon, attempt.workflow) == "failed"

    scenario()


@run
async def test_long_polls_expire_together_and_never_late() -> None:
    polls, chance, began_s = LongPolls(), random.Random(0), anyio.current_time()

    async def poll(wait_s: float) -> float:
        await polls.wait(ATTEMPT, "stop", lambda: False, wait_s)
        took_s = anyio.current_time() - began_s
        assert wait_s - TICK_S <= took_s <= wait_s + 0.001
        return took_s

    assert len(set(await asyncio.gather(*(poll(40 + 5 * TICK_S * chance.random()) for _ in range(50))))) <= 6


@run
async def test_polls_that_replace_each_other_do_not_pile_up_in_the_youngest_generation() -> None:
    polls, requests, thresholds = LongPolls(), [], gc.get_threshold()
    gc.set_threshold(1_000_000, 1_000_000, 1_000_000)  # Python itself does not collect.
    try:
        for _ in range(3 * POLLS_PER_COLLECTION + 10):
            requests.append([])
            await polls.wait(ATTEMPT, "stop", lambda: False, 50)
        young = set(map(id, gc.get_objects(0)))
    finally:
        gc.set_threshold(*thresholds)
    assert sum(id(request) in young for request in requests) == 10


@run
async def test_a_stop_request_ends_the_heartbeats_of_a_whole_gang_at_once() -> None:
    world = World()
    world.cluster.behave = lambda launch, rank: Behaviour(3_600_000, ignores_term=True)
    async with world.daemon() as daemon:
        attempt = await running(daemon, lasting("a", "1h"))
        polls = asyncio.gather(*(daemon.engine.heartbeat(attempt, 0, 50_000) for _ in range(100)))
        await anyio.sleep(20)
        assert not polls.done()
        await daemon.engine.ask(Cancel(workflow=attempt.workflow))
        with anyio.fail_after(0.5):
            assert await polls == ["cancelled"] * 100
        assert not leader_term(daemon).ephemeral.polls._items


@run
async def test_a_gang_waits_in_long_polls_until_each_replica_may_proceed() -> None:
    world = World()
    async with world.daemon() as daemon:
        attempt = await running(daemon, lasting("a", "1h", gang=Gang(replicas=3)))

        def finish(rank: int) -> asyncio.Task[StagingState]:
            return asyncio.create_task(daemon.engine.report_phase(attempt, rank, "finished", {"m": str(rank)}, 50_000))

        assert await finish(0) == StagingState(False)
        assert (await daemon.engine.barrier(attempt, 0, "b", 25_000)).released is False
        waits = [finish(0), finish(1)]
        await anyio.sleep(20)
        assert not any(wait.done() for wait in waits)
        with anyio.fail_after(1):
            waits.append(finish(2))
            assert await waits[0] == StagingState(True, [{"m": "1"}, {"m": "2"}])
            assert not waits[1].done()
            world.cluster.finish(attempt, 0)
            assert [await wait for wait in waits[1:]] == [StagingState(True)] * 2


@pytest.mark.parametrize("error", [Refusal, Unavailable])
def test_a_long_poll_fails_at_once_when_its_attempt_or_the_daemon_ends(error: type[Exception]) -> None:
    @run
    async def scenario() -> None:
        async with World().daemon() as daemon:
            attempt = await running(daemon, lasting("a", "1h", gang=Gang(replicas=2)))
            wait = asyncio.create_task(daemon.engine.report_phase(attempt, 0, "finished", {}, 50_000))
            await anyio.sleep(1)
            if error is Refusal:
                await daemon.engine.ask(Cancel(workflow=attempt.workflow))
            else:
                daemon.engine.begin_shutdown()
            with anyio.fail_after(1), pytest.raises(error):
                await wait

    scenario()


@run
async def test_throttled_requests_are_shown_for_a_minute_and_only_to_their_team() -> None:
    async with World().daemon() as daemon:
        engine, attempt = daemon.engine, await running(daemon, lasting("a", "1h"))
        engine.note_throttled("delayed", "concurrent blob uploads", "default")
        engine.note_throttled("delayed", "limits.team_requests_count", "secret")
        engine.note_throttled("rejected", "limits.caller_requests_count", "*", AttemptId(7, "secret", 0, 1))
        details = (await engine.why(attempt.workflow)).answer.details
        assert [line for line in details if "last minute" in line] == [
            "in the last minute, the daemon delayed 1 request of team default because of concurrent blob uploads"
        ]
        assert "1 request rejected by limits.caller_requests_count" in (await engine.status()).throttled
        await anyio.sleep(71)
        assert (await engine.status()).throttled == ""


@pytest.mark.parametrize(("idle_s", "silent_s"), [(5, 80), (600, 590)])
def test_a_new_leader_starts_the_idle_period_again_and_lets_processes_reconnect(idle_s: int, silent_s: int) -> None:
    @run
    async def scenario() -> None:
        world = World()
        async with world.daemon() as daemon:
            limited = lasting("a", "1h", timeouts=Timeouts(idle_ms=1000 * idle_s))
            healthy, hung = await running(daemon, limited), await running(daemon, limited)
            for step in range(4):
                await anyio.sleep(idle_s / 2)
                for attempt in (healthy, hung):
                    await daemon.engine.progress(attempt, 0, {"step": step})
        async with world.daemon() as daemon:
            await anyio.sleep(silent_s)
            for _ in range(20):
                assert await daemon.engine.heartbeat(healthy, 0) == ""
                await anyio.sleep(1)
            assert (await daemon.engine.workflow(hung.workflow)).state == "failed"

    scenario()


@pytest.mark.parametrize("seed", range(10))
def test_kept_reports_are_slowed_only_as_far_as_their_total_rate_requires(seed: int) -> None:
    chance, pacing = random.Random(seed), ReportPacing(257)
    sizes = [chance.choice((50, 900)), *(chance.choice((1, 5, 10 * seed + 1)) for _ in range(9))]
    teams = {AttemptId(team, "a", item, 1): str(team) for team, size in enumerate(sizes) for item in range(size)}
    for _ in range(2):
        intervals_ms = [pacing.pace(each, team, 0, (0, 0), ["loss"]).next_report_ms for each, team in teams.items()]
    assert max(intervals_ms) <= max(1_000, 10 * len(teams))
    assert sum(1000 / interval_ms for interval_ms in intervals_ms) <= 200
