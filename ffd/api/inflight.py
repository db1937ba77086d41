"""What is under way on one server, gRPC and HTTP together: streams are limited, and a stopping server ends all of it.

All streams may be one team's while nobody else wants any. When they are all taken, a team with fewer gets one from the
team that has most: if `llm` has all 10, `robotics` may take up to 5 of them, one by one.

A stream that the server ends fails with Unavailable, so that its client resumes elsewhere with its last token. Calls
get a grace to finish first.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TypeVar

import anyio
import msgspec

from ffd.api.limits import ApiLimits, over
from ffd.errors import Refusal, Unavailable

T = TypeVar("T")


class _Stream(msgspec.Struct, eq=False):
    """An open one. `refusal`: why the server ended it, unless it stops."""

    team: str
    scope: anyio.CancelScope
    refusal: Refusal | None = None


class Traffic:
    """The calls and open streams of one server."""

    def __init__(self, limits: ApiLimits) -> None:
        self._limits = limits
        self._streams: dict[_Stream, None] = {}  # oldest first
        self._waiting: set[anyio.CancelScope] = set()  # calls that wait for others: these are not limited
        self._calls_count = 0
        self._stopped = False
        self._quiet = anyio.Event()

    @contextmanager
    def call(self) -> Iterator[None]:
        """Around one call. Unavailable when the server stops."""
        if self._stopped:
            raise _stopping()
        self._calls_count += 1
        try:
            yield
        finally:
            self._calls_count -= 1
            if self._stopped and not self._calls_count:
                self._quiet.set()

    @contextmanager
    def stream(self, team: str) -> Iterator[None]:
        """Around the life of one stream, within `call`. Unavailable as soon as the server stops. Refusal (limit) when
        there are too many: at once, or later when others want to watch, too."""
        if len(self._streams) >= self._limits.watchers_count:
            self._make_room(team)
        stream = _Stream(team, anyio.CancelScope())
        self._streams[stream] = None
        try:
            with stream.scope:
                yield
        finally:
            self._streams.pop(stream, None)
        if stream.scope.cancelled_caught:
            raise stream.refusal or _stopping()

    def _make_room(self, team: str) -> None:
        """End the newest stream of the team that has most, if `team` has fewer also afterwards."""
        limit = self._limits.watchers_count
        counts = Counter(stream.team for stream in self._streams)
        greediest, most = counts.most_common(1)[0]
        if most <= counts[team] + 1:
            raise over("watchers_count", "there are already", limit, "close a stream that nobody reads")
        victim = next(stream for stream in reversed(self._streams) if stream.team == greediest)
        hint = "close streams that nobody reads"
        victim.refusal = over("watchers_count", "others want to watch, too, and your team has most of", limit, hint)
        del self._streams[victim]
        victim.scope.cancel()

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Around a call that waits for others as long as it takes. Unavailable as soon as the server stops."""
        scope = anyio.CancelScope()
        self._waiting.add(scope)
        try:
            with scope:
                yield
        finally:
            self._waiting.discard(scope)
        if scope.cancelled_caught:
            raise _stopping()

    async def stop(self, grace_ms: int) -> None:
        """Take no more calls, end the streams, and wait until all is quiet or the grace is over. Idempotent."""
        self._stopped = True
        for scope in (*self._waiting, *(stream.scope for stream in self._streams)):
            scope.cancel()
        if self._calls_count:
            with anyio.move_on_after(grace_ms / 1000):
                await self._quiet.wait()


def _stopping() -> Unavailable:
    return Unavailable("the daemon is stopping", hint="try again when it is back")


@asynccontextmanager
async def closing(pages: AsyncIterator[T]) -> AsyncIterator[AsyncIterator[T]]:
    """The iterator, closed at the end also when it was left half-way (an engine gives up its subscription then)."""
    try:
        yield pages
    finally:
        if isinstance(pages, AsyncGenerator):
            await pages.aclose()
