"""Both login flows, both kinds of token, refresh and UserInfo against the real `oidc-provider`."""

import json
import os
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.oidc.fake_issuer import daemon_with, ffd
from support.servers import oidc_provider
from support.servers.certificates import write_certificate

from ffd import connect
from ffd.errors import Refusal
from ffd.portable import oauth
from ffd.portable.credentials import LoginFile, TokenSource

pytestmark = pytest.mark.server


@pytest.fixture(scope="module")
def provider(tmp_path_factory):
    with oidc_provider.running(tmp_path_factory.mktemp("oidc-provider")) as server:
        yield server


@pytest.fixture
def daemon(provider, home, monkeypatch):
    """Return a context manager for a daemon that trusts the provider, where `member` completes every login."""
    monkeypatch.setattr("webbrowser.open", provider.browse)
    monkeypatch.setattr("ffd.cli.access.login._show_code", lambda url, code: provider.browse(url))
    monkeypatch.setattr("ffd.client.login_flows.POLL_INTERVAL_S", 0.05)

    @contextmanager
    def running(**changes):
        with daemon_with(home, [provider.entry(**changes)]) as address:
            monkeypatch.setenv("FFD_ADDRESS", address)
            yield address

    return running


def whoami():
    result = ffd("whoami", "-o", "json")
    assert result.exit_code == 0, result.stderr
    return json.loads(result.stdout)


ID_TOKEN = {"token": "id", "audience": "ffd-cli", "login_params": {"prompt": "consent"}}
SETTINGS = {
    "access token": {},
    "ID token and UserInfo": {**ID_TOKEN, "userinfo": True},
    "client secret": {"client_id": "with-secret", "client_secret": oidc_provider.SECRET},
}


@pytest.mark.parametrize("flow", ["--browser", "--device"])
@pytest.mark.parametrize("settings", SETTINGS)
def test_log_in_refresh_and_log_out(daemon, settings, flow):
    with daemon(**SETTINGS[settings]) as address:
        messages = ffd("login", flow).stderr
        assert "logged in as sso:member" in messages and "warning" not in messages
        file = LoginFile(address)
        for _ in range(2):  # the second round needs the rotated refresh token
            stale = file.read()
            file.write(stale._replace(refresh_at_s=0, expires_at_s=0))
            assert whoami()["projects"] == ["research/llm"] and file.read().token != stale.token
        saved = file.read()
        assert ffd("logout").stderr == f"logged out of {address}\n"
    with pytest.raises(oauth.OAuthError, match="invalid_grant"):
        saved.exchange({"grant_type": "refresh_token", "refresh_token": saved.refresh_token})


def test_an_id_token_without_userinfo_works_and_the_login_says_why_it_has_no_groups(daemon):
    with daemon(**ID_TOKEN) as address:
        messages = ffd("login", "--browser").stderr
        assert "your token has no groups" in messages and "`userinfo`" in messages
        time.sleep(1)  # Within the same second, the provider would issue the same ID token again.
        assert TokenSource(address).renew(LoginFile(address).read().token)
        assert (whoami()["name"], whoami()["groups"]) == ("sso:member", [])


def test_the_login_explains_an_opaque_token(daemon):
    with daemon(login_params={}) as address:
        result = ffd("login", "--browser")
        assert result.exit_code == 4 and "not a signed JWT" in result.stderr and 'token = "id"' in result.stderr
        assert LoginFile(address).read() is None


def test_the_login_explains_a_missing_refresh_token(daemon):
    with daemon(login_params={"resource": oidc_provider.RESOURCE}):
        assert 'add prompt = "consent"' in ffd("login", "--browser").stderr


def test_an_issuer_does_not_take_one_kind_of_token_for_the_other(daemon):
    both = {"audience": ["ffd-cli", oidc_provider.RESOURCE]}
    with daemon(**both) as address:
        assert ffd("login", "--browser").exit_code == 0
        saved = LoginFile(address).read()
        _, tokens = saved._grant({"grant_type": "refresh_token", "refresh_token": saved.refresh_token})
        with pytest.raises(Refusal, match="nothing marks it as an access token"):
            connect(address, token=tokens["id_token"]).runs()
    with daemon(token="id", **both) as address:
        assert connect(address, token=tokens["id_token"], project="research/llm").runs() == []
        with pytest.raises(Refusal, match="typ header"):
            connect(address, token=tokens["access_token"]).runs()


def test_a_user_without_groups_logs_in_over_https_from_another_process(home, monkeypatch):
    certificate = write_certificate(home / "provider.pem")
    with (
        oidc_provider.running(home / "provider", certificate=certificate) as provider,
        daemon_with(home, [provider.entry(ca_file=str(certificate))]) as address,
    ):
        monkeypatch.setenv("FFD_ADDRESS", address)
        options = {"cwd": Path(__file__).parents[2], "env": {**os.environ, "SSL_CERT_FILE": str(certificate)}}
        messages = provider.log_in([sys.executable, "-m", "ffd.cli.main", "login"], "outsider", **options)
        assert "you have no role" in messages and whoami()["name"] == "sso:outsider"
