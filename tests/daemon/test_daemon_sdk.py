"""Test the engine calls that tasks make: inputs, outputs, checkpoints, heartbeats and barriers."""

import anyio
import pytest
from support.daemon.running_task import running
from support.daemon.world import World, ended, lasting, leader_term, run, submit, task

from ffd.core.commands import Cancel
from ffd.core.events import AttemptEnded
from ffd.core.model import AttemptId
from ffd.core.reports import CheckpointReported, OutputsReported
from ffd.core.spec import Checkpoint, Gang
from ffd.daemon.app import Daemon
from ffd.daemon.execution.ephemeral import Ephemeral
from ffd.errors import Refusal, Unavailable
from ffd.plugins.store.memory import MemoryStore
from ffd.protocol.shapes import BarrierState


@run
async def test_only_the_active_attempt_can_report_outputs_and_checkpoints() -> None:
    async with World().daemon() as daemon:
        a = lasting("a", "60s", outputs={"rows": "int"}, checkpoint=Checkpoint())
        attempt = await running(daemon, a, lasting("b", "60s", "a"))
        await daemon.engine.tell(OutputsReported(attempt, {"rows": 7}))
        await daemon.engine.tell(CheckpointReported(attempt, {"step": 3}))
        assert await daemon.engine.checkpoint(attempt) == {"step": 3}
        assert await daemon.engine.checkpoint(attempt, restart=1) == {"step": 3}
        await daemon.engine.tell(CheckpointReported(attempt, {"step": 4}))
        assert await daemon.engine.checkpoint(attempt, restart=1) == {"step": 3}  # pinned for each restart
        assert await daemon.engine.checkpoint(attempt, restart=2) == {"step": 4}
        with pytest.raises(Refusal) as caught:
            await daemon.engine.tell(OutputsReported(attempt, {"rows": 8, "huge": "x" * (1 << 20)}))
        assert caught.value.code == "limit"
        await daemon.engine.tell(OutputsReported(attempt, {"undeclared": 1}))
        await anyio.sleep(61)
        assert (await daemon.engine.inputs(AttemptId(attempt.workflow, "b", 0, 1))).outputs == {
            "a": {"rows": 7, "undeclared": 1}
        }
        for stale in (
            daemon.engine.tell(OutputsReported(attempt, {"rows": 8})), daemon.engine.check(attempt),
            daemon.engine.inputs(attempt), daemon.engine.checkpoint(attempt),
            daemon.engine.progress(attempt, 0, {}), daemon.engine.heartbeat(attempt, 0),
            daemon.engine.barrier(attempt, 0, "x"),
        ):  # fmt: skip
            with pytest.raises(Refusal) as caught:
                await stale
            assert caught.value.code == "superseded"


@run
async def test_progress_is_visible_while_running_and_stored_when_the_attempt_ends() -> None:
    world = World()
    async with world.daemon() as daemon:
        attempt = await running(daemon, lasting("a", "60s"))
        await daemon.engine.progress(attempt, 1, {"step": 9})
        await daemon.engine.progress(attempt, 0, {"step": 1})
        await daemon.engine.progress(attempt, 0, {"step": 2})
        assert (await daemon.engine.items(attempt.workflow, "a"))[0].progress == {"step": 2}
        assert len(leader_term(daemon).ephemeral) == 1
        assert await ended(daemon, attempt.workflow) == "succeeded"
        assert len(leader_term(daemon).ephemeral) == 0
    event_log = await MemoryStore(world.database).read_story((0, 0), attempt.workflow)
    (end,) = [event for entry in event_log for event in entry.events if isinstance(event, AttemptEnded)]
    assert end.metrics == {"step": 2}


@run
async def test_heartbeat_returns_the_stop_reason() -> None:
    world = World()
    async with world.daemon() as daemon:
        attempt = await running(daemon, lasting("a", "1h"))

        async def ignore_stop(attempt: AttemptId, ranks: int, grace_ms: int, reason: str) -> None:
            """Ignore the request, like a task that keeps running during its grace period."""

        runtime = leader_term(daemon)._runtime
        assert runtime is not None
        runtime.stop = ignore_stop  # type: ignore[method-assign]
        assert await daemon.engine.heartbeat(attempt, 0) == ""
        await daemon.engine.ask(Cancel(workflow=attempt.workflow))
        assert await daemon.engine.heartbeat(attempt, 0) == "cancelled"
        world.cluster.kill(attempt, 0, 15)
        assert await ended(daemon, attempt.workflow) == "cancelled"


