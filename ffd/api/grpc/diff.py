"""The `Diffs` gRPC service."""

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.operations import diff
from ffd.api.server_context import ServerContext
from ffd.proto.ffd.v1 import diff_grpc
from ffd.proto.ffd.v1 import diff_pb2 as pb
from ffd.protocol.diff_shapes import RunDiff


class Diffs(diff_grpc.DiffsBase):
    def __init__(self, server: ServerContext) -> None:
        self.server = server

    @unary("diff")
    async def Compare(self, access: Access, request: pb.DiffRequest) -> RunDiff:
        return await diff.compare(access, self.server.diffs, request.ref, request.other, request.project)
