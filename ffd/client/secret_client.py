"""The `Client` methods for stored secrets."""

import builtins

from ffd._portable.versions import is_older
from ffd.client.connection import Connection
from ffd.errors import Refusal
from ffd.proto.ffd.v1 import secrets_pb2 as pb
from ffd.proto.ffd.v1.cluster_grpc import ClusterStub
from ffd.proto.ffd.v1.cluster_pb2 import StatusRequest
from ffd.proto.ffd.v1.secrets_grpc import SecretsStub
from ffd.protocol.codec import from_proto
from ffd.protocol.secret_shapes import KeyRotation, SecretPage


class SecretCalls:
    """A mixin that provides the secret methods of `Client`. No method can read a value."""

    _connection: Connection
    _project: str

    async def set_secret(
        self, name: str, value: str, *, project: str = "", mine: bool = False, force: bool = False
    ) -> SecretPage:
        """Create or replace the secret NAME/KEY in `project`, or else in the client's project.

        With `mine`, store a personal secret, which only your runs get. Replacing a value that another user has set
        raises `Refusal` (`conflict`), unless `force` is set.
        """
        if mine:
            await self._require_personal_secrets()
        request = pb.SetSecretRequest(project=project or self._project, name=name, value=value, mine=mine, force=force)
        return from_proto(SecretPage, await self._connection.call(SecretsStub, "Set", request))

    async def remove_secret(
        self, name: str, *, project: str = "", mine: bool = False, user: str = "", force: bool = False
    ) -> SecretPage:
        """Delete the secret NAME/KEY. Raises `Refusal` (`not_found`) if there is no such secret.

        `mine` and `force` are as for `set_secret`. An admin of the project can delete the personal secret of `user`.
        """
        if mine or user:
            await self._require_personal_secrets()
        request = pb.SecretRequest(project=project or self._project, name=name, mine=mine, user=user, force=force)
        return from_proto(SecretPage, await self._connection.call(SecretsStub, "Remove", request))

    async def secrets(self, project: str = "", *, mine: bool = False) -> builtins.list[SecretPage]:
        """List the secrets of `project` and its subprojects, or of all projects that you can read.

        Only admins of a project see other users' personal secrets. With `mine`, list only your own.
        """
        if mine:
            await self._require_personal_secrets()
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

    async def _require_personal_secrets(self) -> None:
        """Refuse a daemon before 0.12.0, which would act on the project's secret in place of a personal one."""
        version = (await self._connection.call(ClusterStub, "Status", StatusRequest())).version
        if is_older(version, (0, 12)):
            message = f"personal secrets need a daemon of version 0.12.0 or newer, but this one is {version}"
            raise Refusal(message, code="unsupported", hint="upgrade the daemon")
