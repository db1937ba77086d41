"""The HTTP route for notices."""

from __future__ import annotations

from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.http.schemas import Body
from ffd.protocol.notice_shapes import NoticePage


class NotifyBody(Body):
    """The notices that the caller wants. Without `ref` and `mine`, nothing changes.

    Attributes:
        ref: A run that the caller may read.
        project: The project in which to look up `ref`. Without `ref`, consider only the sinks that serve this project.
        mine: Apply `on` to all of the caller's runs, now and later.
        on: Some of `start`, `problem` and `end`. The default is all three, and an empty list means none.
    """

    ref: str = ""
    project: str = ""
    mine: bool = False
    on: list[str] | None = None


async def notify(call: Call) -> NoticePage:
    body = call.body
    return await call.server.notices.notify(call.access, body.ref, body.project, body.mine, body.on)


NOTICE_ROUTE = Route(
    "POST", PREFIX + "/notify", "notify", "Change or read which notices you get", notify, NoticePage,
    body=NotifyBody,
)  # fmt: skip
