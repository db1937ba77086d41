"""Test submit, read, cancel, retry, restart and adoption on a daemon with a memory store and a virtual cluster."""

from collections.abc import Callable, Sequence
from typing import Any

import anyio
import anyio.to_thread
import pytest
from support.daemon.world import World, ended, failing, lasting, leader_term, pages, run, submit, submit_of, task

from ffd.core.commands import Accepted, Cancel, Done, Retry
from ffd.core.model import AttemptId, Rows
from ffd.core.spec import Resources
from ffd.daemon.app import Daemon
from ffd.daemon.offline.fsck import check
from ffd.daemon.queries import reads
from ffd.daemon.write_path import controller
from ffd.errors import Refusal, Unavailable
from ffd.plugins.ports import ListQuery
from ffd.plugins.store.memory import MemoryStore


@run
async def test_workflow_runs_to_completion_and_stays_readable() -> None:
    world = World()
    async with world.daemon() as daemon:
        accepted = await submit(daemon, task("a"), task("b", "a"))
        assert accepted.handle == "wf.1"
        assert await ended(daemon, accepted.workflow) == "succeeded"
        page = await daemon.engine.workflow(accepted.workflow)
        assert page.counts == {"succeeded": 2}
        assert [entry.state for entry in await daemon.engine.tasks(accepted.workflow)] == ["succeeded", "succeeded"]
        assert (await daemon.engine.items(accepted.workflow, "b"))[0].attempt == 1
        assert (await daemon.engine.attempts(accepted.workflow, "b", 0)) == [AttemptId(accepted.workflow, "b", 0, 1)]
        assert (await daemon.engine.spec(accepted.workflow))["name"] == "wf"
        assert "succeeded" in (await daemon.engine.why(accepted.workflow)).headline
        assert [entry.id for entry in await daemon.engine.workflows(ListQuery())] == [accepted.workflow]
    assert await check(MemoryStore(world.database)) == []


@run
async def test_finalized_attempts_are_removed_from_the_runtime() -> None:
    world = World()
    async with world.daemon() as daemon:
        accepted = await submit(daemon)
        await ended(daemon, accepted.workflow)
        while world.cluster.ended():
            await anyio.sleep(0.01)


@run
async def test_unknown_workflows_tasks_and_items_are_not_found() -> None:
    async with World().daemon() as daemon:
        accepted = await submit(daemon, lasting("train", "1h"))
        for reading in (
            daemon.engine.workflow(99), daemon.engine.tasks(99), daemon.engine.items(accepted.workflow, "trian"),
            daemon.engine.why(accepted.workflow, "train", 7), daemon.engine.raw_past_events(99),
            daemon.engine.items(accepted.workflow, ""), daemon.engine.why(accepted.workflow, "", 7),
        ):  # fmt: skip
            with pytest.raises(Refusal) as caught:
                await reading
            assert caught.value.code == "not_found"
        with pytest.raises(Refusal, match="no task") as caught:
            await daemon.engine.items(accepted.workflow, "trian")
        assert caught.value.hint == "did you mean train?"
        with pytest.raises(Refusal, match="no run"):
            async for _ in daemon.engine.watch(99):
                pass


@run
async def test_cancelled_workflow_starts_no_more_tasks() -> None:
    world = World()
    async with world.daemon() as daemon:
        accepted = await submit(daemon, lasting("a", "1h"), task("b", "a"))
        await pages(daemon.engine.watch(accepted.workflow, "0.0"), "AttemptRunning")
        done = await daemon.engine.ask(Cancel(workflow=accepted.workflow, by="kim"))
        assert isinstance(done, Done)
        assert await ended(daemon, accepted.workflow) == "cancelled"
        assert world.started_count == 1
        with pytest.raises(Refusal) as caught:
            await daemon.engine.ask(Cancel(workflow=accepted.workflow))
        assert caught.value.code == "conflict"


@run
async def test_a_retry_reads_the_rows_of_the_ended_workflow() -> None:
    world = World()
    async with world.daemon() as daemon:
        accepted = await submit(daemon, task("a"), failing("b", "a"))
        assert await ended(daemon, accepted.workflow) == "failed"
        done = await daemon.engine.ask(Retry(workflow=accepted.workflow, key="k", payload_digest="d"))
        assert isinstance(done, Done) and done.handle == "wf.1"
        assert await ended(daemon, accepted.workflow) == "failed"
        page = await daemon.engine.workflow(accepted.workflow)
        assert page.round == 2
        assert (await daemon.engine.items(accepted.workflow, "a"))[0].attempt == 1
        assert (await daemon.engine.items(accepted.workflow, "b"))[0].attempt == 2
        repeated = await daemon.engine.ask(Retry(workflow=accepted.workflow, key="k", payload_digest="d"))
        assert (
            isinstance(repeated, Done)
            and repeated.duplicate
            and (repeated.handle, repeated.state) == ("wf.1", "failed")
        )
    assert await check(MemoryStore(world.database)) == []


