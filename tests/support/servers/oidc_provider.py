"""The npm package `oidc-provider`, which follows the standards more literally than Keycloak. It needs Node.js and npm.

The user `member` is in two groups, `colleague` in one and `outsider` in none. Access tokens are opaque unless they are
requested for `RESOURCE`, and ID tokens then have no groups. Refresh tokens rotate, so using one twice ends the session.

    with oidc_provider.running(directory) as provider:
        ...  # start a daemon whose [[oidc.issuers]] entry is `provider.entry()`
        provider.log_in(["ffd", "login", address], "member")
"""

import html
import json
import re
import shutil
import ssl
import subprocess
import urllib.request
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode, urljoin

import pytest

from support.servers.lifecycle import Server, free_ports, installed, run

VERSION = "9.17.0"
RESOURCE = "https://ffd.example.com"  # only names the daemon in tokens; nothing connects to it
SECRET = "a:b c+d%"  # has characters that HTTP Basic authentication must encode
USERS = {
    "member": {"name": "Ana Member", "preferred_username": "ana", "groups": ["/research/llm", "/operators"]},
    "colleague": {"name": "Bo Colleague", "preferred_username": "bo", "groups": ["/research/llm"]},
    "outsider": {"name": "Bo Outsider", "preferred_username": "bo", "groups": []},
}
_NATIVE = {
    "application_type": "native",
    "redirect_uris": ["http://127.0.0.1/callback"],
    "grant_types": ["authorization_code", "refresh_token", "urn:ietf:params:oauth:grant-type:device_code"],
}
CLIENTS = [
    {**_NATIVE, "client_id": "ffd-cli", "token_endpoint_auth_method": "none"},
    {**_NATIVE, "client_id": "with-secret", "client_secret": SECRET},
]


def _install(directory):
    directory.mkdir()
    options = ["--ignore-scripts", "--no-audit", "--no-fund", "--prefix", directory]
    run("npm", "install", *options, f"oidc-provider@{VERSION}")


def node_modules():
    """Install the package if necessary, and return the directory that contains it."""
    if not shutil.which("node"):
        pytest.skip("oidc-provider needs Node.js, which is not on the PATH")
    return installed(f"oidc-provider-{VERSION}", "node_modules/oidc-provider/package.json", _install) / "node_modules"


@contextmanager
def running(directory, *, host="127.0.0.1", certificate=None, lifetime_s=3600):
    """Run the provider on `host`, an address of this machine, and yield an `OidcProvider`.

    ffd accepts HTTP only on loopback. For another address, pass a PEM file with a key and a self-signed `certificate`.
    """
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "node_modules").symlink_to(node_modules())
    script, (port,) = shutil.copy(Path(__file__).with_suffix(".mjs"), directory), free_ports(1)
    provider = OidcProvider(f"{'https' if certificate else 'http'}://{host}:{port}", certificate)
    settings = {"issuer": provider.issuer, "host": host, "port": port, "certificate": str(certificate or "")}
    settings |= {"resource": RESOURCE, "clients": CLIENTS, "users": USERS, "lifetime_s": lifetime_s}
    with Server(["node", script, json.dumps(settings)], directory, provider.is_ready):
        yield provider


class OidcProvider:
    def __init__(self, issuer, certificate):
        self.issuer = issuer
        self._tls = ssl.create_default_context(cafile=certificate)

    def entry(self, **changes):
        """Return an `[[oidc.issuers]]` entry for access tokens that have the user's groups and name."""
        return {
            "issuer": self.issuer,
            "audience": RESOURCE,
            "client_id": "ffd-cli",
            "scopes": ["openid", "profile", "groups", "offline_access"],
            "login_params": {"resource": RESOURCE, "prompt": "consent"},
            **changes,
        }

    def log_in(self, command, user="member", **options):
        """Run `command`, an `ffd login`, with `--device` and the `Popen` options. Sign in, and return its messages."""
        with subprocess.Popen([*command, "--device"], stderr=subprocess.PIPE, text=True, **options) as process:
            messages = ""
            try:
                for line in process.stderr:
                    messages += line
                    if prompt := re.search(r"open (\S+) on any device", line):
                        self.browse(prompt[1], user)
            except BaseException:
                process.kill()
                raise
        assert process.returncode == 0, messages
        return messages

    def browse(self, url, user="member"):
        """Open `url`, sign in as `user`, and submit each form. Return the text of the last page."""
        browser, body = self._browser(), None
        for _ in range(8):
            with browser.open(url, body, timeout=120) as response:
                text = response.read().decode()
            form = re.search(r'<form[^>]* action="([^"]+)"', text)
            if not form:
                return text
            hidden = dict(re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', text))
            url = urljoin(response.url, html.unescape(form[1]))
            body = urlencode({**hidden, "login": user, "password": "any"}).encode()
        raise AssertionError(f"the login did not end: {text}")

    def is_ready(self):
        try:
            with self._browser().open(f"{self.issuer}/.well-known/openid-configuration", timeout=5):
                return True
        except OSError:
            return False

    def _browser(self):
        return urllib.request.build_opener(
            urllib.request.ProxyHandler({}),
            urllib.request.HTTPCookieProcessor(),
            urllib.request.HTTPSHandler(context=self._tls),
        )
