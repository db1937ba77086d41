"""Watching: ordered, unique, atomic per commit, resumable, or an explicit gap (S19); one workflow only (S23)."""

from __future__ import annotations

from typing import Any

import anyio
import anyio.lowlevel
import pytest
from world import SimClock, World, ended, failing, lasting, pages, reign_of, run, submit, task

from ffd.core import events as ev
from ffd.core.commands import Cancel, Retry
from ffd.core.model import AttemptId
from ffd.daemon.app import Daemon
from ffd.daemon.publisher import LAST, PAGE_EVENTS_COUNT, Commit, Scope, Subscription, position_of
from ffd.errors import Refusal, Unavailable
from ffd.plugins.ports import ListQuery
from ffd.protocol.shapes import WatchPage
from ffd.settings import Limits


def flat(found: list[WatchPage]) -> list[tuple[int, int, str]]:
    return [(event.number, event.index, event.kind) for page in found for event in page.events]


async def everything(daemon: Daemon, workflow: int, token: str = "0.0") -> list[WatchPage]:
    return [page async for page in daemon.engine.watch(workflow, token)]


@run
async def test_a_watcher_sees_every_event_of_its_workflow_once_and_in_order() -> None:
    async with World().daemon() as daemon:
        answer = await submit(daemon, task("a"), task("b", "a"), lasting("c", "5s", "b"))
        other = await submit(daemon, lasting("x", "2s"), name="other")
        found = await everything(daemon, answer.workflow)
        events = flat(found)
        assert events == sorted(set(events))
        assert events[0][2] == "WorkflowAccepted"
        assert [kind for _, _, kind in events][-2:] == ["WorkflowEnded", "WorkflowForgotten"]
        assert {event.workflow for page in found for event in page.events} == {answer.workflow}
        assert {event.handle for page in found for event in page.events} == {"wf.1"}
        assert await ended(daemon, other.workflow) == "succeeded"
        assert flat(await everything(daemon, answer.workflow)) == events  # from the story, the same
        story = await daemon.engine.story(answer.workflow, "0.0", limit=10_000)
        assert flat([story]) == events
        assert (await daemon.engine.story(answer.workflow, story.token)).events == ()


@run
async def test_a_commit_is_never_split_between_pages() -> None:
    async with World().daemon() as daemon:
        answer = await submit(daemon, *[task(f"t{number}") for number in range(50)])
        live = await everything(daemon, answer.workflow)
        again = await everything(daemon, answer.workflow)
        assert flat(live) == flat(again)
        for found in (live, again):
            numbers = [number for page in found for number in sorted({event.number for event in page.events})]
            assert len(numbers) == len(set(numbers))


def commit(number: int, *events: ev.AnyEvent) -> Commit:
    return Commit(number, 0, list(enumerate(events)))


READY = ev.ItemReady(AttemptId(1, "t", 0, 1))


async def told(subscription: Subscription, found: list[tuple[float, list[int]]], clock: SimClock) -> None:
    """What a watcher gets, and when."""
    while True:
        await subscription.wait()
        found.append((clock.monotonic_ms(), [commit.number for commit in subscription.pop()]))


@run
async def test_the_first_commit_after_a_pause_is_told_at_once_and_what_follows_together() -> None:
    clock, found = SimClock(), list[tuple[float, list[int]]]()
    subscription = Subscription(Scope(1), 0, 1_000, clock)
    start_ms = clock.monotonic_ms()
    async with anyio.create_task_group() as group:
        group.start_soon(told, subscription, found, clock)
        for number in range(1, 26):
            subscription.push(commit(number, READY))
            await clock.sleep_ms(1)
        await clock.sleep_ms(100)
        subscription.push(commit(26, READY))
        await clock.sleep_ms(100)
        group.cancel_scope.cancel()
    assert [numbers for _, numbers in found] == [[1], [*range(2, 11)], [*range(11, 21)], [*range(21, 26)], [26]]
    assert [round(at_ms - start_ms) for at_ms, _ in found] == [0, 10, 20, 30, 125]


