"""The `Users` gRPC service."""

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.server_context import ServerContext
from ffd.proto.ffd.v1 import users_grpc
from ffd.proto.ffd.v1 import users_pb2 as pb
from ffd.protocol.role_shapes import UserPage


class Users(users_grpc.UsersBase):
    def __init__(self, server: ServerContext) -> None:
        self.server = server

    @unary("get_user")
    async def Get(self, access: Access, request: pb.UserRequest) -> UserPage:
        return await self.server.users.get(access, request.name)

    @unary("block_user")
    async def Block(self, access: Access, request: pb.BlockUserRequest) -> UserPage:
        return await self.server.users.block(access, request.name, request.force)

    @unary("unblock_user")
    async def Unblock(self, access: Access, request: pb.UserRequest) -> UserPage:
        return await self.server.users.unblock(access, request.name)
