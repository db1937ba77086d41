"""Test watch streams.

Events arrive once, in order and in whole commits. A stream is resumable and marks any gap (S19). It contains only the
watched workflow or projects (S23).
"""

from typing import Any

import anyio
import anyio.lowlevel
import pytest
from support.daemon.world import SimClock, World, ended, failing, lasting, leader_term, pages, run, submit, task

from ffd.core import events as ev
from ffd.core.commands import Cancel, Retry
from ffd.core.model import AttemptId
from ffd.daemon.app import Daemon
from ffd.daemon.queries.publisher import LAST, PAGE_EVENTS_COUNT, Commit, Scope, Subscription, position_of
from ffd.errors import Refusal, Unavailable
from ffd.host.config.settings import Limits
from ffd.plugins.ports import ListQuery
from ffd.protocol.shapes import WatchPage


def flat(received: list[WatchPage]) -> list[tuple[int, int, str]]:
    return [(event.number, event.index, event.kind) for page in received for event in page.events]


async def watch_to_end(daemon: Daemon, workflow: int, token: str = "0.0") -> list[WatchPage]:
    return [page async for page in daemon.engine.watch(workflow, token)]


@run
async def test_a_watcher_sees_every_event_of_its_workflow_once_and_in_order() -> None:
    async with World().daemon() as daemon:
        accepted = await submit(daemon, task("a"), task("b", "a"), lasting("c", "5s", "b"))
        other = await submit(daemon, lasting("x", "2s"), name="other")
        received = await watch_to_end(daemon, accepted.workflow)
        events = flat(received)
        assert events == sorted(set(events))
        assert events[0][2] == "WorkflowAccepted"
        assert [kind for _, _, kind in events][-2:] == ["WorkflowEnded", "WorkflowForgotten"]
        assert {event.workflow for page in received for event in page.events} == {accepted.workflow}
        assert {event.handle for page in received for event in page.events} == {"wf.1"}
        assert await ended(daemon, other.workflow) == "succeeded"
        # replaying the event log gives the same events
        assert flat(await watch_to_end(daemon, accepted.workflow)) == events
        event_log = await daemon.engine.raw_past_events(accepted.workflow, "0.0", limit=10_000)
        assert flat([event_log]) == events
        assert (await daemon.engine.raw_past_events(accepted.workflow, event_log.token)).events == ()


@run
async def test_a_commit_is_never_split_between_pages() -> None:
    async with World().daemon() as daemon:
        accepted = await submit(daemon, *[task(f"t{number}") for number in range(50)])
        live = await watch_to_end(daemon, accepted.workflow)
        replayed = await watch_to_end(daemon, accepted.workflow)
        assert flat(live) == flat(replayed)
        for received in (live, replayed):
            numbers = [number for page in received for number in sorted({event.number for event in page.events})]
            assert len(numbers) == len(set(numbers))


def commit(number: int, *events: ev.AnyEvent) -> Commit:
    return Commit(number, 0, list(enumerate(events)))


READY = ev.ItemReady(AttemptId(1, "t", 0, 1))


async def record_deliveries(
    subscription: Subscription, received: list[tuple[float, list[int]]], clock: SimClock
) -> None:
    """Record the delivery time and commit numbers of each batch that a watcher receives."""
    while True:
        await subscription.wait()
        received.append((clock.monotonic_ms(), [commit.number for commit in subscription.pop()]))


@run
async def test_first_commit_after_a_pause_is_sent_immediately_and_later_ones_are_batched() -> None:
    clock, received = SimClock(), list[tuple[float, list[int]]]()
    subscription = Subscription(Scope(1), 0, 1_000, clock)
    start_ms = clock.monotonic_ms()
    async with anyio.create_task_group() as group:
        group.start_soon(record_deliveries, subscription, received, clock)
        for number in range(1, 26):
            subscription.push(commit(number, READY))
            await clock.sleep_ms(2.6)
        await clock.sleep_ms(100)
        subscription.push(commit(26, READY))
        await clock.sleep_ms(100)
        group.cancel_scope.cancel()
    assert [numbers for _, numbers in received] == [[1], [*range(2, 11)], [*range(11, 21)], [*range(21, 26)], [26]]
    assert [round(at_ms - start_ms) for at_ms, _ in received] == [0, 25, 50, 75, 165]


@run
async def test_workflow_end_is_sent_immediately() -> None:
    clock, received = SimClock(), list[tuple[float, list[int]]]()
    subscription = Subscription(Scope(1), 0, 1_000, clock)
    start_ms = clock.monotonic_ms()
    async with anyio.create_task_group() as group:
        group.start_soon(record_deliveries, subscription, received, clock)
        for number in range(1, 4):
            subscription.push(commit(number, READY))
            await clock.sleep_ms(1)
        subscription.push(commit(4, READY, ev.WorkflowEnded(1, "succeeded", None)))
        await clock.sleep_ms(100)
        group.cancel_scope.cancel()
    assert [(round(at_ms - start_ms), numbers) for at_ms, numbers in received] == [(0, [1]), (3, [2, 3, 4])]


