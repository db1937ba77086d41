"""What a new connection speaks, by its first bytes: HTTP/2, as gRPC does, or HTTP/1.1, as programs without gRPC do.

Every HTTP/2 client begins with `PRI * HTTP/2.0` (RFC 9113, 3.4), and no HTTP/1.1 request does. So both are served on
one address. Never here: what follows those bytes (`grpc_server`, `http_server`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

HTTP2_METHOD = b"PRI"
SILENCE_S = 75.0  # a connection that says nothing for so long is closed


class ProtocolSniffer(asyncio.Protocol):
    """A connection until it has said what it speaks; then another protocol takes its place.

    `everyone` holds the newcomers of one listener. `is_full`: there are too many connections, this one included."""

    def __init__(
        self,
        everyone: set[ProtocolSniffer],
        is_full: Callable[[], bool],
        http2: Callable[[], asyncio.Protocol],
        http1: Callable[[], Awaitable[asyncio.Protocol]],
    ) -> None:
        self._everyone = everyone
        self._is_full = is_full
        self._http2 = http2
        self._http1 = http1
        self._first = b""
        self._change: asyncio.Task[None] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._everyone.add(self)
        self._silence = asyncio.get_running_loop().call_later(SILENCE_S, transport.abort)
        if self._is_full():
            transport.abort()

    def data_received(self, data: bytes) -> None:
        self._first += data
        if len(self._first) < len(HTTP2_METHOD) or self._change is not None:
            return
        self._silence.cancel()
        if self._first.startswith(HTTP2_METHOD):
            self._become(self._http2())
        else:
            self._transport.pause_reading()
            self._change = asyncio.create_task(self._become_http1())

    async def _become_http1(self) -> None:
        protocol = await self._http1()
        if not self._transport.is_closing():
            self._become(protocol)
            self._transport.resume_reading()

    def _become(self, protocol: asyncio.Protocol) -> None:
        self._everyone.discard(self)
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        protocol.data_received(self._first)

    def connection_lost(self, exc: Exception | None) -> None:
        self._silence.cancel()
        self._everyone.discard(self)

    def close(self) -> None:
        if self._change is not None:
            self._change.cancel()
        self._transport.abort()
