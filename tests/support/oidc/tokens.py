"""Build and verify tokens."""

import base64
import json
import time

import pytest

from ffd.errors import Refusal
from ffd.host.config import settings
from ffd.plugins.auth.local import LocalAuth
from ffd.plugins.auth.oidc.auth import OidcAuth
from support.oidc.fake_issuer import WRITERS


class Verifier:
    """The plugin, on a clock that is `ahead_s` ahead."""

    def __init__(self, *issuers, bindings=(WRITERS,), fallback=None):
        table = settings.build({"oidc": {"issuers": list(issuers), "bindings": list(bindings)}}, "test")
        self.ahead_s = 0
        self.auth = OidcAuth(table.of_plugin("oidc"), fallback or LocalAuth(), lambda: time.time() + self.ahead_s)

    async def user(self, token):
        return await self.auth.authenticate(token, "remote")

    async def roles(self, token):
        principal = await self.user(token)
        assert not principal.granted and not principal.projects
        return {(grant.project, grant.role) for grant in principal.grants}

    async def refusal(self, token):
        with pytest.raises(Refusal) as raised:
            await self.user(token)
        text = f"{raised.value.message}; {raised.value.hint}"
        assert raised.value.code == "unauthenticated" and raised.value.hint and text.isprintable()
        assert not any(part[:16] in text for part in token.split(".") if len(part) >= 16)
        return text


def encoded(value):
    data = value if isinstance(value, bytes) else json.dumps(value).encode()
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


GOOD = {"issuer": "https://sso.invalid", "audience": "ffd", "client_id": "cli"}
