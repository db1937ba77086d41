"""An in-process OpenID Connect provider that approves every login, and a real daemon that trusts it."""

import base64
import hashlib
import http.client
import json
import secrets
import threading
import time
from collections import Counter
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlencode, urlsplit

import anyio.from_thread
import jwt
from click.testing import CliRunner
from cryptography.hazmat.primitives.asymmetric import ec

from ffd.cli.main import main
from ffd.daemon import bootstrap
from ffd.host.config import settings

WRITERS = {"group": "/research/llm", "project": "research/llm", "role": "write"}
WAIT_S = 60


class FakeIssuer(ThreadingHTTPServer):
    """A provider on the loopback interface. Like Keycloak, it ends a session whose refresh token is used twice.

    Attributes:
        keys: The published private keys and their algorithms, by key ID. The last one signs.
        requests: The number of requests by path, and of token requests by grant type.
        device_errors: The errors with which to answer the next polls of the device flow.
        overrides: The status and body with which to answer a path instead.
        omitted: The fields to leave out of token responses.
        basic_auth: The Authorization header that the client must send instead of a secret in the form, or "".
        userinfo: The claims at the UserInfo endpoint, by access token.
        callback: Extra parameters of the redirect after a login.
    """

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.keys, self.extra_jwks, self.discovery = {}, [], {}
        self.requests, self.forms = Counter(), []
        self.changed = threading.Condition()
        self.is_down, self.lifetime_s, self.device_errors = False, 300, []
        self.refresh_token = self._challenge = ""
        self.overrides, self.omitted, self.basic_auth, self.userinfo, self.callback = {}, (), "", {}, {}
        self.add_key()

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *exc):
        self.shutdown()
        self.server_close()

    def entry(self, **options):
        """Return this provider's `[[oidc.issuers]]` entry."""
        return {"issuer": self.url, "audience": "ffd", "client_id": "ffd-cli", **options}

    def add_key(self, key=None, algorithm="ES256"):
        kid = secrets.token_hex(4)
        self.keys[kid] = (key or ec.generate_private_key(ec.SECP256R1()), algorithm)
        return kid

    def claims(self, **changes):
        """Return the claims of a valid token. A change to None removes the claim."""
        now_s = time.time()
        claims = {"iss": self.url, "aud": "ffd", "sub": "ana", "groups": ["/research/llm"], "jti": secrets.token_hex(4)}
        claims |= {"iat": now_s, "exp": now_s + self.lifetime_s, **changes}
        return {name: value for name, value in claims.items() if value is not None}

    def token(self, headers=None, **changes):
        kid, (key, algorithm) = list(self.keys.items())[-1]
        payload = json.dumps(self.claims(**changes)).encode()
        return jwt.api_jws.encode(
            payload, jwt.Key.load(key, algorithm), headers={"kid": kid} if headers is None else headers
        )

    def wait_for_refreshes(self, count):
        with self.changed:
            assert self.changed.wait_for(lambda: self.requests["refresh_token"] >= count, WAIT_S)

    def answer(self, path, form, authorization):
        """Return the status and the body, or the URL of a redirect."""
        self.requests[path] += 1
        self.forms.append(form)
        if self.is_down:
            return 503, {}
        if path in self.overrides:
            return self.overrides[path]
        if path == "/userinfo":
            claims = self.userinfo.get(authorization.removeprefix("Bearer "))
            return (200, claims) if claims else (401, {"error": "invalid_token"})
        if path in ("/token", "/device", "/revoke") and (
            authorization != self.basic_auth or (authorization and "client_secret" in form)
        ):
            return 401, {"error": "invalid_client"}
        if path == "/.well-known/openid-configuration":
            names = {"jwks_uri": "keys", "authorization_endpoint": "auth", "token_endpoint": "token"}
            names |= {"device_authorization_endpoint": "device", "revocation_endpoint": "revoke"}
            names |= {"userinfo_endpoint": "userinfo"}
            return 200, {"issuer": self.url, **{k: f"{self.url}/{v}" for k, v in names.items()}, **self.discovery}
        if path == "/keys":
            own = [public_jwk(key, algorithm, kid=kid) for kid, (key, algorithm) in self.keys.items()]
            return 200, {"keys": [*self.extra_jwks, *own]}
        if path == "/revoke":
            self.refresh_token = "" if form["token"] == self.refresh_token else self.refresh_token
            return 200, {}
        if path == "/token":
            return self._grant(form)
        self._challenge = form["code_challenge"]
        if path == "/auth":
            return 302, f"{form['redirect_uri']}?{urlencode({'code': 'code', 'state': form['state'], **self.callback})}"
        return 200, {"device_code": "code", "user_code": "ABCD", "verification_url": self.url, "interval": 0.01}

    def _grant(self, form):
        self.requests[form["grant_type"]] += 1
        if "device_code" in form and self.device_errors:
            return 428, {"error": self.device_errors.pop(0)}
        if "refresh_token" in form:
            is_valid = form["refresh_token"] == self.refresh_token
        else:
            digest = hashlib.sha256(form["code_verifier"].encode()).digest()
            is_valid = base64.urlsafe_b64encode(digest).decode().rstrip("=") == self._challenge
        self.refresh_token = secrets.token_hex(8) if is_valid else ""
        if not is_valid:
            return 400, {"error": "invalid_grant"}
        tokens = {"access_token": self.token(), "id_token": self.token(aud=form.get("client_id", "ffd-cli"))}
        tokens |= {"refresh_token": self.refresh_token, "expires_in": self.lifetime_s}
        return 200, {name: value for name, value in tokens.items() if name not in self.omitted}


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        url = urlsplit(self.path)
        form = dict(parse_qsl(url.query or self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()))
        with self.server.changed:
            status, body = self.server.answer(url.path, form, self.headers.get("Authorization", ""))
            self.server.changed.notify_all()
        self.send_response(status)
        if status == 302:
            self.send_header("Location", body)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    do_POST = do_GET

    def log_message(self, *args):
        pass


def public_jwk(key, algorithm, **fields):
    return {**jwt.get_algorithm_by_name(algorithm).to_jwk(key.public_key(), as_dict=True), **fields}


def get(url, *headers):
    """Send a GET request with the given (name, value) headers, follow redirects, and return the status and text."""
    parts = urlsplit(url)
    with closing(http.client.HTTPConnection(parts.netloc, timeout=WAIT_S)) as connection:
        connection.putrequest("GET", f"{parts.path}?{parts.query}")
        for header in headers:
            connection.putheader(*header)
        connection.endheaders()
        response = connection.getresponse()
        return (
            get(response.headers["Location"]) if response.status == 302 else (response.status, response.read().decode())
        )


@contextmanager
def daemon_with(state, issuers, bindings=(WRITERS,), **daemon):
    """Run a daemon in a thread, and yield its TCP address."""
    listen = ["grpc://127.0.0.1:0", f"unix:{state}/ffd.sock"]
    tables = {
        "daemon": {"state_dir": str(state), "listen": listen, "runtime": "virtual", "store": "memory", **daemon},
        "telemetry": {"log_level": "error"},
        "oidc": {"issuers": list(issuers), "bindings": list(bindings)},
    }
    with (
        anyio.from_thread.start_blocking_portal() as portal,
        portal.wrap_async_context_manager(bootstrap.running(settings.build(tables, "test"))) as running,
    ):
        yield running.address


def ffd(*arguments):
    """Run the command line in this process."""
    return CliRunner().invoke(main, arguments, catch_exceptions=False)
