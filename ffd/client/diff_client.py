"""The `Client` method for comparing two runs."""

from ffd.client.connection import Connection
from ffd.proto.ffd.v1 import diff_pb2 as pb
from ffd.proto.ffd.v1.diff_grpc import DiffsStub
from ffd.protocol.codec import from_proto
from ffd.protocol.diff_shapes import RunDiff


class DiffCalls:
    """A mixin that provides `Client.diff`."""

    _connection: Connection
    _project: str

    async def diff(self, a: str, b: str) -> RunDiff:
        """List what differs between two runs, and what ffd cannot compare. Name a run of another project by its ID."""
        request = pb.DiffRequest(ref=a, other=b, project=self._project)
        return from_proto(RunDiff, await self._connection.call(DiffsStub, "Compare", request))