def test_a_large_workflow_is_retried_like_a_small_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Large workflows are loaded and reopened in threads. Virtual time does not wait for threads, so run inline."""

    async def run_inline(call: Callable[..., Any], *args: Any) -> Any:
        return call(*args)

    monkeypatch.setattr(anyio.to_thread, "run_sync", run_inline)
    monkeypatch.setattr("ffd.daemon.backend.command_sender.MAX_INLINE_ROWS", 0)
    monkeypatch.setattr(controller, "MAX_INLINE_RETRY_TASKS", 0)
    test_a_retry_reads_the_rows_of_the_ended_workflow()


def test_an_ended_workflow_is_listed_without_reading_its_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reading 100,000 task rows takes seconds.

    A workflow that ended under an older version has no stored summary, so its rows are read, but only once.
    """
    monkeypatch.setattr(reads, "MAX_CACHED_WORKFLOW_BYTES", 0)
    read: list[int] = []

    class Store(MemoryStore):
        is_old = False

        async def read_workflow(self, workflow: int) -> Rows:
            read.append(workflow)
            return await super().read_workflow(workflow)

        async def read_heads(self, workflows: Sequence[int]) -> dict[int, bytes]:
            return {} if self.is_old else await super().read_heads(workflows)

    @run
    async def list_repeatedly() -> None:
        world = World()
        async with world.daemon(store=Store(world.database)) as daemon:
            accepted = await submit(daemon, task("fine"), failing("a"), task("b", "a"))
            assert await ended(daemon, accepted.workflow) == "failed"
        for is_old in (False, True):
            store = Store(world.database)
            store.is_old = is_old
            async with world.daemon(owner=f"old {is_old}", store=store) as daemon:
                for _ in range(3):
                    (page,) = await daemon.engine.workflows(ListQuery())
                    assert (page.round, page.task_count) == (1, 3)
                    assert page.counts == {"cancelled": 2, "failed": 1}
                assert read == [accepted.workflow] * is_old
        async with world.daemon(owner="again", store=Store(world.database)) as daemon:
            assert (await daemon.engine.workflow(accepted.workflow)).round == 1
            await daemon.engine.ask(Retry(workflow=accepted.workflow))
            assert await ended(daemon, accepted.workflow) == "failed"
            assert (await daemon.engine.workflow(accepted.workflow)).round == 2

    list_repeatedly()


@run
async def test_idempotency_key_survives_a_restart() -> None:
    world = World()
    async with world.daemon() as daemon:
        first = await submit(daemon, key="k", payload_digest="d")
        await ended(daemon, first.workflow)
    async with world.daemon(owner="two") as daemon:
        repeated = await submit(daemon, key="k", payload_digest="d")
        assert repeated == Accepted(first.workflow, "wf.1", "default", duplicate=True)
        with pytest.raises(Refusal) as caught:
            await daemon.engine.ask(submit_of(key="k", payload_digest="other"))
        assert caught.value.code == "conflict"


@run
async def test_a_stopped_daemon_leaves_tasks_running_and_the_next_adopts_them() -> None:
    world = World()
    async with world.daemon() as daemon:
        accepted = await submit(daemon, lasting("a", "60s"), lasting("b", "2h"), task("c", "a", "b"))
        await pages(daemon.engine.watch(accepted.workflow, "0.0"), "AttemptRunning")
    assert len(world.cluster.living()) == 2
    await anyio.sleep(600)  # `a` ends while no daemon is running
    async with world.daemon(owner="two") as daemon:
        assert leader_term(daemon).epoch == 2
        assert await ended(daemon, accepted.workflow) == "succeeded"
    assert world.started_count == 3
    assert await check(MemoryStore(world.database)) == []


@run
async def test_command_is_applied_even_if_its_caller_is_cancelled() -> None:
    world = World()
    async with world.daemon() as daemon:
        with anyio.CancelScope() as scope:
            async with anyio.create_task_group() as group:
                group.start_soon(submit, daemon)
                await anyio.lowlevel.checkpoint()
                scope.cancel()
        await anyio.sleep(0.1)  # the workflow cannot be watched until the controller has taken the command
        assert await ended(daemon, 1) == "succeeded"


@run
async def test_status_and_metrics_reflect_the_workload() -> None:
    async with World(node_slots=1).daemon() as daemon:
        await submit(daemon, lasting("a", "1h"), lasting("b", "1h"))
        reading = await daemon.engine.workflow(1)
        assert reading.counts["ready"] == 1
        status = await daemon.engine.status()
        assert (status.role, status.epoch, status.workflow_count) == ("leader", 1, 1)
        assert (status.running_count, status.ready_count) == (1, 1)
        assert [page.head for page in await daemon.engine.queue()] == ["wf.1/b[0]"]
        assert [page.slot_used_count for page in await daemon.engine.nodes()] == [1]
        metrics = daemon.engine.metrics()
        assert "ffd_ready_items 1.0" in metrics and "ffd_leading 1.0" in metrics
        assert "wf" not in metrics.replace("ffd_workflows", "")
        assert "process_open_fds" in metrics
        await daemon.engine.ask(Cancel(workflow=1))
        await ended(daemon, 1)
        assert 'ffd_ended_workflows_total{state="cancelled"} 1.0' in daemon.engine.metrics()


@run
async def test_metrics_report_total_and_free_gpus() -> None:
    async with World(gpu_count=8).daemon() as daemon:
        await submit(daemon, lasting("a", "1h", resources=Resources(gpu_count=2)))
        await daemon.engine.workflow(1)
        metrics = daemon.engine.metrics()
        assert "ffd_gpus 8.0" in metrics and "ffd_free_gpus 6.0" in metrics


@run
async def test_daemon_is_unavailable_while_starting_or_stopping() -> None:
    world = World()
    daemon = Daemon(world.deps())
    with pytest.raises(Unavailable, match="starting"):
        await daemon.engine.workflow(1)
    async with anyio.create_task_group() as group:
        group.start_soon(daemon.run)
        await daemon.settled.wait()
        daemon.stop()
    assert (await daemon.engine.status()).role == "stopping"
    with pytest.raises(Unavailable, match="stopping"):
        await daemon.engine.workflow(1)