@run
async def test_the_end_of_a_workflow_is_told_at_once() -> None:
    clock, found = SimClock(), list[tuple[float, list[int]]]()
    subscription = Subscription(Scope(1), 0, 1_000, clock)
    start_ms = clock.monotonic_ms()
    async with anyio.create_task_group() as group:
        group.start_soon(told, subscription, found, clock)
        for number in range(1, 4):
            subscription.push(commit(number, READY))
            await clock.sleep_ms(1)
        subscription.push(commit(4, READY, ev.WorkflowEnded(1, "succeeded", None)))
        await clock.sleep_ms(100)
        group.cancel_scope.cancel()
    assert [(round(at_ms - start_ms), numbers) for at_ms, numbers in found] == [(0, [1]), (3, [2, 3, 4])]


@run
async def test_a_page_is_bounded_and_a_large_commit_is_a_page_of_its_own() -> None:
    subscription = Subscription(Scope(1), 0, 10 * PAGE_EVENTS_COUNT, SimClock())
    for number, count in ((1, 10), (2, PAGE_EVENTS_COUNT - 10), (3, 1), (4, PAGE_EVENTS_COUNT + 1), (5, 1)):
        subscription.push(commit(number, *[READY] * count))
    found = []
    for _ in range(4):
        await subscription.wait()  # what is left needs no pause
        found.append([commit.number for commit in subscription.pop()])
    assert found == [[1, 2], [3], [4], [5]]
    assert subscription.pop() == []


@run
async def test_every_token_resumes_without_gap_or_duplicate() -> None:
    world = World()
    async with world.daemon() as daemon:
        answer = await submit(daemon, lasting("a", "1s"), lasting("b", "1s", "a"), lasting("c", "1s", "b"))
        whole = await everything(daemon, answer.workflow)
    async with world.daemon(owner="two") as daemon:
        for position, page in enumerate(whole):
            rest = await everything(daemon, answer.workflow, page.token)
            assert flat(rest) == flat(whole[position + 1 :])


@run
async def test_resuming_while_commits_go_on_loses_nothing() -> None:
    async with World().daemon() as daemon:
        answer = await submit(daemon, lasting("t0", "1s"), *[lasting(f"t{n}", "1s", f"t{n - 1}") for n in range(1, 30)])
        found: list[WatchPage] = []
        token, is_over = "0.0", False
        while not is_over:
            async for page in daemon.engine.watch(answer.workflow, token):
                found.append(page)
                token = page.token
                if any(event.kind == "TaskEnded" for event in page.events):
                    break  # the connection is lost
            is_over = any(event.kind == "WorkflowForgotten" for event in found[-1].events)
        assert flat(found) == flat(await everything(daemon, answer.workflow))


@run
async def test_a_slow_watcher_gets_one_gap_and_goes_on() -> None:
    async with World().daemon(limits=Limits(watch_backlog_count=4)) as daemon:
        stream = daemon.engine.watch(0)
        first = await submit(daemon, name="first")
        with anyio.move_on_after(1):
            await anext(stream)  # subscribes; nothing happens meanwhile
        stream = daemon.engine.watch(0, str(reign_of(daemon).publisher.number))
        waiting = anyio.Event()

        async def read_one() -> None:
            page = await anext(stream)
            assert not page.gap
            waiting.set()

        async with anyio.create_task_group() as group:
            group.start_soon(read_one)
            await anyio.sleep(1)
            await submit(daemon, name="second")
            await waiting.wait()
        for number in range(20):  # nobody reads
            await ended(daemon, (await submit(daemon, name=f"w{number}")).workflow)
        page = await anext(stream)
        assert page.gap and page.events == ()
        after = await anext(stream)
        assert not after.gap
        assert (after.events[0].number, 0) > tuple(int(part) for part in page.token.split("."))
        assert "ffd_watch_gaps_total 1.0" in daemon.engine.metrics()
        await stream.aclose()
        assert first.handle == "first.1"


@run
async def test_a_watcher_that_saw_lost_commits_is_told() -> None:
    async with World().daemon() as daemon:
        await submit(daemon)
        last = reign_of(daemon).publisher.number
        stream = daemon.engine.watch(0, f"{last + 9}.3")  # it was there before the database was restored
        assert await anext(stream) == WatchPage(str(last), gap=True)
        assert (await anext(stream)).events[0].number == last + 1
        await stream.aclose()


