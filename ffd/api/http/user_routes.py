"""The HTTP routes for users. A name can contain any character, so it is not part of the path."""

from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.http.schemas import Body, Query
from ffd.protocol.role_shapes import UserPage


class GetUser(Query):
    name: str = ""


class BlockUserBody(Body):
    name: str
    force: bool = False


class UnblockUserBody(Body):
    name: str


async def get(call: Call) -> UserPage:
    return await call.server.users.get(call.access, call.query.name)


async def block(call: Call) -> UserPage:
    return await call.server.users.block(call.access, call.body.name, call.body.force)


async def unblock(call: Call) -> UserPage:
    return await call.server.users.unblock(call.access, call.body.name)


U = f"{PREFIX}/user"
USER_ROUTES: tuple[Route, ...] = (
    Route("GET", U, "get_user", "Describe a user and what they still run", get, UserPage, GetUser),
    Route("POST", U + ":block", "block_user", "Block a user", block, UserPage, body=BlockUserBody),
    Route("POST", U + ":unblock", "unblock_user", "Unblock a user", unblock, UserPage, body=UnblockUserBody),
)
