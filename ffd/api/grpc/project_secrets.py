"""The `Secrets` gRPC service."""

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.server_context import ServerContext
from ffd.proto.ffd.v1 import secrets_grpc
from ffd.proto.ffd.v1 import secrets_pb2 as pb
from ffd.protocol.secret_shapes import KeyRotation, SecretList, SecretPage


class Secrets(secrets_grpc.SecretsBase):
    def __init__(self, server: ServerContext) -> None:
        self.server = server

    @unary("set_secret")
    async def Set(self, access: Access, request: pb.SetSecretRequest) -> SecretPage:
        return await self.server.secrets.set(
            access, request.project, request.name, request.value, mine=request.mine, force=request.force
        )

    @unary("secrets")
    async def List(self, access: Access, request: pb.ListSecretsRequest) -> SecretList:
        return await self.server.secrets.page(access, request.project, request.after, mine=request.mine)

    @unary("remove_secret")
    async def Remove(self, access: Access, request: pb.SecretRequest) -> SecretPage:
        return await self.server.secrets.remove(
            access, request.project, request.name, mine=request.mine, user=request.user, force=request.force
        )

    @unary("rotate_secret_key")
    async def Rotate(self, access: Access, request: pb.RotateKeyRequest) -> KeyRotation:
        return await self.server.secrets.rotate(access)
