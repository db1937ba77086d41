"""The `Notices` gRPC service."""

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.server_context import ServerContext
from ffd.proto.ffd.v1 import notices_grpc
from ffd.proto.ffd.v1 import notices_pb2 as pb
from ffd.protocol.notice_shapes import NoticePage


class Notices(notices_grpc.NoticesBase):
    def __init__(self, server: ServerContext) -> None:
        self.server = server

    @unary("notify")
    async def Notify(self, access: Access, request: pb.NotifyRequest) -> NoticePage:
        return await self.server.notices.notify(access, request.ref, request.project, request.mine, request.on or None)
