"""The HTTP routes for event export."""

import msgspec

from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.http.schemas import Body
from ffd.api.operations import export
from ffd.protocol.export_shapes import SinkStatus


class SinkList(msgspec.Struct):
    sinks: list[SinkStatus]


class ReplayBody(Body):
    """Where a replay starts. The default is the oldest stored event.

    Attributes:
        after: Continue after the event with this ID.
        since_at_ms: Continue with the first event at or after this time.
    """

    after: str = ""
    since_at_ms: int = 0


async def list_sinks(call: Call) -> SinkList:
    return SinkList(export.sinks(call.access))


async def replay_sink(call: Call) -> SinkStatus:
    return await export.replay(call.access, call.path["id"], call.body.after, call.body.since_at_ms)


EXPORT_ROUTES: tuple[Route, ...] = (
    Route("GET", PREFIX + "/sinks", "sinks", "List the event sinks with their lag and errors", list_sinks, SinkList),
    Route(
        "POST", PREFIX + "/sinks/{id}/replay", "replay_sink", "Send stored events to a sink again", replay_sink,
        SinkStatus, body=ReplayBody,
    ),
)  # fmt: skip
