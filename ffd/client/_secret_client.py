"""The `Client` methods for stored secrets."""

from __future__ import annotations

import builtins

from ffd.client._connection import Connection
from ffd.proto.ffd.v1 import secrets_pb2 as pb
from ffd.proto.ffd.v1.secrets_grpc import SecretsStub
from ffd.protocol._codec import from_proto
from ffd.protocol.secret_shapes import KeyRotation, SecretPage


class SecretCalls:
    """A mixin that provides the secret methods of `Client`. No method can read a value."""

    _connection: Connection
    _project: str

    async def set_secret(self, name: str, value: str, *, project: str = "") -> SecretPage:
        """Create or replace the secret NAME/KEY in `project`, or else in the client's project."""
        request = pb.SetSecretRequest(project=project or self._project, name=name, value=value)
        return from_proto(SecretPage, await self._connection.call(SecretsStub, "Set", request))

    async def remove_secret(self, name: str, *, project: str = "") -> SecretPage:
        """Delete the secret NAME/KEY. Raises `Refusal` (`not_found`) if there is no such secret."""
        request = pb.SecretRequest(project=project or self._project, name=name)
        return from_proto(SecretPage, await self._connection.call(SecretsStub, "Remove", request))

    async def secrets(self, project: str = "") -> builtins.list[SecretPage]:
        """List the secrets of `project` and its subprojects, or of all projects that you can read."""
        request = pb.ListSecretsRequest(project=project)
        pages: builtins.list[SecretPage] = []
        while True:
            reply = await self._connection.call(SecretsStub, "List", request)
            pages += [from_proto(SecretPage, page) for page in reply.secrets]
            if not reply.next:
                return pages
            request.after = reply.next

    async def rotate_secret_key(self) -> KeyRotation:
        """Re-encrypt all secrets with the first key in the daemon's key file. Requires an admin of all projects.

        If ffd generated the key file, it adds a new key first.
        """
        return from_proto(KeyRotation, await self._connection.call(SecretsStub, "Rotate", pb.RotateKeyRequest()))