@run
async def test_a_watcher_that_falls_behind_a_burst_catches_up_without_a_gap() -> None:
    async with World().daemon(limits=Limits(watch_backlog_count=30)) as daemon:
        stream = daemon.engine.watch(0, "0.0")
        found = [await anext(stream)]
        for number in range(12):  # nobody reads
            await ended(daemon, (await submit(daemon, name=f"w{number}")).workflow)
        last = reign_of(daemon).publisher.number
        while found[-1].events[-1].number < last:
            found.append(await anext(stream))
        assert not any(page.gap for page in found)
        assert len(flat(found)) > 5 * 30
        assert flat(found) == flat([await whole(daemon)])
        await stream.aclose()


@run
async def test_a_watcher_of_projects_sees_their_workflows_alone() -> None:
    """Live and from the event log the same; nothing of other tenants, of nodes or of quotas (S23)."""
    async with World().daemon() as daemon:
        live: list[str] = []

        async def follow() -> None:
            async for batch in daemon.engine.events(0, projects=("research/",)):
                live.extend(event.id for event in batch.events)

        async with anyio.create_task_group() as group:
            group.start_soon(follow)
            await anyio.sleep(1)
            for name, project in (("a", "research/llm"), ("b", "robotics"), ("c", "research"), ("d", "research2")):
                await ended(daemon, (await submit(daemon, name=name, project=project)).workflow)
            await anyio.sleep(1)
            group.cancel_scope.cancel()
        again = [page async for page in daemon.engine.events(0, "0.0", projects=("research/",), follow=False)]
        events = [event for page in again for event in page.events]
        assert {(event.project, event.workflow) for event in events} == {("research/llm", "a.1"), ("research", "c.1")}
        assert [event.id for event in events] == live
        assert events[0].type == "workflow.accepted" and events[-1].type == "workflow.ended"
        rest = [page async for page in daemon.engine.events(0, again[-1].token, follow=False)]
        assert [page.events for page in rest] == [()], "the last token is where to go on"
        middle = [page async for page in daemon.engine.events(0, live[3], projects=("research/",), follow=False)]
        assert [event.id for page in middle for event in page.events] == live[4:]


@run
async def test_changes_of_a_workflow_are_told_without_its_events() -> None:
    async with World().daemon() as daemon:
        answer = await submit(daemon, lasting("a", "10s"))
        await pages(daemon.engine.watch(answer.workflow, "0.0"), "AttemptRunning")
        of_it, of_all = daemon.engine.changes(answer.workflow), daemon.engine.changes()
        number = of_it.number
        other = await submit(daemon, name="other")
        await ended(daemon, other.workflow)
        last = reign_of(daemon).publisher.number
        assert (of_it.number, await of_all.after(number)) == (number, last)
        assert await of_it.after(number) > last
        of_it.close()
        of_it.close()
        assert len(reign_of(daemon).publisher) == 1
    with pytest.raises(Unavailable):
        await of_all.after(1 << 60)


@run
async def test_workflows_that_have_not_ended_come_in_any_order() -> None:
    async with World().daemon() as daemon:
        for name, project, priority in (("b", "x", 3), ("c", "y", 9), ("a", "x/z", 9), ("d", "x", 1)):
            await submit(daemon, lasting("t", "1h"), name=name, project=project, priority=priority)
        await ended(daemon, (await submit(daemon, name="e", project="x", priority=10)).workflow)

        async def names(order: str, *projects: str, skip: int = 0, **query: Any) -> str:
            pages = await daemon.engine.live_workflows(ListQuery(**query), projects, order, skip)
            return " ".join(page.name for page in pages)

        assert await names("oldest") == "b c a d"
        assert await names("priority") == "c a b d"
        assert await names("priority", skip=1, limit=2) == "a b"
        assert await names("name", "x/") == "a b d"
        assert await names("project", "x") == "b d"
        assert await names("state", states=("suspended",)) == ""
        assert await names("oldest", name="a") == "a"


async def whole(daemon: Daemon) -> WatchPage:
    """The story of everything."""
    return await reign_of(daemon).publisher.read_event_log(WatchPage, Scope(), (0, 0), 1_000_000)


