"""What the standards allow a provider to do differently from Keycloak, against a fake issuer."""

import asyncio
import base64
import hashlib
import json
import ssl
import time

import pytest
from support.oidc.fake_issuer import FakeIssuer, daemon_with, ffd, get, public_jwk
from support.oidc.tokens import GOOD, Verifier, encoded
from support.servers.certificates import write_certificate

from ffd.client.login_flows import LoginFlow
from ffd.errors import Refusal, Unavailable
from ffd.host.config import settings
from ffd.plugins.auth.oidc import keys, userinfo
from ffd.plugins.auth.oidc.auth import check_issuer
from ffd.plugins.auth.oidc.settings import Issuer
from ffd.portable import oauth
from ffd.portable.credentials import LoginFile, TokenSource
from ffd.proto.ffd.v1.login_pb2 import Provider

pytestmark = pytest.mark.anyio
ADDRESS = "grpcs://ffd.invalid:443"  # names a saved login; nothing connects to it
DISCOVERY = "/.well-known/openid-configuration"
WRITER = {("research/llm", "write")}


def flow_of(issuer, **options):
    return LoginFlow(ADDRESS, Provider(issuer=issuer.url, client_id="ffd-cli", **options))


def save(login):
    file = LoginFile(ADDRESS)
    with file.locked():
        file.write(login)
    return file


# ------------------------------------------------------------------------------------------------------ token types


@pytest.mark.parametrize("kind", ["access", "id"])
async def test_logout_tokens_are_always_refused(issuer, kind):
    verifier, event = Verifier(issuer.entry(token=kind)), {"http://schemas.openid.net/event/backchannel-logout": {}}
    typed = [issuer.token({"typ": name}) for name in ("logout+jwt", "application/Logout+JWT")]
    for token in (*typed, issuer.token(events=event)):
        assert "it is a logout token" in await verifier.refusal(token)
    for events in (None, 1, "x", ["x"], {"other": {}}):
        assert await verifier.roles(issuer.token(events=events)) == WRITER


# The expected kind, the header's type, changes to the claims, and why the token is refused.
DEX_USER = base64.urlsafe_b64encode(b"\n\x03ana\x12\x04ldap").decode().rstrip("=")
TOKEN_TYPES = [
    ("access", "at+jwt", {}, ""),
    ("access", "application/AT+JWT", {}, ""),
    ("access", "JWT", {"typ": "Bearer"}, ""),  # Keycloak
    ("access", "JWT", {"scp": "access"}, ""),  # Entra ID, for a user
    ("access", "JWT", {"azpacr": "1"}, ""),  # Entra ID, for an application
    ("access", None, {"scope": "openid"}, ""),
    ("access", "JWT", {"tid": "t", "appidacr": "1"}, ""),  # Entra ID, version 1
    ("access", None, {"scp": ["openid"], "cid": "ffd-cli"}, ""),  # Okta
    ("access", "JWT", {"aud": ["ffd", "ffd-cli"], "gty": "client-credentials"}, ""),  # Auth0
    ("access", None, {"aud": ["ffd", "ffd-cli"], "sub": DEX_USER, "at_hash": "h"}, ""),  # Dex
    ("access", "JWT", {"repository_id": "1"}, ""),  # GitHub Actions
    ("access", "JWT", {"aud": ["ffd", "ffd-cli"]}, "nothing marks it as an access token"),
    ("access", "JWT", {"aud": ["ffd", "ffd-cli"], "sub": "Cg\u00e4"}, "nothing marks it as an access token"),
    ("access", "JWT", {"tid": "t"}, "nothing marks it as an access token"),  # Entra ID, for the API's own client
    ("access", "JWT", {"nonce": "n"}, "nothing marks it as an access token"),
    ("access", "secevent+jwt", {"scope": "openid"}, "typ header"),
    ("access", ["at+jwt"], {}, "typ header"),
    ("id", "JWT", {}, ""),
    ("id", None, {"azp": "ffd-cli", "aud": ["ffd"]}, ""),
    ("id", "JWT", {"azp": "1047", "sub": "1047"}, ""),  # a Google service account
    ("id", "at+jwt", {}, "typ header"),
    ("id", "JWT", {"aud": ["other", "ffd"], "azp": "other"}, "issued to another client"),
    ("id", "JWT", {"azp": ["ffd-cli"]}, "issued to another client"),
    ("id", "JWT", {"aud": ["other", "ffd"]}, "also meant for another audience"),
    ("id", "JWT", {"iat": None}, "no iat claim"),
]


