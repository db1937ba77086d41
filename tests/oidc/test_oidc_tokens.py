"""Token verification: bad tokens, names, bindings, key rotation and outages of the issuer."""

import asyncio
import hmac
import os
import random
import ssl
import time
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address

import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from support.oidc.fake_issuer import WRITERS, FakeIssuer, public_jwk
from support.oidc.tokens import GOOD, Verifier, encoded

from ffd.errors import Refusal, Unavailable
from ffd.host.config import settings
from ffd.plugins.auth.local import LocalAuth
from ffd.plugins.auth.oidc import auth as auth_module
from ffd.plugins.auth.oidc import keys
from ffd.plugins.auth.tokens import TokenAuth, add_token
from ffd.portable import oauth

pytestmark = pytest.mark.anyio
STRANGER = ec.generate_private_key(ec.SECP256R1())
GITHUB = "https://token.actions.githubusercontent.com"  # only in settings that are parsed, never fetched


def unsigned(issuer, algorithm):
    return f"{encoded({'alg': algorithm, 'kid': next(iter(issuer.keys))})}.{encoded(issuer.claims())}"


def hmac_with_public_key(issuer):
    key = next(iter(issuer.keys.values()))[0].public_key()
    pem = key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    signed = unsigned(issuer, "HS256")
    return f"{signed}.{encoded(hmac.digest(pem, signed.encode(), 'sha256'))}"


def by_stranger(issuer, **headers):
    return jwt.encode(issuer.claims(), jwt.Key.load(STRANGER, "ES256"), headers=headers)


def with_other_claims(issuer):
    header, _, signature = issuer.token().split(".")
    return f"{header}.{encoded(issuer.claims(sub='root'))}.{signature}"


BAD_TOKENS = {
    "expired": (lambda i: i.token(exp=time.time() - 1), "has expired"),
    "no expiry": (lambda i: i.token(exp=None), "no exp claim"),
    "infinite expiry": (lambda i: i.token(exp=10**30), "not a Unix time"),
    "text expiry": (lambda i: i.token(exp="99999999999"), "not a Unix time"),
    "not yet valid": (lambda i: i.token(nbf=time.time() + 600), "not valid yet"),
    "wrong audience": (lambda i: i.token(aud="account"), "Audience mapper"),
    "part of the audience": (lambda i: i.token(aud="ff"), "audience is not ffd"),
    "no audience": (lambda i: i.token(aud=None), "audience is not ffd"),
    "wrong issuer": (lambda i: i.token(iss=f"{i.url}/"), "is not trusted"),
    "issuer with control characters": (lambda i: i.token(iss="\x1b[2J\n"), "is not trusted"),
    "list of issuers": (lambda i: i.token(iss=[i.url]), "is not trusted"),
    "no issuer": (lambda i: i.token(iss=None), "does not recognize"),
    "none": (lambda i: unsigned(i, "none") + ".", "asymmetric"),
    "list of algorithms": (lambda i: unsigned(i, ["ES256"]) + ".", "asymmetric"),
    "no signature": (lambda i: unsigned(i, "ES256") + ".", "signature is wrong"),
    "algorithm of another key type": (lambda i: unsigned(i, "RS256") + ".AAAA", "signature is wrong"),
    "HMAC with the public key": (hmac_with_public_key, "asymmetric"),
    "embedded key": (lambda i: by_stranger(i, jwk=public_jwk(STRANGER, "ES256")), "signature is wrong"),
    "key URL": (lambda i: by_stranger(i, kid="x", jku=f"{i.url}/other", x5u=f"{i.url}/other"), "does not publish"),
    "stolen key ID": (lambda i: by_stranger(i, kid=next(iter(i.keys))), "signature is wrong"),
    "changed claims": (with_other_claims, "signature is wrong"),
    "unknown critical header": (lambda i: i.token(headers={"crit": ["x"], "x": 1}), "malformed"),
    "ID token": (lambda i: i.token(typ="ID"), "not an access token"),
    "no user": (lambda i: i.token(sub=None), "sub claim is missing"),
    "user with a line break": (lambda i: i.token(sub="ana\nroot"), "not a usable name"),
    "too many groups": (lambda i: i.token(groups=None, _claim_names={"groups": "src1"}), "left out your groups"),
    "deep nesting": (lambda i: "e30." + encoded(b'{"a":' + b"[" * 9_000) + ".", "does not recognize"),
}


