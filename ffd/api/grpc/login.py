"""The `Login` gRPC service, which tells `ffd login` where to get a token."""

from collections.abc import Sequence
from typing import Any

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.server_context import ServerContext
from ffd.proto.ffd.v1 import login_grpc, login_pb2


class Login(login_grpc.LoginBase):
    """The gRPC service that lists the identity providers. `issuers` are the `[[oidc.issuers]]` settings."""

    def __init__(self, server: ServerContext, issuers: Sequence[Any]) -> None:
        self.server = server
        fields = login_pb2.Provider.DESCRIPTOR.fields_by_name
        self._providers = login_pb2.ProviderList(
            providers=[{name: getattr(issuer, name) for name in fields} for issuer in issuers if issuer.client_id]
        )

    @unary("login_providers")
    async def Providers(self, access: Access, request: login_pb2.ProvidersRequest) -> login_pb2.ProviderList:
        return self._providers