@run
async def test_page_size_is_limited_and_a_large_commit_gets_a_separate_page() -> None:
    subscription = Subscription(Scope(1), 0, 10 * PAGE_EVENTS_COUNT, SimClock())
    for number, count in ((1, 10), (2, PAGE_EVENTS_COUNT - 10), (3, 1), (4, PAGE_EVENTS_COUNT + 1), (5, 1)):
        subscription.push(commit(number, *[READY] * count))
    received = []
    for _ in range(4):
        await subscription.wait()  # the remaining commits are delivered without delay
        received.append([commit.number for commit in subscription.pop()])
    assert received == [[1, 2], [3], [4], [5]]
    assert subscription.pop() == []


@run
async def test_every_token_resumes_without_gap_or_duplicate() -> None:
    world = World()
    async with world.daemon() as daemon:
        accepted = await submit(daemon, lasting("a", "1s"), lasting("b", "1s", "a"), lasting("c", "1s", "b"))
        all_pages = await watch_to_end(daemon, accepted.workflow)
    async with world.daemon(owner="two") as daemon:
        for position, page in enumerate(all_pages):
            rest = await watch_to_end(daemon, accepted.workflow, page.token)
            assert flat(rest) == flat(all_pages[position + 1 :])


@run
async def test_resuming_during_ongoing_commits_loses_no_events() -> None:
    async with World().daemon() as daemon:
        accepted = await submit(
            daemon, lasting("t0", "1s"), *[lasting(f"t{n}", "1s", f"t{n - 1}") for n in range(1, 30)]
        )
        received: list[WatchPage] = []
        token, is_done = "0.0", False
        while not is_done:
            async for page in daemon.engine.watch(accepted.workflow, token):
                received.append(page)
                token = page.token
                if any(event.kind == "TaskEnded" for event in page.events):
                    break  # simulate a lost connection
            is_done = any(event.kind == "WorkflowForgotten" for event in received[-1].events)
        assert flat(received) == flat(await watch_to_end(daemon, accepted.workflow))


@run
async def test_slow_watcher_gets_one_gap_and_continues() -> None:
    async with World().daemon(limits=Limits(watch_backlog_count=4)) as daemon:
        stream = daemon.engine.watch(0)
        first = await submit(daemon, name="first")
        with anyio.move_on_after(1):
            await anext(stream)  # subscribes, but receives no events
        stream = daemon.engine.watch(0, str(leader_term(daemon).publisher.number))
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
        for number in range(20):  # the watcher is not reading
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
async def test_watcher_that_saw_lost_commits_gets_a_gap() -> None:
    async with World().daemon() as daemon:
        await submit(daemon)
        last = leader_term(daemon).publisher.number
        stream = daemon.engine.watch(0, f"{last + 9}.3")  # a token issued before a database restore
        assert await anext(stream) == WatchPage(str(last), gap=True)
        assert (await anext(stream)).events[0].number == last + 1
        await stream.aclose()


@run
async def test_a_watcher_that_falls_behind_a_burst_catches_up_without_a_gap() -> None:
    async with World().daemon(limits=Limits(watch_backlog_count=30)) as daemon:
        stream = daemon.engine.watch(0, "0.0")
        received = [await anext(stream)]
        for number in range(12):  # the watcher is not reading
            await ended(daemon, (await submit(daemon, name=f"w{number}")).workflow)
        last = leader_term(daemon).publisher.number
        while received[-1].events[-1].number < last:
            received.append(await anext(stream))
        assert not any(page.gap for page in received)
        assert len(flat(received)) > 5 * 30
        assert flat(received) == flat([await read_event_log(daemon)])
        await stream.aclose()


@run
async def test_project_watcher_sees_only_workflows_of_those_projects() -> None:
    """The live and replayed streams match, and have no events about other tenants, nodes or quotas (S23)."""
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
        replayed = [page async for page in daemon.engine.events(0, "0.0", projects=("research/",), follow=False)]
        events = [event for page in replayed for event in page.events]
        assert {(event.project, event.workflow) for event in events} == {("research/llm", "a.1"), ("research", "c.1")}
        assert [event.id for event in events] == live
        assert events[0].type == "workflow.accepted" and events[-1].type == "workflow.ended"
        rest = [page async for page in daemon.engine.events(0, replayed[-1].token, follow=False)]
        assert [page.events for page in rest] == [()], "the last token resumes after the last event"
        middle = [page async for page in daemon.engine.events(0, live[3], projects=("research/",), follow=False)]
        assert [event.id for page in middle for event in page.events] == live[4:]


@run
async def test_change_notifications_are_scoped_to_the_workflow() -> None:
    async with World().daemon() as daemon:
        accepted = await submit(daemon, lasting("a", "10s"))
        await pages(daemon.engine.watch(accepted.workflow, "0.0"), "AttemptRunning")
        workflow_changes, all_changes = daemon.engine.changes(accepted.workflow), daemon.engine.changes()
        number = workflow_changes.number
        other = await submit(daemon, name="other")
        await ended(daemon, other.workflow)
        last = leader_term(daemon).publisher.number
        assert (workflow_changes.number, await all_changes.after(number)) == (number, last)
        assert await workflow_changes.after(number) > last
        workflow_changes.close()
        workflow_changes.close()
        assert len(leader_term(daemon).publisher) == 1
    with pytest.raises(Unavailable):
        await all_changes.after(1 << 60)


