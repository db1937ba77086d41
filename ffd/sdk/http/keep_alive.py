"""Send blocking HTTP/1.1 requests on connections that are kept open, because a TLS handshake costs many requests."""

from __future__ import annotations

import http.client
import os
import socket
import ssl
import threading
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import urlsplit

from ffd.portable import tcp
from ffd.portable.addresses import forward_proxy, prefix_of, split_address

SEND_BYTES = 1 << 20
_CLOSED = (ConnectionError, ssl.SSLEOFError, ssl.SSLZeroReturnError)


class Response(NamedTuple):
    status: int
    body: bytes
    headers: http.client.HTTPMessage


class _NoResponse(ConnectionError):
    """Raised when a connection ends before the response begins."""


class ConnectionPool:
    """The idle connections of one client. Several threads may use it at once, and a forked child opens its own.

    Args:
        max_body_bytes: A longer response body is cut off after one more byte.
        idle_count: The number of idle connections that are kept. The oldest is closed first.
        is_direct: Whether to ignore HTTPS_PROXY.
    """

    def __init__(self, max_body_bytes: int, idle_count: int = 1, *, is_direct: bool = False) -> None:
        self._is_direct = is_direct
        self._max_body_bytes = max_body_bytes
        self._idle_count = idle_count
        self._idle: list[tuple[tuple[int, str], http.client.HTTPConnection]] = []  # each with its PID and address
        self._lock = threading.Lock()

    def request(
        self, address: str, method: str, path: str, body: bytes | None, headers: Mapping[str, str], silence_s: float
    ) -> Response:
        """Send a request and read its response. It must be idempotent: it is repeated if a kept connection was closed.

        `address` is `unix:PATH` or a URL, whose path precedes `path`. `silence_s` limits each read and write.

        Raises:
            OSError, http.client.HTTPException: If the server cannot be reached, or its response is incomplete.
        """
        key = os.getpid(), address
        while True:
            kept = self._take(key)
            connection = kept or open_connection(address, silence_s, self._is_direct)
            try:
                connection.sock.settimeout(silence_s)
                response = self._exchange(connection, method, prefix_of(address) + path, body, headers)
            except BaseException as error:
                connection.close()
                if kept is None or not isinstance(error, _NoResponse):
                    raise
            else:
                self._keep(key, connection)
                return response

    def close(self) -> None:
        """Close the idle connections. The pool remains usable."""
        with self._lock:
            idle, self._idle = self._idle, []
        for _, connection in idle:
            connection.close()

    def __del__(self) -> None:
        self.close()

    def _take(self, key: tuple[int, str]) -> http.client.HTTPConnection | None:
        with self._lock:
            for index in reversed(range(len(self._idle))):
                if self._idle[index][0] == key:
                    return self._idle.pop(index)[1]
        return None

    def _keep(self, key: tuple[int, str], connection: http.client.HTTPConnection) -> None:
        if connection.sock is not None:
            with self._lock:
                self._idle.append((key, connection))
                if len(self._idle) > self._idle_count:
                    self._idle.pop(0)[1].close()

    def _exchange(
        self,
        connection: http.client.HTTPConnection,
        method: str,
        path: str,
        body: bytes | None,
        headers: Mapping[str, str],
    ) -> Response:
        """Send one request and read its response. Close the connection unless it can carry another request."""
        connection.putrequest(method, path, skip_host=True)
        length = {} if body is None else {"Content-Length": str(len(body))}
        for name, value in {"Host": connection.host, **headers, **length}.items():
            connection.putheader(name, value)
        is_sent = False
        with suppress(*_CLOSED):  # the server may have sent an error and closed the connection
            connection.endheaders()
            for start in range(0, len(body or b""), SEND_BYTES):
                connection.send(memoryview(body or b"")[start : start + SEND_BYTES])
            is_sent = True
        try:
            response = connection.getresponse()
        except _CLOSED as error:
            raise _NoResponse(*error.args) from None
        with response:
            if response.status < 200:  # http.client skips only 100, and takes other interim responses for final ones
                raise http.client.HTTPException(f"unexpected interim response {response.status}")
            if response.length is not None and response.length <= self._max_body_bytes:
                data = response.read()  # raises if the response is cut short
            else:
                data = response.read(self._max_body_bytes + 1)
            # After an error, the server may not have read the request's body, and the next try may go elsewhere.
            if not (is_sent and response.isclosed()) or response.status >= (500 if body is None else 300):
                connection.close()
        return Response(response.status, data, response.headers)


def _connect_unix(path: str) -> socket.socket:
    link = socket.socket(socket.AF_UNIX)
    try:
        link.settimeout(None)  # with a timeout, connecting fails at once if the backlog is full
        link.connect(path)
    except BaseException:
        link.close()
        raise
    return link


def open_connection(address: str, silence_s: float, is_direct: bool) -> http.client.HTTPConnection:
    parts, endpoint = urlsplit(address), split_address(address)

    def start_tls(plain: socket.socket) -> socket.socket:
        from ffd.sdk.http.tls import client_context

        return client_context("http/1.1").wrap_socket(plain, server_hostname=parts.hostname)

    if parts.scheme == "unix":
        link = _connect_unix(address.removeprefix("unix:").removeprefix("//"))
        link.settimeout(silence_s)
    elif endpoint and not is_direct and (proxy := forward_proxy(endpoint)):
        with tcp.open_tunnel(proxy, endpoint) as tunnel:  # the TLS socket takes over its descriptor
            tunnel.settimeout(silence_s)
            link = start_tls(tunnel)
    elif parts.scheme in ("grpcs", "https"):
        link = tcp.connect(parts.hostname or "", parts.port or 443, silence_s, start_tls)
    else:
        link = tcp.connect(parts.hostname or "", parts.port or 80, silence_s)
    connection = http.client.HTTPConnection("localhost")
    connection.sock = link
    if parts.scheme != "unix":  # a presigned URL's signature covers the host exactly as it is written
        connection.host = endpoint.authority if endpoint and not is_direct else parts.netloc
    return connection
