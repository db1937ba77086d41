"""A real Keycloak with the realm `test`, and a scripted browser for its login pages.

The user `member` is in two groups and `outsider` in none. Every password and client secret is "test". Refresh tokens
rotate, so using one twice ends the session.
"""

import html
import http.client
import json
import re
import shutil
from contextlib import closing, contextmanager
from urllib.parse import urlencode, urljoin, urlsplit

from ffd.portable import oauth
from support.servers.lifecycle import Server, free_ports, installed, responds, run

ARTIFACT = "org.keycloak:keycloak-quarkus-dist:26.7.3:tar.gz"
JAVA_OPTIONS = "-Xmx768m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Djava.net.preferIPv4Stack=true"
PASSWORD = "test"


def _mapper(kind, config):
    config = {"access.token.claim": "true", **config}
    return {"name": kind, "protocol": "openid-connect", "protocolMapper": f"oidc-{kind}-mapper", "config": config}


def _user(name, *groups):
    return {
        "username": name, "enabled": True, "groups": groups, "realmRoles": ["default-roles-test"],
        "email": f"{name}@example.org", "firstName": name, "lastName": name,
        "credentials": [{"type": "password", "value": PASSWORD}],
    }  # fmt: skip


AUDIENCE = _mapper("audience", {"included.custom.audience": "ffd"})
GROUPS = _mapper("group-membership", {"claim.name": "groups", "full.path": "true"})
REALM = {
    "realm": "test",
    "enabled": True,
    "revokeRefreshToken": True,
    "oauth2DevicePollingInterval": 1,
    "groups": [{"name": "research", "subGroups": [{"name": "llm"}]}, {"name": "operators"}],
    "users": [_user("member", "/research/llm", "/operators"), _user("outsider")],
    "clients": [
        {
            "clientId": "ffd-cli",
            "publicClient": True,
            "redirectUris": ["http://127.0.0.1/callback"],
            "protocolMappers": [AUDIENCE, GROUPS],
            "attributes": {"oauth2.device.authorization.grant.enabled": "true", "pkce.code.challenge.method": "S256"},
        },
        {"clientId": "ffd-ci", "secret": PASSWORD, "serviceAccountsEnabled": True, "protocolMappers": [AUDIENCE]},
        {"clientId": "plain", "publicClient": True, "directAccessGrantsEnabled": True},
    ],
}


def _install(directory):
    directory.mkdir()
    run("mvn", "-q", "-B", "dependency:copy", f"-Dartifact={ARTIFACT}", "-DoutputDirectory=.", cwd=directory)
    (archive,) = directory.glob("keycloak-*.tar.gz")
    run("tar", "-xzf", archive, "--strip-components=1", cwd=directory)
    archive.unlink()
    run(directory / "bin/kc.sh", "build", "--db=dev-file")


@contextmanager
def running(directory):
    """Run Keycloak with its data in `directory`, and yield a `Keycloak`."""
    home, (port,) = installed("keycloak", "bin/kc.sh", _install), free_ports(1)
    for name in ("bin", "conf"):  # Keycloak writes next to its `bin` directory
        shutil.copytree(home / name, directory / name)
    (directory / "lib").symlink_to(home / "lib")
    (directory / "data/import").mkdir(parents=True)
    (directory / "data/import/test-realm.json").write_text(json.dumps(REALM))
    command = [directory / "bin/kc.sh", "start", "--optimized", "--import-realm", "--cache=local"]
    command += ["--http-enabled=true", "--http-host=127.0.0.1", f"--http-port={port}", "--hostname-strict=false"]
    env = {
        "JAVA_OPTS": JAVA_OPTIONS,
        "KC_BOOTSTRAP_ADMIN_USERNAME": "admin",
        "KC_BOOTSTRAP_ADMIN_PASSWORD": PASSWORD,
        "DBUS_SYSTEM_BUS_ADDRESS": f"unix:path={directory}/none",  # keeps Keycloak off the machine's system bus
    }
    keycloak = Keycloak(f"http://127.0.0.1:{port}")
    discovery = f"{keycloak.issuer}/.well-known/openid-configuration"
    with Server(command, directory, lambda: responds(discovery), env=env, start_s=360):
        yield keycloak


class Keycloak:
    def __init__(self, url):
        self.url = url
        self.issuer = f"{url}/realms/test"

    def tokens(self, realm="test", **form):
        return oauth.post(f"{self.url}/realms/{realm}/protocol/openid-connect/token", form)

    def admin(self, method, path, body=None):
        """Call the admin API of the realm `test`, and return the decoded response."""
        form = {"grant_type": "password", "client_id": "admin-cli", "username": "admin", "password": PASSWORD}
        token = self.tokens("master", **form)["access_token"]
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        response, text = _request(method, f"{self.url}/admin/realms/test{path}", body and json.dumps(body), headers)
        assert response.status < 300, text
        return json.loads(text or "null")

    def add_signing_key(self, provider, priority):
        """Add a key, which signs new tokens if it has the highest priority for its algorithm."""
        config = {"priority": [str(priority)]}
        kind = {"providerId": provider, "providerType": "org.keycloak.keys.KeyProvider"}
        self.admin("POST", "/components", {"name": f"{provider}-{priority}", **kind, "config": config})


def browse(url, user):
    """Open `url`, sign in as `user`, accept each form and follow each redirect. Return the text of the last page."""
    cookies, body = {}, None
    for _ in range(12):
        headers = {"Cookie": "; ".join(cookies.values()), "Content-Type": "application/x-www-form-urlencoded"}
        response, text = _request("POST" if body else "GET", url, body, headers)
        for cookie in response.headers.get_all("Set-Cookie", ()):  # a cookie jar would withhold them over HTTP
            cookies[cookie.partition("=")[0]] = cookie.partition(";")[0]
        form = re.search(r'<form[^>]* action="([^"]+)"', text)
        if response.status in (302, 303):
            url, body = urljoin(url, response.headers["Location"]), None
        elif form:
            hidden = dict(re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', text))
            url = urljoin(url, html.unescape(form[1]))
            body = urlencode({**hidden, "username": user, "password": PASSWORD, "accept": "Yes"})
        else:
            return text
    raise AssertionError(f"the login did not end: {text}")


def _request(method, url, body, headers):
    parts = urlsplit(url)
    assert parts.hostname == "127.0.0.1"
    with closing(http.client.HTTPConnection(parts.netloc, timeout=120)) as connection:
        connection.request(method, f"{parts.path}?{parts.query}", body, headers)
        response = connection.getresponse()
        return response, response.read().decode()