async def test_the_kind_of_token_is_checked_by_default(issuer):
    verifiers = {
        kind: (Verifier(issuer.entry(token=kind, strict=False)), Verifier(issuer.entry(token=kind)))
        for kind in ("access", "id")
    }
    for kind, header_type, changes, reason in TOKEN_TYPES:
        token, (lenient, strict) = issuer.token({"typ": header_type}, **changes), verifiers[kind]
        assert await lenient.roles(token) == WRITER
        if reason:
            assert reason in await strict.refusal(token)
        else:
            assert await strict.roles(token) == WRITER


async def test_a_token_without_an_audience_suggests_the_id_token(issuer):
    assert 'token = "id"' in await Verifier(issuer.entry()).refusal(issuer.token(aud=None, client_id="ffd-cli"))


@pytest.mark.safety
@pytest.mark.parametrize(
    ("claims", "is_assumed", "is_verified"),
    [
        ({}, False, False),
        ({}, True, True),
        ({"xms_edov": True}, False, True),
        ({"xms_edov": "1"}, False, True),
        ({"xms_edov": "0"}, True, False),
        ({"xms_edov": False}, True, False),
        ({"xms_edov": True, "email_verified": False}, True, False),
    ],
)
async def test_an_address_is_used_only_if_somebody_vouches_for_it(issuer, claims, is_assumed, is_verified):
    user = await Verifier(issuer.entry(assume_email_verified=is_assumed)).user(issuer.token(email="a@x.org", **claims))
    assert (user.email, user.has_unverified_email) == (("a@x.org", False) if is_verified else ("", True))
    by_email = Verifier(issuer.entry(user_claim="email", assume_email_verified=is_assumed))
    if is_verified:
        assert (await by_email.user(issuer.token(email="a@x.org", **claims))).name == "sso:a@x.org"
    else:
        assert "not verified" in await by_email.refusal(issuer.token(email="a@x.org", **claims))


async def test_an_operator_can_accept_addresses_that_are_not_marked_as_verified(issuer):
    token, entry = issuer.token(email="a@x.org"), issuer.entry(user_claim="email")
    assert "assume_email_verified" in await Verifier(entry).refusal(token)
    trusting = Verifier({**entry, "assume_email_verified": True})
    assert (await trusting.user(token)).name == "sso:a@x.org"
    assert "not verified" in await trusting.refusal(issuer.token(email="a@x.org", email_verified=False))


# --------------------------------------------------------------------------------------------------------- UserInfo


async def test_userinfo_is_requested_once_for_each_token_and_never_overrides_it(issuer):
    verifier = Verifier(issuer.entry(token="id", userinfo=True, claims={"team": "a", "site": "b"}))
    issuer.userinfo["op~aque"] = {"sub": "ana", "groups": ["/research/llm"], "team": "a", "site": "x", "nbf": "x"}
    pair = issuer.token(groups=None, site="b") + "~op~aque"
    assert await asyncio.gather(*(verifier.roles(pair) for _ in range(5))) == [WRITER] * 5
    assert await verifier.roles(pair) == WRITER and issuer.requests["/userinfo"] == 1