async def test_bad_tokens_are_refused_with_a_reason(issuer):
    verifier = Verifier(issuer.entry())
    assert (await verifier.user(issuer.token())).name == "sso:ana"
    for name, (make, reason) in BAD_TOKENS.items():
        assert reason in await verifier.refusal(make(issuer)), name
    assert set(issuer.requests) == {"/.well-known/openid-configuration", "/keys"}


async def test_odd_values_in_any_field_are_accepted_or_refused_without_a_crash(issuer):
    verifier, rng = Verifier(issuer.entry(), bindings=[{**WRITERS, "claims": {"a.b": 1}}]), random.Random(1)
    values = [None, True, -1, 1.5, "", "\ud800", [], [[]], [{}], {}, {"b": {}}, {"groups": []}]
    names = ["iss", "aud", "exp", "nbf", "iat", "sub", "jti", "typ", "groups", "_claim_names", "a"]
    tokens = [issuer.token(**{name: value}) for name in names for value in values]
    for name in ("kid", "alg", "crit", "b64"):
        tokens += [f"{encoded({'alg': 'ES256', name: value})}.{encoded(issuer.claims())}.AA" for value in values[:6]]
    good = issuer.token()
    tokens += [good[:at] + rng.choice(".=é*") + good[at:] for at in rng.sample(range(len(good)), 20)]
    outcomes = await asyncio.gather(*map(verifier.user, tokens), return_exceptions=True)
    assert {type(outcome).__name__ for outcome in outcomes} == {"Principal", "Refusal"}


async def test_each_key_type_verifies_and_unusable_keys_are_skipped(issuer):
    verifier, rsa_key = Verifier(issuer.entry()), rsa.generate_private_key(65_537, 2_048)
    issuer.extra_jwks = [7, {"kty": "RSA"}, {"kty": "oct", "k": "AAAA"}, public_jwk(STRANGER, "ES256", use="enc")]
    for key, algorithm in ((rsa_key, "RS256"), (rsa_key, "PS512"), (ed25519.Ed25519PrivateKey.generate(), "EdDSA")):
        issuer.add_key(key, algorithm)
        assert await verifier.roles(issuer.token()) == await verifier.roles(issuer.token(headers={})) != set()
    assert "signature is wrong" in await verifier.refusal(by_stranger(issuer))


async def test_the_cache_skips_verification_until_expiry_and_is_bounded(issuer, monkeypatch):
    verifier, token = Verifier(issuer.entry()), issuer.token(exp=time.time() + 100)
    first = await verifier.user(token)
    assert await verifier.user(token) is first and abs(first.expires_at_ms / 1000 - time.time() - 100) < 60
    monkeypatch.setattr(auth_module, "MAX_CACHE_CHARS", 3 * len(token))
    for _ in range(4):
        await verifier.user(issuer.token())
    assert await verifier.user(token) is not first
    verifier.ahead_s = 100
    assert "has expired" in await verifier.refusal(token)


async def test_a_new_key_works_at_once_and_a_withdrawn_key_ends_cached_tokens(issuer):
    verifier, old_kid, old = Verifier(issuer.entry()), next(iter(issuer.keys)), issuer.token(exp=time.time() + 9_000)
    await verifier.user(old)
    issuer.add_key()
    await verifier.user(issuer.token())
    await verifier.user(old)
    del issuer.keys[old_kid]
    verifier.ahead_s = 3 * keys.MAX_AGE_S
    assert "does not publish" in await verifier.refusal(old)


async def test_keys_are_kept_while_the_issuer_is_down(issuer):
    verifier = Verifier(issuer.entry())
    issuer.is_down, issuer.lifetime_s = True, 900_000
    with pytest.raises(Unavailable, match="cannot fetch the signing keys"):
        await verifier.user(issuer.token())
    issuer.is_down = False
    await verifier.user(issuer.token())
    issuer.is_down, verifier.ahead_s = True, 86_400
    assert await verifier.roles(issuer.token()) == {("research/llm", "write")}
    assert "signature is wrong" in await verifier.refusal(with_other_claims(issuer))
    issuer.add_key()
    with pytest.raises(Unavailable):
        await verifier.user(issuer.token())
    issuer.is_down = False
    assert await verifier.roles(issuer.token())


