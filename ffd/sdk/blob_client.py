"""A blocking client for the daemon's blob routes, with retries and leader redirects.

It transfers single blobs. `ffd.sdk.blobs` builds on it to transfer large files and directories.
"""

from __future__ import annotations

import hashlib
import http.client
import math
import socket
import threading
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from typing import NamedTuple
from urllib.parse import urlencode, urlsplit

from ffd.credentials import TokenSource
from ffd.errors import FfdError, Refusal, Unavailable, why_unreachable
from ffd.sdk import _blocking_retries
from ffd.sdk._blocking_retries import NEEDS_REPAIR, BlockingRetries
from ffd.sdk._problems import PROXY_HINT, error_of, parse_problem
from ffd.sdk._tls import client_context
from ffd.sdk.blob_manifest import MAX_BLOB_BYTES, check_digest
from ffd.sdk.context import content_of, read_env
from ffd.sdk.target import Target

SILENCE_S = 120.0  # timeout for each read from or write to a connection
CONNECT_S = 10.0
SEND_BYTES = 1 << 20
OUTAGE_NOTICE_S = _blocking_retries.OUTAGE_NOTICE_S  # compat: 0.2.0 defined it here
_CONNECTION_ERRORS = (OSError, http.client.HTTPException)


class _Response(NamedTuple):
    status: int
    body: bytes
    location: str
    retry_after: str = ""
    content_type: str = ""


class BlobClient:
    """A client for the blobs of one project. Several threads may use it at once.

    Args:
        address: `unix:PATH`, `grpc://HOST:PORT` or `grpcs://HOST:PORT`.
        token: The bearer token, or a function that returns the current one. "" uses the saved `ffd login`, if any.
        patience_s: How long a request is retried while the daemon or its blob store is unavailable.

    Attributes:
        sent_bytes: The total size of the blobs that this client has uploaded.
    """

    def __init__(self, address: str, token: str | Callable[[], str], project: str, patience_s: float = 30.0) -> None:
        self.project = project
        self.sent_bytes = 0
        home = address if "://" in address or address.startswith("unix:") else f"grpc://{address}"
        self._retries = BlockingRetries(home, patience_s, repair_s=0.0, has_connected=False)
        self._tokens = TokenSource(address, token) if isinstance(token, str) else TokenSource("")
        self._token = self._tokens.token if isinstance(token, str) else token
        self._may_redirect = True
        self._lock = threading.Lock()

    @classmethod
    def for_task(cls) -> BlobClient:
        """Create a client with the calling task's token. It waits for as long as no daemon leads."""
        env = read_env()
        if not env.connected:
            raise Refusal("this task cannot transfer blobs, because it has no daemon address and token")
        client = cls(env.address, lambda: content_of(env.token_path) or env.token, env.project, math.inf)
        client._retries.has_connected, client._retries.repair_s = True, env.deadline_s
        return client

    def has(self, digest: str) -> bool:
        """Return whether the project has a blob. The daemon then keeps it for at least a day."""
        return self._request("HEAD", _route(digest), {}).status == 200

    def has_complete(self, digest: str) -> bool:
        """Return whether the project has a blob and, if that is a manifest, all of its chunks."""
        return self._request("HEAD", _route(digest), {"complete": "true"}).status == 200

    def put(self, data: bytes, *, is_manifest: bool = False) -> str:
        """Upload a blob unless the project already has it, and return its digest."""
        if len(data) > MAX_BLOB_BYTES:
            message = f"a blob of {len(data):,} bytes is larger than the limit of {MAX_BLOB_BYTES >> 20} MiB"
            raise Refusal(message, code="limit")
        digest = hashlib.sha256(data).hexdigest()
        if is_manifest or not self.has(digest):
            self._request("PUT", _route(digest), {"manifest": "true"} if is_manifest else {}, data)
            with self._lock:
                self.sent_bytes += len(data)
        return digest

    def get(self, digest: str) -> bytes:
        """Download a blob and verify its digest."""
        for _ in range(2):  # the first copy may have been damaged in transit
            data = self._request("GET", _route(digest), {}).body
            if hashlib.sha256(data).hexdigest() == digest:
                return data
        raise Refusal(
            f"blob {digest} of project {self.project} is corrupt: its content does not match its digest",
            code="conflict",
            hint="ask the operator to restore or delete it, and then upload it or run the task that made it again",
        )

    def fetch(self, route: str, query: Mapping[str, str]) -> bytes:
        """Return the body of another GET route, with the same retries as for a blob."""
        return self._request("GET", route, query).body

    def _request(self, method: str, route: str, query: Mapping[str, str], body: bytes | None = None) -> _Response:
        return self._retries.run(lambda target: self._try(target, method, route, query, body))

    def _try(self, target: Target, method: str, route: str, query: Mapping[str, str], body: bytes | None) -> _Response:
        may_redirect = self._may_redirect or method != "GET"
        path = f"{route}?{urlencode({'project': self.project, **query})}" + ("" if may_redirect else "&redirect=false")
        response = self._ask_daemon(target, method, path, body)
        if method == "HEAD" and response.status not in (200, 404):  # only a GET response has the error's details
            response = self._ask_daemon(target, "GET", f"{path}&redirect=false", None)
        if response.status == 307 and may_redirect:
            with suppress(*_CONNECTION_ERRORS, ValueError):
                url = urlsplit(response.location)  # the URL carries its own signature, so no token is sent
                response = exchange(f"{url.scheme}://{url.netloc}", "GET", f"{url.path}?{url.query}", None, "")
            if response.status != 200:  # a network policy may keep tasks away from the object store
                self._may_redirect = False
                return self._try(target, method, route, query, body)
        if response.status < 300 or (method, response.status) == ("HEAD", 404):
            return response
        raise self._error_of(target, response)

    def _ask_daemon(
        self, target: Target, method: str, path: str, body: bytes | None, may_renew: bool = True
    ) -> _Response:
        token = self._token()
        try:
            response = exchange(target.address, method, path, body, token)
        except _CONNECTION_ERRORS as error:
            raise target.left(f"cannot be reached: {why_unreachable(error) or 'no response'}") from None
        if response.status < 300 and response.content_type.startswith("text/html"):
            raise target.left("cannot be reached: the server responded with a web page")
        if response.status == 200 and (method == "PUT" or not (response.body or response.content_type)):
            raise target.left(f"cannot be reached: the response is not the daemon's; {PROXY_HINT}")
        self._retries.has_connected = True
        is_rejected = response.status == 401 or (response.status == 429 and b'"unauthenticated"' in response.body)
        if is_rejected and may_renew and self._tokens.renew(token):
            return self._ask_daemon(target, method, path, body, may_renew=False)
        return response

    def _error_of(self, target: Target, response: _Response) -> FfdError:
        problem = parse_problem(response.status, response.body, response.retry_after)
        code, message, hint = problem["code"], problem["detail"], problem["hint"]
        if hint == "see /openapi.json":
            return Refusal("this daemon is too old to transfer files", code="unsupported", hint="upgrade the daemon")
        if response.status == 413:  # also sent by proxies, without details
            if hint in ("", PROXY_HINT):
                hint = f"allow request bodies of {MAX_BLOB_BYTES >> 20} MiB in the proxy in front of the daemon"
            return Refusal(message, code="limit", hint=hint, field=problem["field"])
        if code in NEEDS_REPAIR:
            return Unavailable(message, code=code, hint=hint)
        return error_of(target, problem, response.status < 500)