@run
async def test_one_commit_larger_than_the_backlog_is_still_seen() -> None:
    subscription = Subscription(Scope(1), 0, limit_count=3, clock=SimClock())
    subscription.push(commit(1, *[READY] * 9))
    assert subscription.lost is None
    (found,) = subscription.pop()
    assert len(found.events) == 9


@run
async def test_watching_an_ended_workflow_ends() -> None:
    async with World().daemon() as daemon:
        answer = await submit(daemon)
        await ended(daemon, answer.workflow)
        assert await everything(daemon, answer.workflow, "") == []
        last = (await everything(daemon, answer.workflow))[-1]
        assert await everything(daemon, answer.workflow, last.token) == []


@run
async def test_a_retried_workflow_is_watched_to_its_second_end() -> None:
    async with World().daemon() as daemon:
        answer = await submit(daemon, failing("a"))
        first = await everything(daemon, answer.workflow)
        await daemon.engine.ask(Retry(workflow=answer.workflow))
        second = await everything(daemon, answer.workflow)
        kinds = [kind for _, _, kind in flat(second)]
        assert kinds.count("WorkflowForgotten") == 2 and kinds[-1] == "WorkflowForgotten"
        assert flat(second)[: len(flat(first))] == flat(first)


@run
async def test_the_end_that_is_decided_but_not_durable_is_not_missed() -> None:
    """A watcher that comes while the commit with the end is under way must still get it."""
    world = World()
    parts = world.parts()
    async with world.daemon(parts) as daemon:
        answer = await submit(daemon, lasting("a", "1h"))
        await pages(daemon.engine.watch(answer.workflow, "0.0"), "AttemptRunning")
        gate, reached = anyio.Event(), anyio.Event()

        async def hold() -> None:
            reached.set()
            await gate.wait()

        parts.failpoints.arm("commit.after", hold)
        token = f"{reign_of(daemon).publisher.number}"
        found: list[WatchPage] = []

        async def watch() -> None:
            found.extend(await everything(daemon, answer.workflow, token))

        async with anyio.create_task_group() as group:
            group.start_soon(daemon.engine.ask, Cancel(workflow=answer.workflow, now=True))
            await reached.wait()
            group.start_soon(watch)
            await anyio.sleep(60)
            assert found == []
            parts.failpoints.disarm("commit.after")
            gate.set()
        assert flat(found)[-1][2] == "WorkflowForgotten"


@run
async def test_watchers_are_told_when_the_leader_steps_down() -> None:
    world = World()
    outcome: list[str] = []
    async with world.daemon() as daemon:
        answer = await submit(daemon, lasting("a", "1h"))

        async def watch() -> None:
            try:
                await everything(daemon, answer.workflow)
            except Unavailable as error:
                outcome.append(error.code)

        async with anyio.create_task_group() as group:
            group.start_soon(watch)
            await anyio.sleep(1)
            daemon.stop()
    assert outcome == ["unavailable"]
    assert len(reign_count(daemon)) == 0


def reign_count(daemon: Daemon) -> list[object]:
    return [daemon.engine.term] if daemon.engine.term else []


@run
async def test_a_watcher_that_leaves_is_forgotten() -> None:
    async with World().daemon() as daemon:
        answer = await submit(daemon, lasting("a", "1h"))
        stream = daemon.engine.watch(answer.workflow, "0.0")
        await anext(stream)
        assert len(reign_of(daemon).publisher) == 1
        await stream.aclose()
        assert len(reign_of(daemon).publisher) == 0


@run
async def test_a_wrong_token_is_refused_before_a_stream_begins() -> None:
    """Over HTTP it is a status then, and no stream that a browser would open again and again."""
    async with World().daemon() as daemon:
        with pytest.raises(Refusal):
            daemon.engine.watch(0, "x")


def test_tokens() -> None:
    assert position_of("") is None
    assert position_of("0.0") == (0, 0)
    assert position_of("12.3") == (12, 3)
    assert position_of("12") == (12, LAST)
    for text in ("x", "1.", ".1", "1.2.3", "-1.0", "1.x", "٣.0", "9" * 40, "1 .0"):
        with pytest.raises(Refusal) as caught:
            position_of(text)
        assert caught.value.field == "token"
