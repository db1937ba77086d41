"""The `Client` methods for users."""

from ffd.client.connection import Connection
from ffd.proto.ffd.v1 import users_pb2 as pb
from ffd.proto.ffd.v1.users_grpc import UsersStub
from ffd.protocol.codec import from_proto
from ffd.protocol.role_shapes import UserPage


class UserCalls:
    """A mixin that provides the user methods of `Client`. They require the `admin` role in all projects."""

    _connection: Connection

    async def user(self, name: str) -> UserPage:
        """Describe a user, with their schedules and unfinished workflows."""
        return from_proto(UserPage, await self._connection.call(UsersStub, "Get", pb.UserRequest(name=name)))

    async def block_user(self, name: str, *, force: bool = False) -> UserPage:
        """Refuse a user's requests, end their streams and pause their schedules. Their workflows continue.

        Raises `Refusal` (`not_found`) if the daemon knows nothing about the name, unless `force` is set.
        """
        request = pb.BlockUserRequest(name=name, force=force)
        return from_proto(UserPage, await self._connection.call(UsersStub, "Block", request))

    async def unblock_user(self, name: str) -> UserPage:
        """Accept a blocked user's requests again. Their schedules stay paused."""
        return from_proto(UserPage, await self._connection.call(UsersStub, "Unblock", pb.UserRequest(name=name)))
