"""Test pod token validation and the caching of the cluster's signing keys."""

import asyncio
import json
import time
from typing import Any, cast

import jwt
import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.algorithms import RSAAlgorithm
from support.kubernetes.fake_api import error_response
from support.kubernetes.kubernetes_world import KubernetesWorld, in_cluster

from ffd.errors import PluginError, Refusal
from ffd.plugins.runtime.kubernetes import pod_tokens
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused
from ffd.plugins.runtime.kubernetes.pod_tokens import PodTokens
from ffd.testing.conformance.runtime import opened

pytestmark = pytest.mark.safety

ISSUER_URL = "https://cluster.example"
KEYS = {name: rsa.generate_private_key(public_exponent=65537, key_size=2048) for name in ("one", "two")}
CLAIMS = {"iss": ISSUER_URL, "aud": ["ffd.task"], "kubernetes.io": {"pod": {"name": "p", "uid": "u-1"}}}


class Cluster:
    """A stub `Api` that serves only the signing keys."""

    def __init__(self) -> None:
        self.names = ["one"]
        self.fetch_count = 0
        self.is_forbidden = False

    async def call(self, method: str, path: str, kind: Any) -> Any:
        if self.is_forbidden:
            raise Refused(403, "Forbidden", "no")
        self.fetch_count += 1
        keys = [{**json.loads(RSAAlgorithm.to_jwk(KEYS[name].public_key())), "kid": name} for name in self.names]
        return msgspec.convert({"keys": [{**key, "alg": "RS256", "use": "sig"} for key in keys]}, kind)


def token(key: str = "one", name: str = "", **changes: Any) -> str:
    claims = {"iat": time.time(), "exp": time.time() + 60, **CLAIMS, **changes}
    return jwt.encode(claims, jwt.Key.load(KEYS[key], "RS256"), headers={"kid": name or key})


def make_verifier(cluster: Cluster) -> PodTokens:
    return PodTokens(cast(Api, cluster))


@pytest.mark.parametrize(
    "bad",
    [
        "a.b.c", token(aud=["ffd"]), token("two", "one"),
        token(**{"kubernetes.io": {"serviceaccount": {}}}), token()[:-4] + "AAAA",
        jwt.encode({**CLAIMS, "iat": 1, "exp": 1 << 40}, jwt.Key.from_secret("x" * 32), headers={"kid": "one"}),
    ],
)  # fmt: skip
def test_only_valid_pod_tokens_issued_for_ffd_are_accepted(bad: str) -> None:
    async def scenario() -> None:
        tokens = make_verifier(Cluster())
        assert await tokens.pod_uid(token()) == "u-1"
        assert await tokens.pod_uid(token(iat=1, exp=2)) == "u-1"  # $FFD_TOKEN lasts as long as its pod.
        assert await tokens.pod_uid(token(iss="https://new.example")) == "u-1"  # A cluster's issuer can change.
        with pytest.raises(Refusal) as refusal:
            await tokens.pod_uid(bad)
        assert refusal.value.code == "unauthenticated"

    asyncio.run(scenario())


def test_signing_keys_are_cached_and_refetched_for_new_key_id(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        cluster = Cluster()
        tokens = make_verifier(cluster)
        for _ in range(3):
            await tokens.pod_uid(token())
        for _ in range(3):  # Unknown key IDs must not cause an API call each.
            with pytest.raises(Refusal, match="the token's signing key is unknown to the cluster"):
                await tokens.pod_uid(token("two"))
        assert cluster.fetch_count == 1
        cluster.names = ["two", "one"]
        monkeypatch.setattr(pod_tokens, "MIN_FETCH_INTERVAL_S", 0)
        assert await tokens.pod_uid(token("two")) == "u-1"
        assert cluster.fetch_count == 2

    asyncio.run(scenario())


def test_denied_access_to_signing_keys_names_required_role() -> None:
    cluster = Cluster()
    cluster.is_forbidden = True
    with pytest.raises(PluginError, match="cannot fetch the token signing keys from Kubernetes") as error:
        asyncio.run(make_verifier(cluster).pod_uid(token()))
    assert "system:service-account-issuer-discovery" in error.value.hint


@in_cluster
async def test_the_runtime_does_not_start_if_it_cannot_verify_pods(world: KubernetesWorld) -> None:
    async def forbid(request: Any) -> Any:
        return error_response(403, "Forbidden", "no")

    world.api.on_request("GET", pod_tokens.KEYS, forbid)
    with pytest.raises(PluginError, match="cannot fetch the token signing keys"):
        async with opened(world) as watched:
            await watched.runtime.list()
