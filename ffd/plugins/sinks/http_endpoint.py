"""Post JSON to the URL of a sink, and classify the response."""

import base64
import time
from collections.abc import Container, Mapping
from email.utils import parsedate_to_datetime
from typing import NamedTuple

import aiohttp

from ffd.errors import Refusal, Unavailable
from ffd.plugins.event_sink import RetryLater, SinkSettings
from ffd.plugins.sinks.tls import tls_context
from ffd.plugins.support.server_url import ServerUrl
from ffd.portable import tcp

TIMEOUT_S = 20
MAX_RESPONSE_BYTES = 4_096  # the rest of a response is not read
MAX_RETRY_AFTER_MS = 3_600_000


class Response(NamedTuple):
    status: int
    body: bytes
    retry_after_ms: float

    @property
    def summary(self) -> str:
        """The status and the start of the body, which usually explains an error."""
        return f"HTTP {self.status} {self.body.decode(errors='replace')}".strip()

    def check(self, refusals: Container[int]) -> None:
        """Raise Refusal if the status is in `refusals`, and RetryLater for any other status except 2xx."""
        if 200 <= self.status < 300:
            return
        if self.status in refusals:
            raise Refusal(self.summary, code="limit" if self.status == 413 else "invalid")
        raise RetryLater(self.summary, self.retry_after_ms)


class HttpEndpoint:
    """A connection to an HTTP endpoint. It follows no redirects, which could take credentials to another host."""

    def __init__(self, settings: SinkSettings, default_path: str = "/") -> None:
        server = settings.server
        path = server.path if server.path.strip("/") else default_path
        self._settings = settings
        self._url = server.origin + path + (server.query and f"?{server.query}")
        self._headers = {"content-type": "application/json", "user-agent": "ffd"}
        self._headers |= _credentials_header("authorization", server)
        self._headers |= {name.lower(): value for name, value in settings.headers.items()}
        self._proxy_url: str | None = None
        self._tunnel_headers: dict[str, str] = {}
        if proxy := settings.proxy_server:
            self._proxy_url = proxy.origin
            # With TLS, the proxy reads only the request that opens the tunnel, and the server reads all the others.
            read_by_proxy = self._tunnel_headers if settings.uses_tls else self._headers
            read_by_proxy |= _credentials_header("proxy-authorization", proxy)
        self._session: aiohttp.ClientSession | None = None

    async def open(self) -> None:
        tls = await tls_context(self._settings)
        # Some proxies close the connection after each response without saying so, which would fail the next request.
        is_forwarded = bool(self._proxy_url) and tls is None
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=tls or True, socket_factory=tcp.new_socket, force_close=is_forwarded),
            timeout=aiohttp.ClientTimeout(total=TIMEOUT_S),
            cookie_jar=aiohttp.DummyCookieJar(),
        )

    async def post(
        self,
        body: bytes,
        headers: Mapping[str, str] | None = None,
        *,
        suffix: str = "",
        limit_bytes: int = MAX_RESPONSE_BYTES,
    ) -> Response:
        """Post to the URL followed by `suffix`, and read up to `limit_bytes` of the response."""
        assert self._session is not None
        try:
            async with self._session.post(
                self._url + suffix,
                data=body,
                headers={**self._headers, **(headers or {})},  # aiohttp would send a session's headers to the proxy too
                allow_redirects=False,
                proxy=self._proxy_url,
                proxy_headers=self._tunnel_headers,
            ) as response:
                start = b""
                while chunk := await response.content.read(limit_bytes - len(start)):
                    start += chunk
                return Response(response.status, start, _delay_ms(response.headers.get("Retry-After", "")))
        except TimeoutError:
            raise Unavailable(f"no response within {TIMEOUT_S} s") from None
        except aiohttp.ClientError as error:  # some of these quote the URL
            raise Unavailable(f"{type(error).__name__}: {str(error).partition(', url=')[0]}") from None

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()


def _credentials_header(name: str, url: ServerUrl) -> dict[str, str]:
    """Return the header `name` for Basic authentication with a URL's credentials, or nothing if the URL has none."""
    if not (url.user or url.password):
        return {}
    return {name: "Basic " + base64.b64encode(f"{url.user}:{url.password}".encode()).decode()}


def _delay_ms(retry_after: str) -> float:
    """Convert a `Retry-After` header, which is a number of seconds or a date. Return 0 if it is neither."""
    try:
        is_number = retry_after.isdecimal()
        delay_s = float(retry_after) if is_number else parsedate_to_datetime(retry_after).timestamp() - time.time()
    except ValueError, OverflowError:
        return 0
    return max(0, min(delay_s * 1000, MAX_RETRY_AFTER_MS))
