"""Who calls, as the cluster vouches for it: each pod has a token of its service account that is good for ffd alone.

    {"aud": ["ffd.task"], "exp": ..., "kubernetes.io": {"pod": {"uid": ...}, ...}}, signed by the cluster

The kubelet puts it into a file, and a new one before it expires: it is in no object that others may read. Signatures
are checked here, by the keys that the cluster publishes: they are asked for once, and again when one is not known.
Called by `runtime`, which knows whose pod it is. Never here: tokens that ffd makes (`api.authz`).
"""

from __future__ import annotations

import asyncio
import time
from typing import Any

import jwt
import msgspec

from ffd.errors import PluginError, Refusal
from ffd.plugins.ports import TASK_AUDIENCE
from ffd.plugins.runtime.kubernetes.api import Api, Refused

ISSUER, KEYS = "/.well-known/openid-configuration", "/openid/v1/jwks"
ALGORITHMS = ("RS256", "RS384", "RS512", "ES256", "ES384", "ES512")
LEEWAY_S = 10.0
REST_S = 10.0  # between two times that keys are asked for: anybody may name one that does not exist
HINT = "bind the ClusterRole system:service-account-issuer-discovery to ffd, or set kubernetes.pod_tokens = false"


class Issuer(msgspec.Struct, frozen=True):
    issuer: str


class KeySet(msgspec.Struct, frozen=True):
    keys: list[dict[str, Any]]


class PodTokens:
    """Of one cluster."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._issuer = ""
        self._keys: dict[str, jwt.PyJWK] = {}
        self._asking = asyncio.Lock()
        self._asked_s = -REST_S

    async def load(self) -> None:
        """The keys that are good now. PluginError: ffd may not read them, or has no library for them."""
        try:
            self._issuer = (await self._api.call("GET", ISSUER, Issuer)).issuer
            found = [jwt.PyJWK(key) for key in (await self._api.call("GET", KEYS, KeySet)).keys]
        except Refused as error:
            said = f"Kubernetes does not tell by which keys it signs tokens: {error.message}"
            raise PluginError(said, hint=HINT) from None
        except jwt.PyJWTError as error:
            raise PluginError(
                f"tokens of pods cannot be checked: {error}", hint="pip install 'flowforge-daemon[kubernetes]'"
            ) from None
        self._keys = {key.key_id or "": key for key in found}

    async def pod_uid(self, token: str) -> str:
        """Of the pod that has this token. Refusal (unauthenticated): it is not the cluster's, or not valid any more."""
        try:
            claims = jwt.decode(
                token,
                await self._key(str(jwt.get_unverified_header(token).get("kid", ""))),
                algorithms=ALGORITHMS,
                audience=TASK_AUDIENCE,
                issuer=self._issuer,
                leeway=LEEWAY_S,
                options={"require": ["iss", "aud", "exp", "iat"]},
            )
            return str(claims["kubernetes.io"]["pod"]["uid"])
        except (jwt.PyJWTError, KeyError, TypeError) as error:
            raise not_valid(str(error)) from None

    async def _key(self, name: str) -> jwt.PyJWK:
        async with self._asking:
            if name not in self._keys and time.monotonic() - self._asked_s >= REST_S:
                self._asked_s = time.monotonic()
                await self.load()
        if name not in self._keys:
            raise jwt.InvalidKeyError("the cluster does not know its key")
        return self._keys[name]


def not_valid(why: str) -> Refusal:
    return Refusal(
        f"the token of the pod is not valid: {why}", code="unauthenticated", hint="read $FFD_TOKEN_FILE again"
    )
