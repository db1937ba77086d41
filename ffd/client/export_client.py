"""The `Client` methods for event export."""

from ffd.client.connection import Connection
from ffd.proto.ffd.v1 import export_pb2 as pb
from ffd.proto.ffd.v1.export_grpc import ExportStub
from ffd.protocol.export_shapes import SinkStatus


class ExportCalls:
    """A mixin that provides the event export methods of `Client`. They require an admin of all projects."""

    _connection: Connection

    async def sinks(self) -> list[SinkStatus]:
        """List the event sinks with their progress and problems."""
        reply = await self._connection.call(ExportStub, "Sinks", pb.SinksRequest())
        return [_status_of(sink) for sink in reply.sinks]

    async def replay_sink(self, name: str, *, after: str = "", since_at_ms: int = 0) -> SinkStatus:
        """Send stored events to a sink again: those after an event ID, those since a time, or all of them."""
        request = pb.ReplayRequest(name=name, after=after, since_at_ms=since_at_ms)
        return _status_of(await self._connection.call(ExportStub, "Replay", request))


def _status_of(message: pb.SinkStatus) -> SinkStatus:
    return SinkStatus(**{name: getattr(message, name) for name in SinkStatus.__struct_fields__})