async def test_a_flood_of_unknown_key_ids_causes_few_fetches_and_does_not_block_a_rotation(issuer, monkeypatch):
    monkeypatch.setattr(keys, "FETCH_INTERVAL_S", 0.2)
    verifier, began_s = Verifier(issuer.entry()), time.monotonic()
    claims = encoded(issuer.claims())
    for _ in range(3):
        flood = [f"{encoded({'alg': 'ES256', 'kid': os.urandom(4).hex()})}.{claims}.AA" for _ in range(300)]
        issuer.add_key()
        *_, user = await asyncio.gather(*map(verifier.refusal, flood), verifier.user(issuer.token()))
        assert user.name == "sso:ana"
    assert issuer.requests["/keys"] == 3 and time.monotonic() - began_s >= 0.4


async def test_discovery_must_name_the_issuer_and_secure_urls(issuer):
    for change in ({"issuer": "https://other.invalid"}, {"jwks_uri": "file:///keys"}, {"jwks_uri": None}):
        issuer.discovery = change
        with pytest.raises(Unavailable):
            await Verifier(issuer.entry()).user(issuer.token())
    assert not issuer.requests["/keys"]
    insecure = [
        "http://sso.invalid",
        "http://127.0.0.1.invalid",
        "http://127.0.0.1@sso.invalid",
        "https://",
        "https://[",
    ]
    assert not any(map(oauth.is_secure, insecure)) and oauth.is_secure("http://[::1]:1/x")


def test_an_https_issuer_needs_a_trusted_certificate(home, monkeypatch):
    name, now = x509.Name.from_rfc4514_string("CN=test"), datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, STRANGER.public_key(), 1, now - timedelta(1), now + timedelta(1))
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]), False)
    pem, path = serialization.Encoding.PEM, home / "issuer.pem"
    key = STRANGER.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    path.write_bytes(builder.sign(STRANGER, hashes.SHA256()).public_bytes(pem) + key)
    context, issuer = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), FakeIssuer()
    context.load_cert_chain(path)
    issuer.socket, issuer.url = context.wrap_socket(issuer.socket, True), issuer.url.replace("http", "https")
    with issuer:
        with pytest.raises(Unavailable, match="certificate is not trusted"):
            keys.fetch_keys(issuer.url)
        monkeypatch.setenv("SSL_CERT_FILE", str(path))
        assert len(keys.fetch_keys(issuer.url)) == 1


def test_oversized_responses_are_not_accepted(issuer, monkeypatch):
    monkeypatch.setattr(oauth, "MAX_RESPONSE_BYTES", 10)
    with pytest.raises(Unavailable, match="exceeds MAX_RESPONSE_BYTES"):
        oauth.discover(issuer.url)


async def test_issuers_static_tokens_and_local_users_are_never_confused(issuer, home):
    path = home / "tokens.toml"
    static = add_token(path, "ana", ["*"], False, groups=["/research/llm"])
    impostors = [add_token(path, "sso:ana", ["*"], False), add_token(path, "bo", ["*"], False, groups=["other:x"])]
    with FakeIssuer() as other:
        entries, bindings = (issuer.entry(), other.entry(name="other")), [{**WRITERS, "issuer": "sso"}]
        verifier = Verifier(*entries, bindings=bindings, fallback=TokenAuth(path, LocalAuth()))
        tokens = [issuer.token(), other.token(), static, other.token(sub="sso:ana", groups=["sso:/research/llm"])]
        users = [await verifier.user(token) for token in tokens]
        assert [user.name for user in users] == ["sso:ana", "other:ana", "ana", "other:sso:ana"]
        assert len({user.groups for user in users}) == 4 and [bool(user.grants) for user in users] == [1, 0, 0, 0]
        assert "does not publish" in await verifier.refusal(other.token(iss=issuer.url))
    for token in impostors:
        assert "reserved for single sign-on" in await verifier.refusal(token)
    assert (await verifier.auth.authenticate("", f"unix:uid={os.getuid()}")).admin
    assert "ffd login" in await verifier.refusal("")
    assert (await verifier.auth.lookup("sso:ana", users[0].groups)).grants == users[0].grants
    assert not (await verifier.auth.lookup("sso:ana", users[1].groups + users[2].groups)).grants
    assert ("group:sso:/research/llm", users[0].grants[0]) in verifier.auth.bindings()


