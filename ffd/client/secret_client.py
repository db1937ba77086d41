"""The `Client` methods for stored secrets."""

import builtins
from collections.abc import Awaitable, Callable

from ffd.client.connection import Connection
from ffd.proto.ffd.v1 import secrets_pb2 as pb
from ffd.proto.ffd.v1.secrets_grpc import SecretsStub
from ffd.protocol.codec import from_proto
from ffd.protocol.secret_shapes import KeyRotation, SecretPage


class SecretCalls:
    """A mixin that provides the secret methods of `Client`. No method can read a value."""

    _connection: Connection
    _project: str
    _require_supported: Callable[[], Awaitable[None]]

    async def set_secret(
        self, name: str, value: str, *, project: str = "", mine: bool = False, force: bool = False
    ) -> SecretPage:
        """Create or replace the secret NAME/KEY in `project`, or else in the client's project.

        With `mine`, store a personal secret, which only your runs get. Replacing a value that another user has set
        raises `Refusal` (`conflict`), unless `force` is set.
        """
        if mine:
            await self._require_supported()
        request = pb.SetSecretRequest(project=project or self._project, name=name, value=value, mine=mine, force=force)
        return from_proto(SecretPage, await self._connection.call(SecretsStub, "Set", request))

    async def remove_secret(
        self, name: str, *, project: str = "", mine: bool = False, user: str = "", force: bool = False
    ) -> SecretPage:
        """Delete the secret NAME/KEY. Raises `Refusal` (`not_found`) if there is no such secret.

        `mine` and `force` are as for `set_secret`. An admin of the project can delete the personal secret of `user`.
        """
        if mine or user:
            await self._require_supported()
        request = pb.SecretRequest(project=project or self._project, name=name, mine=mine, user=user, force=force)
        return from_proto(SecretPage, await self._connection.call(SecretsStub, "Remove", request))

    async def secrets(self, project: str = "", *, mine: bool = False) -> builtins.list[SecretPage]:
        """List the secrets of `project` and its subprojects, or of all projects that you can read.

        Only admins of a project see other users' personal secrets. With `mine`, list only your own.
        """
        if mine:
            await self._require_supported()
        request = pb.ListSecretsRequest(project=project, mine=mine)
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
