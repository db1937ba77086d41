"""Both login flows, refresh, logout and key rotation against a real Keycloak."""

import json
from concurrent.futures import ThreadPoolExecutor

import jwt
import pytest
from support.oidc.fake_issuer import WRITERS, daemon_with, ffd
from support.servers import keycloak as keycloak_server
from support.servers.nginx import SOURCE, Nginx
from support.web import chromium

from ffd import connect
from ffd.errors import Refusal
from ffd.portable import oauth
from ffd.portable.credentials import LoginFile, TokenSource

pytestmark = pytest.mark.server


@pytest.fixture(scope="module")
def keycloak(tmp_path_factory):
    with keycloak_server.running(tmp_path_factory.mktemp("keycloak")) as server:
        yield server


@pytest.fixture
def address(keycloak, home, monkeypatch):
    monkeypatch.setattr(oauth, "TIMEOUT_S", 120.0)  # a new JVM answers its first requests slowly
    issuer = {"issuer": keycloak.issuer, "audience": "ffd", "client_id": "ffd-cli", "user_claim": "preferred_username"}
    ci = {"claims": {"azp": "ffd-ci"}, "project": "ci", "role": "write"}
    with daemon_with(home, [issuer], [WRITERS, ci]) as address:
        monkeypatch.setenv("FFD_ADDRESS", address)
        monkeypatch.setattr("webbrowser.open", lambda url: keycloak_server.browse(url, "member"))
        yield address


def whoami():
    result = ffd("whoami", "-o", "json")
    assert result.exit_code == 0, result.stderr
    return json.loads(result.stdout)


def make_stale(address):
    file = LoginFile(address)
    file.write(file.read()._replace(refresh_at_s=0, expires_at_s=0))
    return file


@pytest.mark.full
def test_browser_login_parallel_refresh_and_logout(address):
    assert "logged in as sso:member" in ffd("login", "--browser").stderr
    assert sorted(whoami()["groups"]) == ["sso:/operators", "sso:/research/llm"]
    assert whoami()["projects"] == ["research/llm"]
    for _ in range(3):  # if a refresh token were used twice, the next round would fail
        stale = make_stale(address).read().token
        with ThreadPoolExecutor(8) as pool:
            (token,) = set(pool.map(lambda _: TokenSource(address).token(), range(8)))
        assert token != stale and connect(address, project="research/llm").runs() == []
    saved = LoginFile(address).read()
    assert ffd("logout").stderr == f"logged out of {address}\n"
    with pytest.raises(oauth.OAuthError, match="invalid_grant"):
        saved.exchange({"grant_type": "refresh_token", "refresh_token": saved.refresh_token})


@pytest.mark.full
def test_device_login_and_a_session_that_the_provider_ends(address, monkeypatch):
    monkeypatch.setattr("ffd.cli.access.login._show_code", lambda url, code: keycloak_server.browse(url, "outsider"))
    result = ffd("login", "--device")
    assert "logged in as sso:outsider" in result.stderr and "you have no role" in result.stderr
    assert ffd("ls").exit_code == 4
    saved = make_stale(address).read()
    oauth.post(saved.revocation_endpoint, {"token": saved.refresh_token, **saved.client()})
    result = ffd("whoami")
    assert result.exit_code == 4 and f"run `ffd login {address}`" in result.stderr


@pytest.mark.full
def test_a_service_account_and_tokens_that_are_not_for_ffd(keycloak, address):
    job = keycloak.tokens(grant_type="client_credentials", client_id="ffd-ci", client_secret="test")
    assert connect(address, token=job["access_token"], project="ci").runs() == []
    plain = keycloak.tokens(grant_type="password", client_id="plain", username="member", password="test")
    for field, advice in (("access_token", "Audience mapper"), ("refresh_token", "access token")):
        with pytest.raises(Refusal) as raised:
            connect(address, token=plain[field]).runs()
        assert advice in raised.value.hint


# Makes the page's login due for renewal, asks for headers three times at once, and returns the old and the new tokens.
RENEW = """async () => {
  const key = Object.keys(localStorage).find((name) => name.startsWith("ffd.login"));
  const old = JSON.parse(localStorage[key]);
  localStorage[key] = JSON.stringify({ ...old, renewAtMs: 0 });
  const { authorize } = await import("./session.js");
  const headers = await Promise.all([authorize(), authorize(), authorize()]);
  return [old.token, headers.map((each) => each.Authorization.slice(7)), JSON.parse(localStorage[key]).refreshToken];
}"""


EXPIRE = """() => {
  const key = Object.keys(localStorage).find((name) => name.startsWith("ffd.login"));
  localStorage[key] = JSON.stringify({ ...JSON.parse(localStorage[key]), token: "expired" });
}"""


