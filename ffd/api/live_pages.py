"""Pages of lists that keep themselves up to date, for dashboards. Each page is made once for all who watch it.

Ten dashboards show the newest 50 workflows: they share one `LivePage`. When a commit changes something, one of the ten
makes the page anew, while the others wait for it, and compares each row with what it was; all ten send the same bytes:

    version 1   whole   rows 42, 41, 40 ...                         to whoever comes
    version 2   change  row 41; the order is as it was               to whoever has version 1
    version 3   change  row 43; the keys are 43, 42, 41 ...          to whoever has version 2
                whole   with `gap`                                   to whoever still has version 1

So a slow reader costs no memory, and what all this costs the daemon is bounded: a page is made PER_SECOND times a
second at most, and all pages together take no more than SHARE of a core. When that is not enough they are made less
often.

Never here: what a row says (`core.views.workflows`), what a caller may see (`access`).
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import anyio
import msgspec

from ffd.api import tenants
from ffd.api.access import Access
from ffd.api.engine import Changes
from ffd.api.limits import page_size
from ffd.core.pages import Page
from ffd.errors import Refusal
from ffd.plugins.ports import ListQuery
from ffd.proto.ffd.v1.live_pb2 import LivePageUpdate

PER_SECOND = 5
SHARE = 0.02  # of a core, for making all pages
QUIET_S = 2.0  # a page is made anew also when nothing was committed: progress and times are in no commit


class LiveQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Which page of which list. The fields are those of LivePageRequest; `workflow` is what `ref` names."""

    list: str
    workflow: int = 0
    task: str = ""
    scope: str = ""
    name: str = ""
    states: tuple[str, ...] = ()
    by: str = ""
    order: str = ""
    after: str = ""
    skip: int = 0
    limit: int = 0


class Source(NamedTuple):
    """Where the rows of a list come from. `key`: the field that names a row within it."""

    key: str
    read: Callable[[Access, LiveQuery], Awaitable[Sequence[Page]]]


async def _workflows(access: Access, query: LiveQuery) -> Sequence[Page]:
    asked = ListQuery(
        project=query.scope,
        name=query.name,
        states=query.states,
        by=query.by,
        before=_number(query.after, 0),
        limit=query.limit,
    )
    found = access.live_workflows(asked, query.order, query.skip) if query.order else access.workflows(asked)
    return [msgspec.structs.replace(page, number=0) for page in await found]  # it changes with each commit


async def _queue(access: Access, query: LiveQuery) -> Sequence[Page]:
    return (await access.queue(query.scope))[query.skip : query.skip + query.limit]


LISTS = {
    "workflows": Source("id", _workflows),
    "tasks": Source("name", lambda access, query: access.engine.tasks(query.workflow, query.after, query.limit)),
    "items": Source(
        "item",
        lambda access, query: access.engine.items(query.workflow, query.task, _number(query.after, -1), query.limit),
    ),
    "nodes": Source("name", lambda access, query: access.engine.nodes(query.after, query.limit)),
    "queue": Source("position", _queue),
    "gpus": Source("model", lambda access, query: access.engine.gpus()),
    "shares": Source("tenant", lambda access, query: tenants.shares(access)),
}


def _number(text: str, default: int) -> int:
    if text and not (text.isascii() and text.isdecimal() and len(text) < 19):
        raise Refusal(f"not the key of a row: {text[:80]!r}", field="after", hint="a number")
    return int(text) if text else default