async def test_userinfo_must_belong_to_the_id_token(issuer):
    verifier, token = Verifier(issuer.entry(token="id", userinfo=True)), issuer.token(groups=None)
    issuer.userinfo = {name: {"sub": name.rstrip("2"), "groups": ["/research/llm"]} for name in ("ana", "ana2", "bo")}
    hashed = issuer.token(groups=None, at_hash=encoded(hashlib.sha256(b"ana").digest()[:16]))
    for pair, reason in (
        (token, "lacks the access token"),
        (f"{token}~a\r\nb", "lacks the access token"),
        (f"{hashed}~ana2", "not issued together"),
        (f"{issuer.token(exp=1)}~ana", "has expired"),
    ):
        assert reason in await verifier.refusal(pair) and not issuer.requests["/userinfo"]
    assert "different users" in await verifier.refusal(f"{token}~bo")
    assert "UserInfo endpoint refused it" in await verifier.refusal(f"{token}~revoked")
    assert await verifier.roles(f"{hashed}~ana") == WRITER
    assert "ffd login" in await Verifier(issuer.entry(token="id")).refusal(f"{token}~ana")


async def test_userinfo_verifies_only_its_own_address(issuer):
    verifier = Verifier(issuer.entry(token="id", userinfo=True, user_claim="email"))
    issuer.userinfo["a"] = {"sub": "ana", "email": "ana@x.org", "email_verified": True}
    assert (await verifier.user(f"{issuer.token()}~a")).name == "sso:ana@x.org"
    assert "email_verified" in await verifier.refusal(issuer.token(email="root@x.org") + "~a")


async def test_only_the_source_of_an_address_can_verify_it(issuer):
    verifier = Verifier(issuer.entry(token="id", userinfo=True, user_claim="email"))
    issuer.userinfo["a"] = {"sub": "ana", "email": "root@x.org", "email_verified": False}
    assert "not verified" in await verifier.refusal(issuer.token(email_verified=True) + "~a")


async def test_a_claim_that_is_null_counts_as_missing(issuer, monkeypatch):
    verifier, claims = Verifier(issuer.entry(token="id", userinfo=True, strict=True)), issuer.claims()
    issuer.userinfo["a"] = {"sub": "ana", "groups": ["/research/llm"]}
    for name in ("at_hash", "azp", "nbf", "groups"):
        monkeypatch.setattr(issuer, "claims", lambda name=name: {**claims, name: None})
        assert await verifier.roles(f"{issuer.token()}~a") == WRITER


async def test_the_cache_counts_the_groups_from_userinfo(issuer, monkeypatch):
    monkeypatch.setattr("ffd.plugins.auth.oidc.auth.MAX_CACHE_CHARS", 50_000)
    monkeypatch.setattr(userinfo, "RETRY_S", 0)
    verifier, tokens = Verifier(issuer.entry(userinfo=True)), [issuer.token(groups=None) for _ in range(4)]
    issuer.userinfo = {key: {"sub": "ana", "groups": [f"{number:0100}" for number in range(200)]} for key in tokens}
    for token in (*tokens, tokens[-1], tokens[0]):
        await verifier.user(token)
    assert issuer.requests["/userinfo"] == 5


@pytest.mark.parametrize(("status", "error"), [(429, Unavailable), (401, Refusal)])
async def test_retries_with_a_failed_token_do_not_reach_the_provider(issuer, monkeypatch, status, error):
    monkeypatch.setattr(userinfo, "RETRY_S", 3_600)
    verifier, token, other = Verifier(issuer.entry(userinfo=True)), issuer.token(), issuer.token()
    issuer.overrides["/userinfo"] = (status, {})
    for _ in range(5):
        with pytest.raises(error):
            await verifier.user(token)
    issuer.overrides["/userinfo"] = (200, {"sub": "ana"})
    assert await verifier.roles(other) == WRITER and issuer.requests["/userinfo"] == 2


