"""The publisher: durable commits -> watchers. Ordered, unique, atomic per commit, or an explicit gap (S19).

`publish` only hands a commit to those who watch, and costs nothing while nobody does; pages are made by each watcher in
its own task. The first commit after a pause is told at once, what follows within PACE_MS together: watching costs by
the time that passes, not by the commit. One that falls behind by more than `limits.watch_backlog_count` events catches
up from the story; one that is ten times as far behind gets one gap marker and goes on from there: a slow reader never
slows the writer, nor fills memory. A watcher of one workflow, or of projects, sees only those (S23).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from typing import Any, NamedTuple, TypeVar

import anyio.lowlevel

from ffd.core import events as ev
from ffd.core.views.public_events import public_event
from ffd.core.views.workflows import event_page
from ffd.daemon.clock import Alarm, Clock
from ffd.daemon.ref_resolver import NOBODY, Names, Owner
from ffd.daemon.telemetry import Metrics
from ffd.errors import FfdError, Refusal, copy_of
from ffd.plugins.ports import Batch, Store, StoryEntry, is_within
from ffd.protocol.shapes import EventBatch, WatchPage

Position = tuple[int, int]  # of an event: commit number, index in the commit
Numbered = tuple[int, ev.AnyEvent]  # an event and its index in the commit
LAST = 1 << 62  # an index after every event of a commit
CATCH_UP_TIMES = 10  # how many backlogs a watcher may have lost and still catch up from the story
HasEnded = Callable[[], Awaitable[bool]]
STORY_ENTRIES_COUNT = 500  # read from the store at once
TURN_COUNT = 200  # pages of events made before others have their turn
PACE_MS = 10.0  # between two pages for a watcher; the end of a workflow does not wait for it
PAGE_EVENTS_COUNT = 200  # of several commits in one page; one commit alone may have more


P = TypeVar("P", WatchPage, EventBatch)

# The two forms in which events are given, by the page that holds them: how one of its events is made.
MAKE: dict[type, Callable[[Commit, int, ev.AnyEvent, Owner], Any]] = {
    WatchPage: lambda commit, index, event, owner: event_page(commit.number, index, commit.at_ms, event, owner.handle),
    EventBatch: lambda commit, index, event, owner: public_event(commit.number, index, commit.at_ms, event, *owner),
}


class Scope(NamedTuple):
    """Whose events: of one workflow; or, with workflow 0, of all in `projects` (as in ports.is_within); or everything,
    also what happens to nodes and tenants."""

    workflow: int = 0
    projects: tuple[str, ...] = ()

    def holds(self, project: str) -> bool:
        """Is a workflow of this project in it? Only asked of a scope of projects."""
        return bool(project) and any(is_within(project, one) for one in self.projects)


EVERYTHING = Scope()


class Commit(NamedTuple):
    """What a watcher may see of one commit: its events, each with its index."""

    number: int
    at_ms: int
    events: list[Numbered]


class Subscription:
    """What waits for one watcher. `since` is the last commit before it; commits after that are here, or were lost."""

    def __init__(self, scope: Scope, since: int, limit_count: int, clock: Clock) -> None:
        self.scope = scope
        self.since = since
        self.lost: Position | None = None  # the last event that was dropped
        self.lost_count = 0
        self.closed: FfdError | None = None
        self._limit_count = limit_count
        self._clock = clock
        self._commits: deque[Commit] = deque()
        self._count = 0
        self._due_ms = 0.0  # monotonic: the next page is not made before
        self._alarm: Alarm | None = None
        self._woken = asyncio.Event()

    def push(self, commit: Commit) -> None:
        """One more commit; when there are too many events, all that wait are dropped. One commit alone is never too
        large, else a large one could not be watched at all."""
        if self._commits and self._count + len(commit.events) > self._limit_count:
            last = self._commits[-1]
            self.lost = (last.number, last.events[-1][0])
            self.lost_count += self._count
            self._commits.clear()
            self._count = 0
        self._commits.append(commit)
        self._count += len(commit.events)
        is_end = any(type(event) is ev.WorkflowEnded for _, event in commit.events)
        if is_end or self._clock.monotonic_ms() >= self._due_ms:
            self._woken.set()
        elif self._alarm is None:
            self._alarm = self._clock.call_at(self._due_ms, self._woken.set)

    def end(self, reason: FfdError) -> None:
        self.closed = reason
        self._woken.set()

    def pop(self) -> list[Commit]:
        """What waits, oldest first; no more than fits one page."""
        taken: list[Commit] = []
        room = PAGE_EVENTS_COUNT
        while self._commits and (not taken or len(self._commits[0].events) <= room):
            taken.append(self._commits.popleft())
            room -= len(taken[-1].events)
        self._count -= PAGE_EVENTS_COUNT - room
        if not self._commits:
            self._rest()
        return taken

    def _rest(self) -> None:
        """All is told: no page for a while."""
        self._woken.clear()
        self._due_ms = self._clock.monotonic_ms() + PACE_MS
        if self._alarm is not None:
            self._alarm.cancel()
            self._alarm = None

    async def wait(self) -> None:
        """Until something waits, and it is time for it. Raises the reason when nothing will come any more."""
        while not (self._woken.is_set() and (self._commits or self.lost is not None)):
            if self.closed is not None and not self._commits:
                raise copy_of(self.closed)
            self._woken.clear()
            await self._woken.wait()


class Changes:
    """Says that there was a commit with events of a scope, and gives none of them. See `api.engine.Changes`."""

    def __init__(self, publisher: Publisher, scope: Scope) -> None:
        self.scope = scope
        self.number = publisher.number
        self._publisher = publisher
        self._reason: FfdError | None = None
        self._moved = asyncio.Event()

    def push(self, commit: Commit) -> None:
        self.number = commit.number
        self._moved.set()

    def end(self, reason: FfdError) -> None:
        self._reason = reason
        self._moved.set()

    async def after(self, number: int) -> int:
        while self.number <= number:
            if self._reason is not None:
                raise copy_of(self._reason)
            self._moved.clear()
            await self._moved.wait()
        return self.number

    def close(self) -> None:
        self._publisher.leave(self)


class Publisher:
    """Of one reign. `number` is the last commit that was published; `settled` waits until all that was decided is."""

    def __init__(
        self, store: Store, names: Names, number: int, limit_count: int, clock: Clock, metrics: Metrics
    ) -> None:
        self.number = number
        self._store = store
        self._clock = clock
        self._names = names
        self._limit_count = limit_count
        self._metrics = metrics
        self._subscriptions: dict[Scope, list[Subscription | Changes]] = {}

    def __len__(self) -> int:
        return sum(len(found) for found in self._subscriptions.values())

    # ------------------------------------------------------------------------------------------------------ commits

    def publish(self, batch: Batch) -> None:
        """This commit is durable."""
        self.number = batch.number
        if not self._subscriptions:
            return
        everything = list(enumerate(batch.events))
        by_workflow: dict[int, list[Numbered]] = {}
        if any(scope != EVERYTHING for scope in self._subscriptions):
            for numbered in everything:
                _, event = numbered
                by_workflow.setdefault(ev.subject_of(event).workflow, []).append(numbered)
        for scope, subscriptions in self._subscriptions.items():
            events = everything if scope == EVERYTHING else self._within(scope, by_workflow)
            if events:
                commit = Commit(batch.number, batch.at_ms, events)
                for subscription in subscriptions:
                    subscription.push(commit)

    def _within(self, scope: Scope, by_workflow: dict[int, list[Numbered]]) -> list[Numbered]:
        """The events of a scope, in order."""
        if scope.workflow:
            return by_workflow.get(scope.workflow, [])
        found = [
            numbered
            for workflow, events in by_workflow.items()
            if scope.holds(self._names.known_owner(workflow).project)
            for numbered in events
        ]
        return sorted(found, key=lambda numbered: numbered[0])

    def close(self, reason: FfdError) -> None:
        """No further commits: watchers are told why, once they have read what waits."""
        for found in self._subscriptions.values():
            for subscription in found:
                subscription.end(reason)

    # ----------------------------------------------------------------------------------------------------- watchers

    async def watch(
        self, kind: type[P], scope: Scope, after: Position | None, has_ended: HasEnded, *, follow: bool = True
    ) -> AsyncGenerator[P, None]:
        """Pages of this kind from after `after` (None = from now), first from the story, then live. Ends when the
        workflow has ended and all was given; without `follow` when all is given that there is, with an empty page whose
        token says so. `has_ended` is asked once, when nothing can be missed any more: has it ended, and was its end
        published?"""
        subscription = self._subscribe(scope)
        given, is_behind = after or (subscription.since, LAST), after is not None
        try:
            is_over = await has_ended()
            while True:
                while is_behind:
                    async for past in _gathered(self._replay(scope, given, subscription.since)):
                        for commit in past:
                            is_over = ended_after(commit, scope.workflow, is_over)
                        page = await self._page(kind, past)
                        if page.events:
                            yield page
                    given = (subscription.since, LAST)
                    is_behind = subscription.lost is not None and follow
                    subscription = self._renew(subscription) if is_behind else subscription
                if not follow:
                    yield kind(str(subscription.since))
                    return
                if not is_over:
                    await subscription.wait()
                if subscription.lost is not None:
                    if subscription.lost_count <= CATCH_UP_TIMES * self._limit_count:
                        subscription, is_behind = self._renew(subscription), True
                        continue
                    yield self._gap(kind, subscription)
                live = subscription.pop()
                for commit in live:
                    given, is_over = (commit.number, LAST), ended_after(commit, scope.workflow, is_over)
                if live:
                    page = await self._page(kind, live)
                    if page.events:
                        yield page
                elif is_over:
                    return
        finally:
            self.leave(subscription)

    async def story(self, kind: type[P], scope: Scope, after: Position, limit: int) -> P:
        """Whole commits after a position, as one page of at least one commit and about `limit` events."""
        events: list[Any] = []
        async for commit in self._replay(scope, after, self.number):
            events.extend((await self._page(kind, [commit])).events)
            after = (commit.number, commit.events[-1][0])
            if len(events) >= limit:
                break
        return kind(token_of(after), tuple(events))

    def changes(self, scope: Scope) -> Changes:
        changes = Changes(self, scope)
        self._subscriptions.setdefault(scope, []).append(changes)
        return changes

    def _subscribe(self, scope: Scope) -> Subscription:
        subscription = Subscription(scope, self.number, self._limit_count, self._clock)
        self._subscriptions.setdefault(scope, []).append(subscription)
        return subscription

    def _renew(self, subscription: Subscription) -> Subscription:
        """Begin again from the last commit: what came before is to be read from the story."""
        self.leave(subscription)
        return self._subscribe(subscription.scope)

    def leave(self, subscription: Subscription | Changes) -> None:
        """Nothing more for it. Idempotent."""
        found = self._subscriptions.get(subscription.scope, [])
        if subscription in found:
            found.remove(subscription)
        if not found:
            self._subscriptions.pop(subscription.scope, None)

    def _gap(self, kind: type[P], subscription: Subscription) -> P:
        assert subscription.lost is not None
        page = kind(token_of(subscription.lost), gap=True)
        subscription.lost, subscription.lost_count = None, 0
        self._metrics.gaps.inc()
        return page

    async def _page(self, kind: type[P], commits: list[Commit]) -> P:
        make = MAKE[kind]
        events: list[Any] = []
        owners = {0: NOBODY}
        for commit in commits:
            for count, (index, event) in enumerate(commit.events, start=1):
                if count % TURN_COUNT == 0:
                    await anyio.lowlevel.checkpoint()
                workflow = ev.subject_of(event).workflow
                owner = owners.get(workflow)
                if owner is None:
                    owner = owners[workflow] = await self._names.owner(workflow)
                made = make(commit, index, event, owner)
                if made is not None:
                    events.append(made)
        return kind(token_of((commits[-1].number, commits[-1].events[-1][0])), tuple(events))

    async def _replay(self, scope: Scope, after: Position, until: int) -> AsyncIterator[Commit]:
        """Whole commits of the story, oldest first, up to commit `until`."""
        limit, pending = STORY_ENTRIES_COUNT, Commit(0, 0, [])
        while after[0] <= until:
            entries = await self._store.read_story(after, scope.workflow, limit)
            for entry in entries:
                if entry.number > until:
                    break
                if entry.number != pending.number:
                    if pending.events:
                        yield pending
                    pending = Commit(entry.number, entry.at_ms, [])
                if not scope.projects or await self._is_of(scope, entry):
                    pending.events.extend(_numbered(entry))
            if len(entries) < limit or entries[-1].number > until:
                break
            after = (entries[-1].number, entries[-1].index + len(entries[-1].events) - 1)
        if pending.events:
            yield pending

    async def _is_of(self, scope: Scope, entry: StoryEntry) -> bool:
        """Is this entry of a workflow in the scope's projects? The events of an entry are all of one workflow."""
        workflow = ev.subject_of(entry.events[0]).workflow
        return scope.holds((await self._names.owner(workflow)).project)


