"""Connect to ClickHouse over its HTTP interface. Event export and log storage share this module."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote

from ffd.errors import Unavailable, WrongSettings
from ffd.host.installation import extra_hint
from ffd.plugins.support.server_url import ServerUrl, parse_url, without_secrets

if TYPE_CHECKING:
    from clickhouse_connect.driver.asyncclient import AsyncClient

DEFAULT_PORTS = {"http": 8123, "https": 8443}
TABLE_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,127}")  # a name that matches is safe to put into a query
CONNECT_TIMEOUT_S = 10
READ_TIMEOUT_S = 60
MAX_ERROR_CHARS = 400
INSERT_SETTINGS = {"wait_for_async_insert": 1}  # confirm an insert only once it is stored


def parse_clickhouse_url(url: str) -> ServerUrl:
    """Parse `http[s]://USER:PASSWORD@HOST:PORT/DATABASE`. Raises ValueError, which never quotes the URL."""
    parsed = parse_url(url, DEFAULT_PORTS)
    if len(parsed.hosts) > 1 or parsed.query or "/" in parsed.path.strip("/"):
        raise ValueError("expected http[s]://USER:PASSWORD@HOST:PORT/DATABASE")
    return parsed


def require_driver() -> Any:
    """Import the client library. Raises WrongSettings if it is not installed."""
    try:
        import clickhouse_connect
    except ImportError:
        raise WrongSettings("ClickHouse needs the `clickhouse` extra", hint=extra_hint("clickhouse")) from None
    return clickhouse_connect


async def connect(url: str, *, tls_ca: str = "", tls_cert: str = "", tls_key: str = "") -> AsyncClient:
    """Return a connected client, which the caller must close. Raises Unavailable if the server cannot be used.

    The `tls_` arguments name PEM files: the CA that signed the server's certificate, and the client's own certificate.
    """
    driver, parsed = require_driver(), parse_clickhouse_url(url)
    host, port = parsed.hosts[0]
    with translated_errors(url):
        client: AsyncClient = await driver.get_async_client(
            interface=parsed.scheme,
            host=host.strip("[]"),
            port=port or DEFAULT_PORTS[parsed.scheme],
            username=parsed.user or "default",
            password=parsed.password,
            database=unquote(parsed.path.strip("/")) or None,
            ca_cert=tls_ca or None,
            client_cert=tls_cert or None,
            client_cert_key=tls_key or None,
            tls_mode="strict" if parsed.password else None,  # without a password, a certificate identifies the user
            compress=False,
            connect_timeout=CONNECT_TIMEOUT_S,
            send_receive_timeout=READ_TIMEOUT_S,
            query_retries=0,
        )
    return client


@contextmanager
def translated_errors(url: str) -> Iterator[None]:
    """Raise the errors of the client library and the network as Unavailable, without the password in `url`."""
    import aiohttp
    from clickhouse_connect.driver.exceptions import ClickHouseError, StreamFailureError

    try:
        yield
    except (ClickHouseError, StreamFailureError, aiohttp.ClientError, OSError) as error:
        parsed = parse_clickhouse_url(url)
        reason = without_secrets(str(error) or type(error).__name__, [parsed.password])
        raise Unavailable(f"ClickHouse at {parsed.origin}: {' '.join(reason.split())[:MAX_ERROR_CHARS]}") from None