async def test_a_failure_of_userinfo_is_temporary_and_never_drops_the_groups(issuer, monkeypatch):
    monkeypatch.setattr(userinfo, "RETRY_S", 0)
    verifier, token = Verifier(issuer.entry(userinfo=True)), issuer.token(groups=None)
    issuer.userinfo[token] = {"sub": "00u1", "groups": ["/research/llm"]}
    bodies = ("a.signed.response", {}, {"error": "try later"}, {"sub": "00u1", "team": "\ud800"})
    for answer in ((503, {}), (302, f"{issuer.url}/elsewhere"), *((200, body) for body in bodies)):
        issuer.overrides["/userinfo"] = answer
        with pytest.raises(Unavailable, match="cannot fetch your claims"):
            await verifier.user(token)
    issuer.overrides.clear()
    assert await verifier.roles(token) == WRITER and not issuer.requests["/elsewhere"]


# ------------------------------------------------------------------------------------------------------------- keys


def key_set(issuer):
    return {"keys": [public_jwk(key, algorithm, kid=kid) for kid, (key, algorithm) in issuer.keys.items()]}


async def test_keys_from_a_file_follow_its_changes_and_survive_its_damage(issuer, home):
    path, issuer.lifetime_s = home / "jwks.json", 900_000
    verifier, old = Verifier(issuer.entry(jwks_file=str(path))), issuer.token()
    with pytest.raises(Unavailable):
        await verifier.user(old)
    path.write_text(json.dumps(key_set(issuer)))
    assert await verifier.roles(old) == WRITER
    for damage in (b"", b"[]", b"\xff", b'{"keys": 1}', b"[" * 100_000, b" " * (2 << 20)):
        path.write_bytes(damage)
        with pytest.raises(Unavailable, match=r"jwks\.json"):
            keys.fetch_keys(issuer.url, jwks_file=str(path))
    verifier.ahead_s = 3 * keys.MAX_AGE_S
    assert await verifier.roles(issuer.token()) == WRITER
    issuer.keys.clear()
    issuer.add_key()
    path.write_text(json.dumps(key_set(issuer)))
    assert await verifier.roles(issuer.token()) == WRITER
    assert "does not publish" in await verifier.refusal(old) and not issuer.requests


async def test_a_key_url_and_an_authority_for_one_issuer(issuer, home):
    certificate, private = str(write_certificate(home / "issuer.pem")), FakeIssuer()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    private.socket, private.url = context.wrap_socket(private.socket, True), private.url.replace("http", "https")
    with private:
        token = private.token(groups=None)
        private.userinfo[token] = {"sub": "ana", "groups": ["/research/llm"]}
        assert await Verifier(private.entry(ca_file=certificate, userinfo=True)).roles(token) == WRITER
        private.overrides[DISCOVERY] = (401, {})
        entry = private.entry(client_id="", claims={"sub": "ana"}, jwks_uri=f"{private.url}/keys")
        assert await Verifier({**entry, "ca_file": certificate}).roles(private.token()) == WRITER
        assert check_issuer(Issuer(**entry, ca_file=certificate)).verdict == "ok"
        assert "not trusted" in check_issuer(Issuer(**entry)).detail
        assert "cannot read certificates" in check_issuer(Issuer(**entry, ca_file=str(home / "none"))).detail
        private.overrides["/keys"] = (302, f"{issuer.url}/keys")
        assert "not https" in check_issuer(Issuer(**entry, ca_file=certificate)).detail and not issuer.requests


def test_public_documents_may_be_redirected_but_credentials_may_not(issuer):
    issuer.overrides = {"/keys": (302, "/moved"), "/moved": (200, key_set(issuer))}
    assert len(keys.fetch_keys(issuer.url)) == 1
    with pytest.raises(Unavailable, match="HTTP status 302"):
        oauth.post(f"{issuer.url}/keys", {"refresh_token": "r"})
    assert issuer.requests["/moved"] == 1
    for target, reason in (("/keys", "MAX_REDIRECTS"), ("file:///none", "not https"), ("http://[", "not https")):
        issuer.overrides["/keys"] = (302, target)
        with pytest.raises(Unavailable, match=reason):
            keys.fetch_keys(issuer.url)


