"""The `Stacks` gRPC service."""

import msgspec

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.server_context import ServerContext
from ffd.proto.ffd.v1 import stacks_grpc
from ffd.proto.ffd.v1 import stacks_pb2 as pb


class Stacks(stacks_grpc.StacksBase):
    def __init__(self, server: ServerContext) -> None:
        self.server = server

    @unary("stack")
    async def Get(self, access: Access, request: pb.StacksRequest) -> pb.StackReport:
        from ffd.api.operations.stacks import stacks  # see ffd.daemon.slow_imports

        item = request.item if request.HasField("item") else -1
        replica = request.replica if request.HasField("replica") else -1
        report = await stacks(
            access, request.ref, request.project, request.task, item, request.attempt, replica, request.role
        )
        return pb.StackReport(**msgspec.to_builtins(report))
