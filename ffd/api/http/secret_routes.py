"""The HTTP routes for stored secrets."""

from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.http.schemas import Body, Scope
from ffd.protocol.secret_shapes import KeyRotation, SecretList, SecretPage


class SecretBody(Body):
    value: str


class ListSecrets(Scope):
    """The selection of secrets to list.

    Attributes:
        mine: List only the caller's personal secrets.
    """

    after: str = ""
    mine: bool = False


class SetSecret(Scope):
    """The options for changing a secret.

    Attributes:
        mine: Change the caller's personal secret, which only their runs get, and not the project's.
        force: Change the project's secret even if another user has set it.
    """

    mine: bool = False
    force: bool = False


class RemoveSecret(SetSecret):
    """The options for deleting a secret.

    Attributes:
        user: Delete this user's personal secret. Requires an admin of the project.
    """

    user: str = ""


def _name(call: Call) -> str:
    return f"{call.path['id']}/{call.path['key']}"


async def set_secret(call: Call) -> SecretPage:
    query = call.query
    return await call.server.secrets.set(
        call.access, query.project, _name(call), call.body.value, mine=query.mine, force=query.force
    )


async def list_secrets(call: Call) -> SecretList:
    return await call.server.secrets.page(call.access, call.query.project, call.query.after, mine=call.query.mine)


async def remove(call: Call) -> SecretPage:
    query = call.query
    return await call.server.secrets.remove(
        call.access, query.project, _name(call), mine=query.mine, user=query.user, force=query.force
    )


async def rotate(call: Call) -> KeyRotation:
    return await call.server.secrets.rotate(call.access)


S = f"{PREFIX}/secrets"
ONE = S + "/{id}/{key}"
SECRET_ROUTES: tuple[Route, ...] = (
    Route("GET", S, "secrets", "List secrets, without their values", list_secrets, SecretList, ListSecrets),
    Route("POST", S + ":rotate", "rotate_secret_key", "Re-encrypt all secrets with a new key", rotate, KeyRotation),
    Route("PUT", ONE, "set_secret", "Create or replace a secret", set_secret, SecretPage, SetSecret, SecretBody),
    Route("DELETE", ONE, "remove_secret", "Delete a secret", remove, SecretPage, RemoveSecret),
)