class LivePage:
    """One page as it is now. `rows`: the JSON of each, by key, in order."""

    def __init__(self, query: LiveQuery, access: Access, changes: Changes, turns: Turns) -> None:
        self.watchers_count = 0
        self.version = 0
        self.rows: dict[str, bytes] = {}
        self._source = LISTS[query.list]
        self._query = query
        self._access = access
        self.changes = changes
        self._turns = turns
        self._number = -1  # the commit that it reflects
        self._due_s = 0.0
        self._change = self._whole = LivePageUpdate()  # to this version: from the one before, and from nothing
        self._making = anyio.Lock()

    async def next(self, seen: int) -> tuple[int, LivePageUpdate]:
        """The present version, as soon as it is another than `seen`, and what leads there. One of the watchers that
        wait makes it; when that one leaves meanwhile, the next does."""
        if self.version == seen:
            async with self._making:
                while self.version == seen:
                    await self._make_next()
        if not seen:
            return self.version, self._whole
        if seen == self.version - 1:
            return self.version, self._change
        update = LivePageUpdate(gap=True)
        update.MergeFrom(self._whole)
        return self.version, update

    async def _make_next(self) -> None:
        if self.version:
            with anyio.move_on_after(QUIET_S):
                await self.changes.after(self._number)
            await anyio.sleep_until(self._due_s)
        await self._turns.take(self, is_urgent=not self.version)
        self._due_s = anyio.current_time() + 1 / PER_SECOND

    async def make(self) -> None:
        """Read it; when it is not as it was, that is the next version."""
        number = self.changes.number  # what is committed from here on leads to another version
        rows: dict[str, bytes] = {}
        room = self._access.limits.reply_bytes
        for page in await self._source.read(self._access, self._query):
            row = msgspec.json.encode(page)
            room -= len(row)
            if room < 0 and rows:
                break
            rows[str(getattr(page, self._source.key))] = row
        changed = [row for key, row in rows.items() if self.rows.get(key) != row]
        keys = list(rows)
        has_moved = keys != list(self.rows)
        if changed or has_moved or not self.version:
            at_ms = int(time.time() * 1000)
            self._change = LivePageUpdate(
                rows_json=_array(changed), moved=has_moved, keys=keys if has_moved else (), number=number, at_ms=at_ms
            )
            self._whole = LivePageUpdate(
                rows_json=_array(rows.values()), moved=True, keys=keys, number=number, at_ms=at_ms
            )
            self.version += 1
        self.rows, self._number = rows, number


def _array(rows: Any) -> bytes:
    return b"[" + b",".join(rows) + b"]"


class Turns:
    """Pages take turns in being made, and take SHARE of a core together."""

    def __init__(self) -> None:
        self._queue = anyio.Lock()
        self._free_s = 0.0

    async def take(self, page: LivePage, *, is_urgent: bool) -> None:
        """`is_urgent`: somebody looks at an empty screen, so this one does not wait."""
        if not is_urgent:
            async with self._queue:
                await anyio.sleep_until(self._free_s)
        await Metered(page.make(), self._spend)  # reading state comes first: whoever is next finds its time spent

    def _spend(self, took_s: float) -> None:
        self._free_s = max(self._free_s, anyio.current_time()) + took_s / SHARE


class Metered(Generator[Any, Any, None]):
    """A coroutine to be awaited; `spend` is told each time how long it ran, without what others did while it waited."""

    def __init__(self, running: Coroutine[Any, Any, None], spend: Callable[[float], None]) -> None:
        self._running = running
        self._spend = spend

    def __await__(self) -> Metered:
        return self

    def send(self, value: Any) -> Any:
        return self._timed(self._running.send, value)

    def throw(self, *error: Any) -> Any:
        return self._timed(self._running.throw, *error)

    def _timed(self, resume: Callable[..., Any], *arguments: Any) -> Any:
        began_s = time.thread_time()
        try:
            return resume(*arguments)
        finally:
            self._spend(time.thread_time() - began_s)


class LivePages:
    """All pages of one server that somebody watches."""

    def __init__(self) -> None:
        self._turns = Turns()
        self._pages: dict[tuple[LiveQuery, tuple[str, ...]], LivePage] = {}

    async def watch(self, access: Access, query: LiveQuery) -> AsyncIterator[LivePageUpdate]:
        """The page, then what changes in it. Refusal: invalid, not_found."""
        if query.list not in LISTS:
            raise Refusal(f"there is no list {query.list[:80]!r}", field="list", hint=f"one of {', '.join(LISTS)}")
        query = msgspec.structs.replace(query, limit=page_size(query.limit, access.limits))
        with self._shared(access, query) as page:
            seen = 0
            while True:
                seen, update = await page.next(seen)
                yield update

    @contextmanager
    def _shared(self, access: Access, query: LiveQuery) -> Iterator[LivePage]:
        """The page for all who see the same of it; kept while somebody watches."""
        key = (query, ("*",) if access.sees_all else tuple(access.scopes))
        page = self._pages.get(key)
        if page is None:
            page = self._pages[key] = LivePage(query, access, access.engine.changes(query.workflow), self._turns)
        page.watchers_count += 1
        try:
            yield page
        finally:
            page.watchers_count -= 1
            if not page.watchers_count:
                page.changes.close()
                del self._pages[key]
