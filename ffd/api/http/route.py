"""What an entry of the HTTP API's table is: a route, the call that its handler gets, the reply it may give.

Used by `routes`, by parts of the table that have a file of their own, and by the server. Never here: handlers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, Protocol, TypeVar

import msgspec

from ffd.api.access import Access
from ffd.api.authz import VERBS
from ffd.api.http import schemas as shapes
from ffd.api.server_context import Serving
from ffd.core.pages import Page

P = TypeVar("P", bound=Page)
JSON_TYPE = "application/json"
PREFIX = "/api/v1"


class Call(NamedTuple):
    """One request, permitted, checked and decoded. `body` is the decoded JSON, or for a document its bytes."""

    access: Access
    serving: Serving
    path: dict[str, str]
    query: Any
    body: Any
    content_type: str
    key: str  # Idempotency-Key
    last_event_id: str

    def fitting(self, pages: list[P], size: int) -> tuple[list[P], bool]:
        """As many as fit one reply, at least one; True when there is, or (`size` were asked for) may be, more."""
        room = self.access.limits.reply_bytes
        for place, page in enumerate(pages):
            room -= len(msgspec.json.encode(page))
            if room < 0 and place:
                return pages[:place], True
        return pages, len(pages) == size


class Reply(NamedTuple):
    """A reply that is more than a struct with status 200."""

    status: int
    body: Any = None  # a struct, JSON data, or text
    headers: dict[str, str] = {}
    content_type: str = JSON_TYPE


class EventSink(Protocol):
    """Where a streamer puts its events. Errors before `open` become a problem, later ones an `error` event."""

    async def open(self) -> None: ...

    async def send(self, identity: str, event: str, data: Any) -> None: ...


Handler = Callable[[Call], Awaitable[Any]]
Streamer = Callable[[Call, EventSink], Awaitable[None]]


class Route(NamedTuple):
    """`document`: the body is a workflow document, or an envelope with one. `stream`: what events to send. `newer`: the
    shape of reply and event that `version=1` asks for. `waits`: for others, so no time limit ends it, but the server's
    end does."""

    method: str
    path: str
    verb: str
    summary: str
    handler: Handler | None
    reply: Any
    query: type[shapes.Query] = shapes.Query
    body: type[shapes.Body] | None = None
    document: bool = False
    stream: Streamer | None = None
    event: Any = None
    newer: Any = None
    status: int = 200
    waits: bool = False

    @property
    def permission(self) -> str:
        return VERBS[self.verb]