def _route(digest: str) -> str:
    return f"/api/v1/blobs/{check_digest(digest)}"


def exchange(
    address: str, method: str, path: str, body: bytes | None, token: str, content_type: str = "application/octet-stream"
) -> _Response:
    """Send one request on a new connection, and read the response."""
    host = "localhost" if address.startswith("unix:") else urlsplit(address).netloc
    with closing(http.client.HTTPConnection(host)) as connection:
        connection.sock = _connect(address)
        connection.putrequest(method, path, skip_host=True)
        connection.putheader("Host", host)
        if token:
            connection.putheader("Authorization", f"Bearer {token}")
        if body is not None:
            connection.putheader("Content-Type", content_type)
            connection.putheader("Content-Length", str(len(body)))
        connection.endheaders()
        with suppress(ConnectionError):  # the server may have sent an error and closed the connection
            for start in range(0, len(body or b""), SEND_BYTES):
                connection.send(memoryview(body or b"")[start : start + SEND_BYTES])
        with connection.getresponse() as response:
            if response.status < 200:  # http.client skips only 100, and takes other interim responses for final ones
                raise http.client.HTTPException(f"unexpected interim response {response.status}")
            if response.length is not None and response.length <= MAX_BLOB_BYTES:
                data = response.read()  # raises if the response is cut short
            else:
                data = response.read(MAX_BLOB_BYTES + 1)
            headers = (response.getheader(name, "") for name in ("Location", "Retry-After", "Content-Type"))
            return _Response(response.status, data, *headers)


def _connect(address: str) -> socket.socket:
    parts = urlsplit(address)
    is_tls = parts.scheme in ("grpcs", "https")
    if parts.scheme == "unix":
        connection = socket.socket(socket.AF_UNIX)
    else:
        connection = socket.create_connection((parts.hostname, parts.port or (443 if is_tls else 80)), CONNECT_S)
    try:
        connection.settimeout(SILENCE_S)
        if parts.scheme == "unix":
            connection.settimeout(None)  # with a timeout, connecting fails at once if the backlog is full
            connection.connect(address.removeprefix("unix:").removeprefix("//"))
            connection.settimeout(SILENCE_S)
            return connection
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if not is_tls:
            return connection
        return client_context("http/1.1").wrap_socket(connection, server_hostname=parts.hostname)
    except BaseException:
        connection.close()
        raise
