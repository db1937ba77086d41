"""Post JSON to the URL of a sink, and classify the response."""

from __future__ import annotations

import base64
import time
from collections.abc import Container, Mapping
from email.utils import parsedate_to_datetime
from typing import NamedTuple

import aiohttp

from ffd._portable import tcp
from ffd.errors import Refusal, Unavailable
from ffd.plugins._sinks.tls import tls_context
from ffd.plugins.event_sink import RetryLater, SinkSettings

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
        if server.user or server.password:
            credentials = base64.b64encode(f"{server.user}:{server.password}".encode()).decode()
            self._headers["authorization"] = f"Basic {credentials}"
        self._headers |= {name.lower(): value for name, value in settings.headers.items()}
        self._session: aiohttp.ClientSession | None = None

    async def open(self) -> None:
        tls = await tls_context(self._settings)
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=tls or True, socket_factory=tcp.new_socket),
            headers=self._headers,
            timeout=aiohttp.ClientTimeout(total=TIMEOUT_S),
            cookie_jar=aiohttp.DummyCookieJar(),
        )

    async def post(self, body: bytes, headers: Mapping[str, str] | None = None) -> Response:
        assert self._session is not None
        try:
            async with self._session.post(self._url, data=body, headers=headers, allow_redirects=False) as response:
                start = b""
                while chunk := await response.content.read(MAX_RESPONSE_BYTES - len(start)):
                    start += chunk
                return Response(response.status, start, _delay_ms(response.headers.get("Retry-After", "")))
        except TimeoutError:
            raise Unavailable(f"no response within {TIMEOUT_S} s") from None
        except aiohttp.ClientError as error:  # some of these quote the URL
            raise Unavailable(f"{type(error).__name__}: {str(error).partition(', url=')[0]}") from None

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()


def _delay_ms(retry_after: str) -> float:
    """Convert a `Retry-After` header, which is a number of seconds or a date. Return 0 if it is neither."""
    try:
        is_number = retry_after.isdecimal()
        delay_s = float(retry_after) if is_number else parsedate_to_datetime(retry_after).timestamp() - time.time()
    except (ValueError, OverflowError):
        return 0
    return max(0, min(delay_s * 1000, MAX_RETRY_AFTER_MS))
