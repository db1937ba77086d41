"""Authenticate calls from pods with projected service account tokens.

Each pod gets a JWT that is signed by the cluster and valid only for ffd:

    {"aud": ["ffd.task"], "exp": ..., "kubernetes.io": {"pod": {"uid": ...}, ...}}

The kubelet writes the token to a file, so the token appears in no API object that other users could read. It is valid
while its pod's attempt runs, like a token that ffd issues. Its times are not checked, because $FFD_TOKEN keeps the
file's first content. Nor is its issuer: the key and the pod's UID identify the cluster, whose issuer can change while
pods run, as when AKS enables its OIDC issuer.

Signatures are verified locally against the cluster's public keys (JWKS). The keys are cached and are fetched again when
a token names an unknown key. Tokens issued by ffd itself are handled in `ffd.api.auth.authz`.
"""

import asyncio
import time
from typing import Any

import jwt
import msgspec

from ffd.errors import PluginError, Refusal, Unavailable
from ffd.plugins.ports import TASK_AUDIENCE
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused

KEYS = "/openid/v1/jwks"
ALGORITHMS = ("RS256", "RS384", "RS512", "ES256", "ES384", "ES512")
MIN_FETCH_INTERVAL_S = 10.0  # Minimum interval between key fetches, because any caller can send an unknown key ID.
HINT = (
    "bind the ClusterRole system:service-account-issuer-discovery to ffd's user; "
    "the API server has the keys only if its --service-account-issuer is an https URL"
)


class KeySet(msgspec.Struct, frozen=True):
    keys: list[dict[str, Any]]


class PodTokens:
    """A verifier for the service account tokens of one cluster."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._keys: dict[str, jwt.PyJWK] = {}
        self._fetch_lock = asyncio.Lock()
        self._has_fetched = False  # Whether the latest fetch succeeded.
        self._last_fetch_s = -MIN_FETCH_INTERVAL_S

    async def load(self) -> None:
        """Fetch the cluster's current signing keys.

        Raises PluginError if ffd lacks permission to read the keys or the library needed to use them is missing.
        """
        try:
            keys = [jwt.PyJWK(key) for key in (await self._api.call("GET", KEYS, KeySet)).keys]
        except Refused as error:
            message = f"cannot fetch the token signing keys from Kubernetes: {error.message}"
            raise PluginError(message, hint=HINT) from None
        except jwt.PyJWTError as error:
            hint = "use an RSA or ECDSA key for service accounts"
            raise PluginError(f"cannot verify pod tokens: {error}", hint=hint) from None
        self._keys = {key.key_id or "": key for key in keys}

    async def pod_uid(self, token: str) -> str:
        """Verify a token and return the UID of its pod.

        Raises Refusal with the code `unauthenticated` if the token was not issued by this cluster for a pod of ffd.
        """
        try:
            claims = jwt.decode(
                token,
                await self._key(str(jwt.get_unverified_header(token).get("kid", ""))),
                algorithms=ALGORITHMS,
                audience=TASK_AUDIENCE,
                options={"require": ["aud"], "verify_exp": False, "verify_iat": False, "verify_nbf": False},
            )
            return str(claims["kubernetes.io"]["pod"]["uid"])
        except (jwt.PyJWTError, KeyError, TypeError) as error:
            raise invalid_token_error(str(error)) from None

    async def _key(self, key_id: str) -> jwt.PyJWK:
        async with self._fetch_lock:
            if key_id not in self._keys and time.monotonic() - self._last_fetch_s >= MIN_FETCH_INTERVAL_S:
                self._last_fetch_s, self._has_fetched = time.monotonic(), False
                await self.load()
                self._has_fetched = True
        if key_id not in self._keys and not self._has_fetched:  # The token may well be valid.
            raise Unavailable("cannot fetch the token signing keys from Kubernetes", hint="try again in a moment")
        if key_id not in self._keys:
            raise jwt.InvalidKeyError("the token's signing key is unknown to the cluster")
        return self._keys[key_id]


def invalid_token_error(why: str) -> Refusal:
    return Refusal(
        f"the pod token is not valid: {why}", code="unauthenticated", hint="read the current token from $FFD_TOKEN_FILE"
    )
