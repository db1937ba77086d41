"""The HTTP routes for stored secrets."""

from __future__ import annotations

from ffd._api.http.route import PREFIX, Call, Route
from ffd._api.http.schemas import Body, Scope
from ffd.protocol.secret_shapes import KeyRotation, SecretList, SecretPage


class SecretBody(Body):
    value: str


class ListSecrets(Scope):
    after: str = ""


def _name(call: Call) -> str:
    return f"{call.path['id']}/{call.path['key']}"


async def set_secret(call: Call) -> SecretPage:
    return await call.serving.secrets.set(call.access, call.query.project, _name(call), call.body.value)


async def list_secrets(call: Call) -> SecretList:
    return await call.serving.secrets.page(call.access, call.query.project, call.query.after)


async def remove(call: Call) -> SecretPage:
    return await call.serving.secrets.remove(call.access, call.query.project, _name(call))


async def rotate(call: Call) -> KeyRotation:
    return await call.serving.secrets.rotate(call.access)


S = f"{PREFIX}/secrets"
ONE = S + "/{id}/{key}"
SECRET_ROUTES: tuple[Route, ...] = (
    Route("GET", S, "secrets", "List secrets, without their values", list_secrets, SecretList, ListSecrets),
    Route("POST", S + ":rotate", "rotate_secret_key", "Re-encrypt all secrets with a new key", rotate, KeyRotation),
    Route("PUT", ONE, "set_secret", "Create or replace a secret", set_secret, SecretPage, Scope, SecretBody),
    Route("DELETE", ONE, "remove_secret", "Delete a secret", remove, SecretPage, Scope),
)
