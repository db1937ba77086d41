"""The `Retention` gRPC service."""

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.operations import retention
from ffd.api.server_context import ServerContext
from ffd.core.commands import Done
from ffd.proto.ffd.v1 import retention_grpc
from ffd.proto.ffd.v1 import retention_pb2 as pb
from ffd.protocol.removal_shapes import FileRemoval, Removal


class Retention(retention_grpc.RetentionBase):
    def __init__(self, server: ServerContext) -> None:
        self.server = server

    @unary("set_ttl")
    async def SetTtl(self, access: Access, request: pb.SetTtlRequest) -> Done:
        return await retention.set_ttl(access, request.ref, request.project, request.key, request.ttl)

    @unary("remove", waits=True)
    async def Remove(self, access: Access, request: pb.RemoveRequest) -> Removal:
        return await retention.remove(
            access, request.ref, request.project, dry_run=request.dry_run, if_round=request.if_round
        )

    @unary("remove", waits=True)
    async def RemoveFiles(self, access: Access, request: pb.RemoveFilesRequest) -> FileRemoval:
        return await retention.remove_files(
            access,
            request.ref,
            request.project,
            request.task,
            request.items,
            dry_run=request.dry_run,
            if_round=request.if_round,
        )