@run
async def test_live_workflows_can_be_sorted_and_filtered() -> None:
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


async def read_event_log(daemon: Daemon) -> WatchPage:
    """Return the entire event log as one page."""
    return await leader_term(daemon).publisher.read_event_log(WatchPage, Scope(), (0, 0), 1_000_000)


@run
async def test_one_commit_larger_than_the_backlog_is_still_seen() -> None:
    subscription = Subscription(Scope(1), 0, limit_count=3, clock=SimClock())
    subscription.push(commit(1, *[READY] * 9))
    assert subscription.lost is None
    (received,) = subscription.pop()
    assert len(received.events) == 9


@run
async def test_watch_of_an_ended_workflow_terminates() -> None:
    async with World().daemon() as daemon:
        accepted = await submit(daemon)
        await ended(daemon, accepted.workflow)
        assert await watch_to_end(daemon, accepted.workflow, "") == []
        last = (await watch_to_end(daemon, accepted.workflow))[-1]
        assert await watch_to_end(daemon, accepted.workflow, last.token) == []


@run
async def test_a_retried_workflow_is_watched_to_its_second_end() -> None:
    async with World().daemon() as daemon:
        accepted = await submit(daemon, failing("a"))
        first = await watch_to_end(daemon, accepted.workflow)
        await daemon.engine.ask(Retry(workflow=accepted.workflow))
        second = await watch_to_end(daemon, accepted.workflow)
        kinds = [kind for _, _, kind in flat(second)]
        assert kinds.count("WorkflowForgotten") == 2 and kinds[-1] == "WorkflowForgotten"
        assert flat(second)[: len(flat(first))] == flat(first)


@run
async def test_watcher_does_not_miss_a_workflow_end_that_is_being_committed() -> None:
    """A watcher that subscribes while the final commit is in flight must still receive that commit."""
    world = World()
    deps = world.deps()
    async with world.daemon(deps) as daemon:
        accepted = await submit(daemon, lasting("a", "1h"))
        await pages(daemon.engine.watch(accepted.workflow, "0.0"), "AttemptRunning")
        gate, reached = anyio.Event(), anyio.Event()

        async def hold() -> None:
            reached.set()
            await gate.wait()

        deps.failpoints.arm("commit.after", hold)
        token = f"{leader_term(daemon).publisher.number}"
        received: list[WatchPage] = []

        async def watch() -> None:
            received.extend(await watch_to_end(daemon, accepted.workflow, token))

        async with anyio.create_task_group() as group:
            group.start_soon(daemon.engine.ask, Cancel(workflow=accepted.workflow, now=True))
            await reached.wait()
            group.start_soon(watch)
            await anyio.sleep(60)
            assert received == []
            deps.failpoints.disarm("commit.after")
            gate.set()
        assert flat(received)[-1][2] == "WorkflowForgotten"


@run
async def test_watchers_are_notified_when_the_leader_steps_down() -> None:
    world = World()
    outcome: list[str] = []
    async with world.daemon() as daemon:
        accepted = await submit(daemon, lasting("a", "1h"))

        async def watch() -> None:
            try:
                await watch_to_end(daemon, accepted.workflow)
            except Unavailable as error:
                outcome.append(error.code)

        async with anyio.create_task_group() as group:
            group.start_soon(watch)
            await anyio.sleep(1)
            daemon.stop()
    assert outcome == ["unavailable"]
    assert len(active_terms(daemon)) == 0


def active_terms(daemon: Daemon) -> list[object]:
    return [daemon.engine.term] if daemon.engine.term else []


@run
async def test_closing_a_stream_unsubscribes_the_watcher() -> None:
    async with World().daemon() as daemon:
        accepted = await submit(daemon, lasting("a", "1h"))
        stream = daemon.engine.watch(accepted.workflow, "0.0")
        await anext(stream)
        assert len(leader_term(daemon).publisher) == 1
        await stream.aclose()
        assert len(leader_term(daemon).publisher) == 0


@run
async def test_invalid_token_is_rejected_before_the_stream_starts() -> None:
    """An early error becomes an HTTP error status. If the stream failed later, a browser would keep reconnecting."""
    async with World().daemon() as daemon:
        with pytest.raises(Refusal):
            daemon.engine.watch(0, "x")


def test_token_parsing() -> None:
    assert position_of("") is None
    assert position_of("0.0") == (0, 0)
    assert position_of("12.3") == (12, 3)
    assert position_of("12") == (12, LAST)
    for text in ("x", "1.", ".1", "1.2.3", "-1.0", "1.x", "٣.0", "9" * 40, "1 .0"):
        with pytest.raises(Refusal) as caught:
            position_of(text)
        assert caught.value.field == "token"
