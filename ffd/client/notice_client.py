"""The `Client` method for notices."""

from collections.abc import Sequence

from ffd.client.connection import Connection
from ffd.proto.ffd.v1 import notices_pb2 as pb
from ffd.proto.ffd.v1.notices_grpc import NoticesStub
from ffd.protocol.codec import from_proto
from ffd.protocol.notice_shapes import NoticePage


class NoticeCalls:
    """A mixin that provides `Client.notify`."""

    _connection: Connection
    _project: str

    async def notify(
        self, ref: str = "", *, mine: bool = False, on: str | Sequence[str] | None = None, project: str = ""
    ) -> NoticePage:
        """Ask for messages about the run `ref`, or about all your runs. With neither, only read your wishes.

        Raises `Refusal` with the code `conflict` if no message could reach you.

        Args:
            on: Some of "start", "problem" and "end", or "none". The default is all three.
            project: Where to look up `ref`. Without `ref`, consider only the sinks that serve this project.
        """
        if on is not None:
            on = on.split(",") if isinstance(on, str) else on or ["none"]
        request = pb.NotifyRequest(ref=ref, project=project or (self._project if ref else ""), mine=mine, on=on)
        return from_proto(NoticePage, await self._connection.call(NoticesStub, "Notify", request))