def test_doctor_checks_userinfo_and_warns_of_unverified_addresses(issuer):
    assert check_issuer(Issuer(**issuer.entry(user_claim="email", assume_email_verified=True))).verdict == "warn"
    assert check_issuer(Issuer(**issuer.entry(userinfo=True))).verdict == "ok"
    issuer.discovery = {"userinfo_endpoint": None}
    assert "no userinfo_endpoint" in check_issuer(Issuer(**issuer.entry(userinfo=True))).detail


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"jwks_uri": "http://sso.invalid/keys"}, "jwks_uri: expected an https URL"),
        ({"jwks_uri": "https://sso.invalid/keys", "jwks_file": "keys.json"}, "not both"),
    ],
)
def test_unsafe_or_ambiguous_key_sources_are_refused(changes, error):
    with pytest.raises(Refusal, match=error):
        settings.build({"oidc": {"issuers": [GOOD | changes]}}, "test")


# ------------------------------------------------------------------------------------------------- login and refresh


@pytest.mark.parametrize(
    ("listed", "accepts_basic", "refusals"),
    [
        (["client_secret_basic"], True, 0),
        (["client_secret_basic"], False, 1),
        (["client_secret_basic", "client_secret_post"], True, 1),
        (None, True, 1),
        (None, False, 0),
    ],
)
def test_the_client_secret_is_sent_in_the_way_that_the_provider_accepts(issuer, listed, accepts_basic, refusals):
    issuer.discovery = {"token_endpoint_auth_methods_supported": listed}
    issuer.basic_auth = f"Basic {base64.b64encode(b'ffd-cli:a%3Ab%2B').decode()}" if accepts_basic else ""
    flow = flow_of(issuer, client_secret="a:b+")
    assert flow.with_device_code(lambda url, code: None).token
    assert (issuer.requests["/device"], issuer.requests["/token"]) == (1 + refusals, 1)
    file = save(flow.in_browser(get))
    assert TokenSource(ADDRESS).renew(file.read().token) and issuer.requests["/token"] == 3 + refusals
    assert ffd("logout", ADDRESS).stderr == f"logged out of {ADDRESS}\n" and not issuer.refresh_token


def test_a_refresh_without_an_id_token_keeps_the_session_and_the_valid_token(issuer):
    before = flow_of(issuer, token="id").in_browser(get)
    file, issuer.omitted = save(before._replace(refresh_at_s=0)), ["id_token"]
    assert [TokenSource(ADDRESS).token() for _ in range(3)] == [before.token] * 3
    assert file.read().refresh_token == issuer.refresh_token and issuer.requests["refresh_token"] == 1
    file.write(file.read()._replace(expires_at_s=time.time() - 1))
    with pytest.raises(Refusal, match=r"your login has expired, and .* sent no id_token") as raised:
        TokenSource(ADDRESS).token()
    assert "ffd login" in raised.value.hint
    issuer.omitted = []
    assert TokenSource(ADDRESS).token() != before.token


def test_a_login_saved_by_an_earlier_version_is_refreshed(issuer):
    file = save(flow_of(issuer).in_browser(get))
    fields = json.loads(file.path.read_text())
    for name in ("resource", "uses_basic_auth", "adds_access_token"):
        del fields[name]
    file.path.write_text(json.dumps(fields))
    assert TokenSource(ADDRESS).renew(fields["token"])


def test_a_login_requires_the_issuer_in_the_callback_if_the_provider_announces_it(issuer, home, monkeypatch):
    assert flow_of(issuer, strict=True).in_browser(get).token
    issuer.discovery = {"authorization_response_iss_parameter_supported": True}
    assert flow_of(issuer).in_browser(get).token
    monkeypatch.setattr("webbrowser.open", get)
    with daemon_with(home, [issuer.entry()]) as address:
        error = ffd("login", address, "--browser").stderr
        assert "does not name its identity provider" in error and "strict = false" in error
    issuer.callback = {"iss": f"{issuer.url}/other", "error": "access_denied"}
    with pytest.raises(Refusal, match="a different identity provider"):
        flow_of(issuer).in_browser(get)
    issuer.callback = {"iss": issuer.url}
    assert flow_of(issuer, strict=True).in_browser(get).token
