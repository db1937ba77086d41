"""The signing key and the pod tokens of the fake API server."""

import time
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm

from ffd.plugins.runtime.kubernetes.pod_tokens import KEYS

URL = "https://cluster.example"
KEY = ec.generate_private_key(ec.SECP256R1())
DOCUMENTS = {
    KEYS: {"keys": [{**ECAlgorithm.to_jwk(KEY.public_key(), as_dict=True), "kid": "fake", "alg": "ES256"}]},
}


def grant(request: dict[str, Any]) -> dict[str, Any]:
    """Return the response to a TokenRequest that is bound to a pod."""
    spec, now_s = request["spec"], int(time.time())
    claims = {"aud": spec["audiences"], "exp": now_s + 3_600, "iat": now_s, "iss": URL}
    claims["kubernetes.io"] = {"pod": spec["boundObjectRef"]}
    return {"status": {"token": jwt.encode(claims, jwt.Key.load(KEY, "ES256"), headers={"kid": "fake"})}}
