"""Test the inbox: ordering, size limits and responses to waiting callers."""

import anyio
import anyio.lowlevel
import pytest
from support.daemon.world import run, submit_of

from ffd.core.commands import Done, Submit
from ffd.core.model import AttemptId
from ffd.core.reports import Poke, ReplicaStarted
from ffd.daemon.failpoints import Failpoints
from ffd.daemon.write_path.inbox import Inbox, resolve_waiter
from ffd.errors import Refusal, Unavailable


def started(rank: int) -> ReplicaStarted:
    return ReplicaStarted(AttemptId(1, "a", 0, 1), rank)


def inbox_of(count: int = 4) -> Inbox:
    return Inbox(count, Failpoints())


@run
async def test_entries_are_taken_in_arrival_order() -> None:
    inbox = inbox_of(10)
    await inbox.report([started(rank) for rank in range(5)])
    assert [entry.given.rank for entry in await inbox.take(3)] == [0, 1, 2]  # type: ignore[union-attr]
    assert [entry.given.rank for entry in await inbox.take(3)] == [3, 4]  # type: ignore[union-attr]


@run
async def test_commands_come_first_but_leave_half_of_a_batch_for_reports() -> None:
    inbox = inbox_of(9)
    await inbox.report([started(rank) for rank in range(9)])  # reports are at their limit, but commands still fit
    async with anyio.create_task_group() as group:
        for _ in range(5):
            group.start_soon(inbox.ask, submit_of())
        while len(inbox) < 14:
            await anyio.lowlevel.checkpoint()
        steps = [[type(entry.given) for entry in await inbox.take(4)] for _ in range(4)]
        group.cancel_scope.cancel()
    assert steps == [[Submit] * 2 + [ReplicaStarted] * 2] * 2 + [[Submit] + [ReplicaStarted] * 3, [ReplicaStarted] * 2]


@run
async def test_full_inbox_rejects_commands_and_blocks_reporters() -> None:
    inbox = inbox_of(4)
    reported: list[str] = []

    async def reporter() -> None:
        await inbox.report([started(rank) for rank in range(10)])
        reported.append("all")

    async with anyio.create_task_group() as group:
        group.start_soon(reporter)
        await anyio.lowlevel.checkpoint()
        assert len(inbox) == 4 and reported == []
        for _ in range(4):
            group.start_soon(inbox.ask, submit_of())
        while len(inbox) < 8:
            await anyio.lowlevel.checkpoint()
        with pytest.raises(Unavailable) as caught:
            await inbox.ask(submit_of())
        assert caught.value.field == "limits.inbox_count"
        ranks: list[int] = []
        while len(ranks) < 10:
            inputs = [entry.given for entry in await inbox.take(4)]
            ranks += [report.rank for report in inputs if isinstance(report, ReplicaStarted)]
            await anyio.lowlevel.checkpoint()
        group.cancel_scope.cancel()
    assert ranks == list(range(10)) and reported == ["all"]


@run
async def test_pending_pokes_are_coalesced() -> None:
    inbox = inbox_of(1)
    await inbox.report([started(0)])
    inbox.poke()
    inbox.poke()
    assert [type(entry.given) for entry in await inbox.take(9)] == [ReplicaStarted, Poke]
    inbox.poke()
    assert [type(entry.given) for entry in await inbox.take(9)] == [Poke]


@run
async def test_full_storage_rejects_commands_but_keeps_reports() -> None:
    inbox = inbox_of()
    caught: list[Refusal] = []

    async def ask() -> None:
        try:
            await inbox.ask(submit_of())
        except Refusal as error:
            caught.append(error)

    async with anyio.create_task_group() as group:
        group.start_soon(ask)
        await anyio.lowlevel.checkpoint()
        await inbox.report([started(0)])
        inbox.refuse_commands(Refusal("full", code="storage_full"))
        group.start_soon(ask)
    assert [error.code for error in caught] == ["storage_full", "storage_full"]
    assert caught[0] is not caught[1]
    assert [entry.given for entry in await inbox.take(9)] == [started(0)]


@run
async def test_closing_the_inbox_fails_all_waiters() -> None:
    inbox = inbox_of(1)
    outcomes: list[str] = []

    async def tell(rank: int) -> None:
        try:
            await inbox.tell(started(rank))
        except Unavailable as error:
            outcomes.append(error.message)

    async with anyio.create_task_group() as group:
        group.start_soon(tell, 0)  # waits for a response
        group.start_soon(tell, 1)  # waits for space in the inbox
        await anyio.lowlevel.checkpoint()
        await anyio.lowlevel.checkpoint()
        inbox.close(Unavailable("closed"))
    assert outcomes == ["closed", "closed"]
    with pytest.raises(Unavailable, match="closed"):
        await inbox.ask(submit_of())


@run
async def test_response_to_a_cancelled_caller_is_dropped() -> None:
    inbox = inbox_of()
    with anyio.move_on_after(1):
        await inbox.ask(submit_of())
    entry = (await inbox.take(1))[0]
    resolve_waiter(entry.waiter, Done(1, "wf.1", "running"))
    assert entry.waiter is not None and entry.waiter.cancelled()
