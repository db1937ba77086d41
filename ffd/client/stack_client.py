"""The `Client` method for reading the stacks of a running task."""

import msgspec

from ffd.client.connection import Connection
from ffd.proto.ffd.v1 import stacks_pb2 as pb
from ffd.proto.ffd.v1.stacks_grpc import StacksStub
from ffd.protocol.stack_shapes import StackReport


class StackCalls:
    """A mixin that provides `Client.stacks`."""

    _connection: Connection
    _project: str

    async def stacks(
        self, ref: str, task: str = "", *, item: int = -1, attempt: int = 0, replica: int = -1, role: str = ""
    ) -> StackReport:
        """Return the Python stacks of a running task, with equal ones grouped. Requires the permission `exec`.

        `task` and `item` can be omitted if only one is running. `replica` selects one replica of a gang.
        `role` selects a gang role, inside which `replica` then counts.
        """
        from google.protobuf.json_format import MessageToDict

        request = pb.StacksRequest(
            ref=ref, project=self._project, task=task, item=item, attempt=attempt, replica=replica, role=role
        )
        reply = await self._connection.call(StacksStub, "Get", request)
        return msgspec.convert(MessageToDict(reply, preserving_proto_field_name=True), StackReport)