async def _gathered(commits: AsyncIterator[Commit]) -> AsyncIterator[list[Commit]]:
    """As many together as fit one page."""
    found: list[Commit] = []
    room = PAGE_EVENTS_COUNT
    async for commit in commits:
        if found and len(commit.events) > room:
            yield found
            found, room = [], PAGE_EVENTS_COUNT
        found.append(commit)
        room -= len(commit.events)
    if found:
        yield found


def _numbered(entry: StoryEntry) -> list[Numbered]:
    return list(enumerate(entry.events, start=entry.index))


def ended_after(commit: Commit, workflow: int, is_over: bool) -> bool:
    """Is the watched workflow over after this commit? A user's retry opens it again."""
    if workflow:
        for _, event in commit.events:
            if isinstance(event, ev.WorkflowForgotten):
                is_over = True
            elif isinstance(event, ev.WorkflowReopened):
                is_over = False
    return is_over


# ---------------------------------------------------------------------------------------------------- resume tokens


def token_of(position: Position) -> str:
    commit, index = position
    return f"{commit}.{index}"


def position_of(token: str) -> Position | None:
    """The position a token names; "" = none. A number alone = after the whole of that commit. Refusal (invalid)."""
    if not token:
        return None
    number, dot, index = token.partition(".")
    digits = number + index
    if not (digits.isascii() and digits.isdecimal() and number) or (dot and not index) or len(digits) > 36:
        raise Refusal("not a token of this API", field="token", hint='"0.0" starts at the beginning, "" now')
    return int(number), int(index) if dot else LAST
