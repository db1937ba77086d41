"""Send one HTTP request to a daemon, without the retries and redirects of the SDK's clients."""

from contextlib import closing
from typing import NamedTuple

from ffd.sdk.blob_store.client import SILENCE_S
from ffd.sdk.blob_store.manifest import MAX_BLOB_BYTES
from ffd.sdk.http.keep_alive import ConnectionPool


class Response(NamedTuple):
    status: int
    body: bytes


def exchange(
    address: str, method: str, path: str, body: bytes | None, token: str, content_type: str = "application/octet-stream"
) -> Response:
    """Send one request on a new connection, and read the response."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    if body is not None:
        headers["Content-Type"] = content_type
    with closing(ConnectionPool(MAX_BLOB_BYTES)) as connections:
        status, data, _ = connections.request(address, method, path, body, headers, SILENCE_S)
    return Response(status, data)
