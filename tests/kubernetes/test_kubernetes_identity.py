"""Tokens of pods: which are good, and how often the cluster is asked for its keys."""

from __future__ import annotations

import asyncio
import json
import time
from typing import Any, cast

import jwt
import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.algorithms import RSAAlgorithm

from ffd.errors import PluginError, Refusal
from ffd.plugins.runtime.kubernetes import pod_tokens
from ffd.plugins.runtime.kubernetes.api import Api, Refused
from ffd.plugins.runtime.kubernetes.pod_tokens import ISSUER, PodTokens

HERE = "https://cluster.example"
KEYS = {name: rsa.generate_private_key(public_exponent=65537, key_size=2048) for name in ("one", "two")}
CLAIMS = {"iss": HERE, "aud": ["ffd.task"], "kubernetes.io": {"pod": {"name": "p", "uid": "u-1"}}}


class Cluster:
    """What of an Api is asked here."""

    def __init__(self) -> None:
        self.names = ["one"]
        self.asked_count = 0
        self.is_closed = False

    async def call(self, method: str, path: str, kind: Any) -> Any:
        if self.is_closed:
            raise Refused(403, "Forbidden", "no")
        if path == ISSUER:
            return kind(HERE)
        self.asked_count += 1
        keys = [{**json.loads(RSAAlgorithm.to_jwk(KEYS[name].public_key())), "kid": name} for name in self.names]
        return msgspec.convert({"keys": [{**key, "alg": "RS256", "use": "sig"} for key in keys]}, kind)


def token(key: str = "one", name: str = "", **changes: Any) -> str:
    claims = {"iat": time.time(), "exp": time.time() + 60, **CLAIMS, **changes}
    return jwt.encode(claims, KEYS[key], algorithm="RS256", headers={"kid": name or key})


def opened(cluster: Cluster) -> PodTokens:
    return PodTokens(cast(Api, cluster))


@pytest.mark.parametrize(
    "bad",
    [
        "a.b.c", token(exp=1), token(aud=["ffd"]), token(iss="https://else.example"), token("two", "one"),
        token(**{"kubernetes.io": {"serviceaccount": {}}}), token()[:-4] + "AAAA",
        jwt.encode({**CLAIMS, "iat": 1, "exp": 1 << 40}, "x" * 32, algorithm="HS256", headers={"kid": "one"}),
    ],
)  # fmt: skip
def test_only_what_the_cluster_signed_for_ffd_is_good(bad: str) -> None:
    async def whole() -> None:
        tokens = opened(Cluster())
        assert await tokens.pod_uid(token()) == "u-1"
        with pytest.raises(Refusal) as refusal:
            await tokens.pod_uid(bad)
        assert refusal.value.code == "unauthenticated"

    asyncio.run(whole())


def test_keys_are_asked_for_once_and_when_one_is_new(monkeypatch: pytest.MonkeyPatch) -> None:
    async def whole() -> None:
        cluster = Cluster()
        tokens = opened(cluster)
        for _ in range(3):
            await tokens.pod_uid(token())
        for _ in range(3):  # whoever makes up names of keys makes no calls
            with pytest.raises(Refusal, match="the cluster does not know its key"):
                await tokens.pod_uid(token("two"))
        assert cluster.asked_count == 1
        cluster.names = ["two", "one"]
        monkeypatch.setattr(pod_tokens, "MIN_FETCH_INTERVAL_S", 0)
        assert await tokens.pod_uid(token("two")) == "u-1"
        assert cluster.asked_count == 2

    asyncio.run(whole())


def test_who_may_not_read_the_keys_is_told() -> None:
    cluster = Cluster()
    cluster.is_closed = True
    with pytest.raises(PluginError, match="does not tell by which keys it signs tokens") as error:
        asyncio.run(opened(cluster).pod_uid(token()))
    assert "system:service-account-issuer-discovery" in error.value.hint