async def test_a_binding_needs_all_of_its_conditions(issuer):
    bindings = [
        WRITERS,
        {"user": "bo", "project": "*", "role": "read"},
        {"group": "ci", "claims": {"ref": ["main", "next"], "protected": True}, "project": "prod/", "role": "admin"},
    ]
    verifier = Verifier(issuer.entry(), bindings=bindings)
    for groups in (None, [], ["/research"], ["/research/llm/x"], "x/research/llm"):
        assert await verifier.roles(issuer.token(groups=groups)) == set()
    assert await verifier.roles(issuer.token(sub="bo")) == {("research/llm", "write"), ("*", "read")}
    assert await verifier.roles(issuer.token(groups="ci", ref="next", protected="true")) == {("prod", "admin")}
    assert await verifier.roles(issuer.token(groups="ci", ref="next", protected=False)) == set()
    assert await verifier.roles(issuer.token(groups="ci", ref="mai", protected=True)) == set()
    assert not (await verifier.auth.lookup("sso:ana", ("sso:ci",))).grants


async def test_the_options_for_other_providers(issuer):
    ci = Verifier(issuer.entry(client_id="", claims={"repository_id": 42}, audience=["a", "ffd"]))
    assert await ci.roles(issuer.token(repository_id="42", aud=["a", "b"]))
    for value in (None, "421", {"42": 1}):
        assert "repository_id claim" in await ci.refusal(issuer.token(repository_id=value))
    by_email = Verifier(issuer.entry(user_claim="email", groups_claim="https://x.org/a.roles"))
    user = await by_email.user(
        issuer.token(email="a@x.org", email_verified=True, **{"https://x.org/a": {"roles": ["r"]}})
    )
    assert (user.name, user.groups) == ("sso:a@x.org", ("sso:r",))
    assert "not verified" in await by_email.refusal(issuer.token(email="a@x.org", email_verified="false"))


SECOND = {**GOOD, "issuer": "https://other.invalid"}


@pytest.mark.parametrize(
    ("issuers", "bindings", "error"),
    [
        ([{**GOOD, "issuer": "http://sso.invalid"}], [], "issuers[0].issuer: expected an https URL"),
        ([{"issuer": GOOD["issuer"]}], [], "issuers[0].audience: required"),
        ([{**GOOD, "audience": []}], [], "audience: must not be empty"),
        ([{**GOOD, "name": "a:b"}], [], "name: expected"),
        ([{**GOOD, "client_id": ""}], [], "claims: required"),
        ([{**GOOD, "issuer": GITHUB, "claims": {"ref": "refs/heads/main"}}], [], "require one of repository_id"),
        ([{**GOOD, "issuer": "https://accounts.google.com"}], [], "require one of hd"),
        ([{**GOOD, "claims": {"hd": []}}], [], "needs a claim name and a value"),
        ([{**GOOD, "login_params": {"state": "x"}}], [], "state is set by"),
        ([GOOD, SECOND], [], "give each issuer its own name"),
        ([GOOD, {**GOOD, "name": "b"}], [], "listed twice"),
        ([GOOD, {**SECOND, "name": "b"}], [WRITERS], "bindings[0].issuer: expected the name of an issuer: sso, b"),
        ([GOOD], [{"project": "*", "role": "admin"}], "set group, user or claims"),
        ([GOOD], [{**WRITERS, "project": "/"}], "project: expected"),
        ([GOOD], [{**WRITERS, "project": "/*"}], "project: expected"),
        ([], [WRITERS], "no [[oidc.issuers]] entry"),
    ],
)
def test_unsafe_or_ambiguous_settings_are_refused(issuers, bindings, error):
    with pytest.raises(Refusal) as raised:
        settings.build({"oidc": {"issuers": issuers, "bindings": bindings}}, "test")
    assert error in raised.value.message
