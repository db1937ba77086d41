"""The two ways to log in with an identity provider: in a local browser (RFC 8252), or with a device code (RFC 8628).

Both use PKCE (RFC 7636), block until the user has answered, and return a `Login` for the caller to save.
"""

import hashlib
import queue
import secrets
import threading
import time
from base64 import urlsafe_b64encode
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

from ffd.client.connection import Connection
from ffd.errors import Refusal, Unavailable
from ffd.portable import oauth
from ffd.portable.credentials import Login
from ffd.proto.ffd.v1.login_grpc import LoginStub
from ffd.proto.ffd.v1.login_pb2 import Provider, ProvidersRequest
from ffd.protocol.address import Address

PROVIDERS_TIMEOUT_MS = 30_000
LOGIN_WAIT_S = 600.0
MAX_DEVICE_WAIT_S = 1_800.0
POLL_INTERVAL_S = 5.0  # the default interval of the device flow, and its increase after `slow_down`
CALLBACK_PATH = "/callback"
DEVICE_GRANT = "urn:ietf:params:oauth:grant-type:device_code"


async def list_providers(address: Address) -> list[Provider]:
    """Ask the daemon for its identity providers, without using a saved login."""
    connection = Connection(address, "", PROVIDERS_TIMEOUT_MS, is_anonymous=True)
    try:
        return list((await connection.call(LoginStub, "Providers", ProvidersRequest())).providers)
    finally:
        await connection.aclose()


class LoginFlow:
    """One attempt to log in with `provider`, for the daemon at `address`."""

    def __init__(self, address: str, provider: Provider) -> None:
        self._issuer = provider.issuer
        self._document = document = oauth.discover(provider.issuer)
        self._requires_iss = provider.strict and document.get("authorization_response_iss_parameter_supported") is True
        revocation_endpoint = document.get("revocation_endpoint")
        methods = document.get("token_endpoint_auth_methods_supported")
        # Basic is the standard's default, but providers that list no methods often accept only the form.
        needs_basic = (
            isinstance(methods, list) and "client_secret_basic" in methods and "client_secret_post" not in methods
        )
        self._login = Login(
            address=address,
            token_endpoint=oauth.endpoint(document, "token_endpoint"),
            revocation_endpoint=str(revocation_endpoint) if oauth.is_secure(revocation_endpoint) else "",
            client_id=provider.client_id,
            client_secret=provider.client_secret,
            token_field="id_token" if provider.token == "id" else "access_token",
            resource="" if provider.token == "id" else provider.login_params.get("resource", ""),
            uses_basic_auth=bool(provider.client_secret) and needs_basic,
            adds_access_token=provider.userinfo and provider.token == "id",
        )
        self._verifier = secrets.token_urlsafe(48)
        challenge = urlsafe_b64encode(hashlib.sha256(self._verifier.encode()).digest()).rstrip(b"=").decode()
        self._request = {
            **provider.login_params,
            "scope": " ".join(provider.scopes),
            "code_challenge": challenge,
            "code_challenge_method": "S256",
        }

    @property
    def has_device_flow(self) -> bool:
        return "device_authorization_endpoint" in self._document

    def in_browser(self, open_url: Callable[[str], None], port: int = 0) -> Login:
        """Pass the provider's login page to `open_url`, and wait for its redirect to a loopback `port`."""
        endpoint, state = oauth.endpoint(self._document, "authorization_endpoint"), secrets.token_urlsafe(24)
        with _CallbackServer(port, state) as server:
            redirect_uri = f"http://127.0.0.1:{server.server_address[1]}{CALLBACK_PATH}"
            request = {**self._request, "client_id": self._login.client_id, "response_type": "code"}
            query = urlencode({**request, "redirect_uri": redirect_uri, "state": state})
            threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
            try:
                open_url(f"{endpoint}{'&' if '?' in endpoint else '?'}{query}")
                answer = server.answers.get(timeout=LOGIN_WAIT_S)
            except queue.Empty:
                raise _timed_out() from None
            finally:
                server.shutdown()
        if self._requires_iss and "iss" not in answer:
            raise Refusal(
                "the answer to the login does not name its identity provider",
                code="unauthenticated",
                hint="make the provider send `iss`, as it announces, or set strict = false in [[oidc.issuers]]",
            )
        if answer.get("iss", self._issuer) != self._issuer:  # RFC 9207
            raise Refusal("the login was answered by a different identity provider", code="unauthenticated")
        if "error" in answer:
            raise oauth.OAuthError(answer)
        grant = {"grant_type": "authorization_code", "code": answer.get("code", ""), "redirect_uri": redirect_uri}
        return self._login.exchange({**grant, "code_verifier": self._verifier})

    def with_device_code(self, show: Callable[[str, str], None], sleep: Callable[[float], None] = time.sleep) -> Login:
        """Call `show` with a URL and the code to enter there, and poll until the user has answered."""
        endpoint = oauth.endpoint(self._document, "device_authorization_endpoint")
        login, started = self._login.post(endpoint, self._request)
        url_fields = ("verification_uri_complete", "verification_url")  # optional, and Google's spelling
        url = oauth.endpoint(started, next((name for name in url_fields if started.get(name)), "verification_uri"))
        show(url, oauth.printable(started.get("user_code")))
        grant = {"grant_type": DEVICE_GRANT, "device_code": str(started.get("device_code"))}
        interval_s = _seconds(started.get("interval"), POLL_INTERVAL_S)
        left_s = _seconds(started.get("expires_in"), LOGIN_WAIT_S)
        while left_s > 0:
            sleep(interval_s)
            left_s -= interval_s
            try:
                return login.exchange({**grant, "code_verifier": self._verifier})
            except oauth.OAuthError as error:
                if error.error == "expired_token":
                    break
                if error.error not in ("authorization_pending", "slow_down"):
                    raise
                interval_s += POLL_INTERVAL_S if error.error == "slow_down" else 0
            except Unavailable:
                interval_s += POLL_INTERVAL_S
        raise _timed_out()


def _seconds(value: Any, default_s: float) -> float:
    """Read a duration from the provider's response."""
    try:
        return min(float(value), MAX_DEVICE_WAIT_S) if float(value) > 0 else default_s
    except TypeError, ValueError:
        return default_s


def _timed_out() -> Refusal:
    return Refusal("the login was not completed in time", code="unauthenticated", hint="run `ffd login` again")


class _CallbackServer(ThreadingTCPServer):
    """A loopback server for the browser's redirect. It uses threads because browsers open idle connections."""

    daemon_threads = True
    allow_reuse_address = True

    def __init__(self, port: int, state: str) -> None:
        self.state = state
        self.answers: queue.Queue[dict[str, str]] = queue.Queue()
        try:
            super().__init__(("127.0.0.1", port), _CallbackHandler)
        except OSError as error:
            raise Refusal(f"cannot listen on port {port}: {error.strerror}", hint="use `ffd login --device`") from None

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore a broken connection or a malformed request instead of printing a traceback."""


class _CallbackHandler(BaseHTTPRequestHandler):
    server: _CallbackServer
    timeout = 10

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        answer = dict(parse_qsl(url.query))
        state = answer.get("state", "").encode()
        is_ours = url.path == CALLBACK_PATH and secrets.compare_digest(state, self.server.state.encode())
        text = (
            b"You can close this page and return to ffd.\n" if is_ours else b"This is not the login that ffd awaits.\n"
        )
        try:
            self.send_response(200 if is_ours else 400)
            self.send_header("Content-Type", "text/plain; charset=utf-8")
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text)
        finally:
            if is_ours:
                self.server.answers.put(answer)

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing, because the request contains the authorization code."""