def check_an_outage_of_the_provider(page):
    """Let the token expire while the provider is unreachable. The page must continue once it is back."""
    is_down = True
    page.route("**/openid-connect/token", lambda route: route.abort() if is_down else route.continue_())
    page.evaluate(EXPIRE)
    page.clock.fast_forward(3_000)
    page.get_by_text("This page keeps trying").wait_for()
    is_down = False
    with page.expect_event("load"):
        page.clock.fast_forward(10_000)
    page.locator("#page[data-ready]").wait_for()


# Shows the page its old login for a while after a renewal, as another tab's copy of localStorage may.
RENEW_WITH_LAG = """async () => {
  const key = Object.keys(localStorage).find((name) => name.startsWith("ffd.login"));
  const old = (localStorage[key] = JSON.stringify({ ...JSON.parse(localStorage[key]), renewAtMs: 0 }));
  const { authorize } = await import("./session.js");
  const first = await authorize();
  const { getItem } = Storage.prototype;
  let count = 0;
  Storage.prototype.getItem = function (name) { return count++ < 4 ? old : getItem.call(this, name); };
  return [first, await authorize(), JSON.parse(localStorage[key]).failure];
}"""


@pytest.mark.full
def test_the_web_interface_signs_in_through_a_proxy_with_a_path_prefix(keycloak, home, tmp_path, monkeypatch):
    monkeypatch.setattr(oauth, "TIMEOUT_S", 120.0)
    issuer = {"issuer": keycloak.issuer, "audience": "ffd", "client_id": "ffd-cli", "user_claim": "preferred_username"}
    with (
        daemon_with(home, [issuer], trusted_proxies=[SOURCE]) as address,
        Nginx(tmp_path, address, prefix="/ml/ffd") as nginx,
    ):
        (client,) = keycloak.admin("GET", "/clients?clientId=ffd-cli")
        client |= {"redirectUris": [*client["redirectUris"], f"{nginx.address}/ui/"], "webOrigins": ["+"]}
        keycloak.admin("PUT", f"/clients/{client['id']}", client)
        (tmp_path / "w.yaml").write_text("{name: shared, tasks: {t: {run: a}}}")
        own_socket = f"--address=unix:{home}/ffd.sock"
        submitted = ffd("submit", str(tmp_path / "w.yaml"), "--project=research/llm", own_socket, "-ojson")
        assert submitted.exit_code == 0, submitted.stderr
        fragment = f"#/runs/{json.loads(submitted.stdout)['workflow']}"
        with chromium.running() as browser, chromium.new_page(browser) as page:
            page.clock.install()
            page.goto(f"{nginx.address}/ui/?state=forged&code=stolen")
            page.get_by_text("This tab did not start that sign-in").wait_for()
            page.goto("about:blank")
            page.goto(f"{nginx.address}{fragment}")
            page.get_by_role("button", name="Use single sign-on").click()
            page.locator("#username").fill("member")
            page.locator("#password").fill(keycloak_server.PASSWORD)
            page.keyboard.press("Enter")
            page.locator("#page[data-ready]").get_by_text("shared.1").first.wait_for()
            assert page.url.startswith(f"{nginx.address}/ui/{fragment}")
            check_an_outage_of_the_provider(page)
            first, second, failure = page.evaluate(RENEW_WITH_LAG)
            assert first == second and not failure
            for _ in range(2):  # if a refresh token were used twice, the second round would fail
                old, new, refresh_token = page.evaluate(RENEW)
                assert len(set(new)) == 1 and old not in new
            page.get_by_role("button", name="Sign out").click()
            page.get_by_role("button", name="Use single sign-on").wait_for()
    with pytest.raises(oauth.OAuthError, match="invalid_grant"):
        keycloak.tokens(grant_type="refresh_token", refresh_token=refresh_token, client_id="ffd-cli")


@pytest.mark.full
def test_new_keys_of_each_type_work_without_a_restart(keycloak, address):
    assert ffd("login", "--browser").exit_code == 0
    seen = {jwt.get_unverified_header(LoginFile(address).read().token)["kid"]}
    (client,) = keycloak.admin("GET", "/clients?clientId=ffd-cli")
    for provider, algorithm in (("rsa", "RS256"), ("ecdsa", "ES256"), ("eddsa", "EdDSA")):
        keycloak.add_signing_key(f"{provider}-generated", 200)
        client["attributes"]["access.token.signed.response.alg"] = algorithm
        keycloak.admin("PUT", f"/clients/{client['id']}", client)
        file = make_stale(address)
        assert whoami()["name"] == "sso:member"
        header = jwt.get_unverified_header(file.read().token)
        assert header["alg"] == algorithm and header["kid"] not in seen
        seen.add(header["kid"])
