"""Upload a blob to the daemon in a way that lets it receive the data outside its event loop.

    client    PUT /api/v1/blobs/DIGEST, with `Upgrade: ffd-blob/SIZE` and no body
    daemon    101 Switching Protocols
    client    SIZE bytes
    daemon    the response to the PUT request; the connection then carries HTTP again

A proxy may answer anything but 101, as does a daemon that refuses the blob. The client then sends an ordinary request,
which gets the ordinary response.
"""

from __future__ import annotations

import http.client
from collections.abc import Mapping

from ffd.sdk.http.keep_alive import SEND_BYTES, ConnectionPool, Response

MIN_BYTES = 1 << 20
MAX_RESPONSE_BYTES = 1 << 20


class _NotUpgraded(Exception):
    """Raised when the upgrade fails before any data has been sent."""


class UpgradingPool(ConnectionPool):
    """A pool that upgrades large PUT requests. It stops trying once an upgrade fails and the ordinary request works."""

    _may_upgrade = True

    def request(
        self, address: str, method: str, path: str, body: bytes | None, headers: Mapping[str, str], silence_s: float
    ) -> Response:
        if not self._may_upgrade or method != "PUT" or body is None or len(body) < MIN_BYTES:
            return super().request(address, method, path, body, headers, silence_s)
        try:
            upgrade = {**headers, "Connection": "Upgrade", "Upgrade": f"ffd-blob/{len(body)}"}
            return super().request(address, method, path, body, upgrade, silence_s)
        except _NotUpgraded:
            response = super().request(address, method, path, body, headers, silence_s)
            self._may_upgrade = self._may_upgrade and response.status >= 300
            return response

    def _exchange(
        self,
        connection: http.client.HTTPConnection,
        method: str,
        path: str,
        body: bytes | None,
        headers: Mapping[str, str],
    ) -> Response:
        if body is None or "Upgrade" not in headers:
            return super()._exchange(connection, method, path, body, headers)
        connection.putrequest(method, path, skip_host=True)
        for name, value in {"Host": connection.host, **headers}.items():
            connection.putheader(name, value)
        try:
            connection.endheaders()
            with connection.getresponse() as response:
                if response.status != http.client.SWITCHING_PROTOCOLS or connection.sock is None:
                    raise _NotUpgraded
        except (ConnectionError, http.client.HTTPException):
            raise _NotUpgraded from None
        for start in range(0, len(body), SEND_BYTES):
            connection.sock.sendall(memoryview(body)[start : start + SEND_BYTES])
        with http.client.HTTPResponse(connection.sock, method=method) as response:
            response.begin()
            data = response.read(MAX_RESPONSE_BYTES)
        is_tunnel = not path.startswith("/api/v1/blobs/")  # a proxy would no longer remove the path prefix
        if response.status >= 300 or response.will_close or is_tunnel:
            connection.close()
        return Response(response.status, data, response.headers)