@run
async def test_barrier_opens_when_all_ranks_arrive() -> None:
    async with World().daemon() as daemon:
        attempt = await running(daemon, lasting("a", "1h", gang=Gang(replicas=3)))
        passed: list[BarrierState] = []

        async def arrive(rank: int) -> None:
            passed.append(await daemon.engine.barrier(attempt, rank, "loaded"))

        async with anyio.create_task_group() as group:
            group.start_soon(arrive, 0)
            group.start_soon(arrive, 0)  # a repeated arrival counts once
            group.start_soon(arrive, 2)
            await anyio.sleep(60)
            assert passed == []
            group.start_soon(arrive, 1)
        assert passed == [BarrierState(3, 3, True)] * 4
        assert await daemon.engine.barrier(attempt, 2, "loaded") == BarrierState(3, 3, True)
        with pytest.raises(Refusal):
            await daemon.engine.barrier(attempt, 3, "loaded")


@run
async def test_barrier_waiters_fail_when_the_attempt_or_leader_term_ends() -> None:
    world = World()
    outcomes: list[str] = []

    async def arrive(daemon: Daemon, attempt: AttemptId) -> None:
        try:
            await daemon.engine.barrier(attempt, 0, "loaded")
        except (Refusal, Unavailable) as error:
            outcomes.append(error.code)

    async with anyio.create_task_group() as group, world.daemon() as daemon:
        for name in ("one", "two"):
            attempt = await running(daemon, lasting("a", "1h", gang=Gang(replicas=2)), name=name)
            group.start_soon(arrive, daemon, attempt)
            await anyio.sleep(1)
        await daemon.engine.ask(Cancel(workflow=attempt.workflow))
        assert await ended(daemon, attempt.workflow) == "cancelled"
        await anyio.sleep(1)
        assert outcomes == ["conflict"], "the other replica was stopped"
    assert outcomes == ["conflict", "unavailable"]


@run
async def test_barrier_waiters_of_an_ended_attempt_are_superseded() -> None:
    ephemeral = Ephemeral(barriers_count=20)
    attempt = AttemptId(1, "a", 0, 1)
    barrier, _ = ephemeral.arrive(attempt, 0, "loaded", 2)
    ephemeral.end_attempt(attempt)
    with pytest.raises(Refusal) as caught:
        await barrier.passed()
    assert caught.value.code == "superseded"


@run
async def test_barrier_does_not_wait_for_exited_replicas() -> None:
    ephemeral = Ephemeral(barriers_count=20)
    attempt = AttemptId(1, "a", 0, 1)
    barrier, _ = ephemeral.arrive(attempt, 0, "loaded", 3)
    ephemeral.end_replica(attempt, 1, 0)
    assert not barrier.is_passed
    ephemeral.arrive(attempt, 2, "loaded", 3)
    assert await barrier.passed() == BarrierState(3, 3, True)

    later, _ = ephemeral.arrive(attempt, 0, "saved", 3, {2: 1})
    with pytest.raises(Refusal, match="replica 2 exited before it reached the barrier") as caught:
        await later.passed()
    assert caught.value.code == "conflict"


@run
async def test_barrier_limit_evicts_only_passed_barriers() -> None:
    ephemeral = Ephemeral(barriers_count=20)
    attempt = AttemptId(1, "a", 0, 1)
    for number in range(20):
        ephemeral.arrive(attempt, 0, f"b{number}", 2)
    with pytest.raises(Refusal) as caught:
        ephemeral.arrive(attempt, 0, "more", 2)
    assert caught.value.code == "limit"
    ephemeral.arrive(attempt, 1, "b7", 2)
    ephemeral.arrive(attempt, 0, "more", 2)


@run
async def test_task_without_sdk_calls_leaves_no_ephemeral_state() -> None:
    async with World().daemon() as daemon:
        accepted = await submit(daemon, task("a"))
        await ended(daemon, accepted.workflow)
        assert len(leader_term(daemon).ephemeral) == 0
