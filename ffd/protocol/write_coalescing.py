"""Coalesce the socket writes of one event loop iteration into a single write.

grpclib writes each HTTP/2 frame separately, and a response has three frames. With many concurrent calls, the system
calls and the peer's wakeups would cost more than the calls themselves. Both the client and the server use this module.
"""

import asyncio
from typing import Any

from grpclib.protocol import H2Protocol
from h2.events import AlternativeServiceAvailable, DataReceived, UnknownFrameReceived

FLUSH_THRESHOLD_BYTES = 64 << 10  # flush immediately above this size, so that the transport's flow control still works


class CoalescingTransport(asyncio.Transport):
    """A transport wrapper that coalesces writes. It implements only the methods that grpclib uses."""

    def __init__(self, transport: asyncio.Transport) -> None:
        super().__init__()
        self._transport = transport
        self._call_soon = asyncio.get_running_loop().call_soon
        self._buffer: list[bytes] = []
        self._size = 0

    @property
    def inner(self) -> asyncio.Transport:
        return self._transport

    def write(self, data: Any) -> None:
        if not self._buffer:
            self._call_soon(self._flush)
        self._buffer.append(bytes(data))
        self._size += len(data)
        if self._size > FLUSH_THRESHOLD_BYTES:
            self._flush()

    def _flush(self) -> None:
        if self._buffer:
            data = b"".join(self._buffer)
            self._buffer.clear()
            self._size = 0
            self._transport.write(data)

    def close(self) -> None:
        self._flush()
        self._transport.close()

    def is_closing(self) -> bool:
        return self._transport.is_closing()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._transport.get_extra_info(name, default)


class CoalescingProtocol(H2Protocol):
    """The grpclib HTTP/2 protocol with write coalescing."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.h2_config.header_encoding = "latin-1"  # With ASCII, one header of a proxy could close the connection.
        super().connection_made(CoalescingTransport(transport))
        self.processor.processors[DataReceived] = self._data_received
        for kind in (UnknownFrameReceived, AlternativeServiceAvailable):  # must be ignored (RFC 9113, section 5.5)
            self.processor.processors[kind] = _ignore

    def _data_received(self, event: DataReceived) -> None:
        if event.flow_controlled_length:  # grpclib would take an empty frame for the end of the stream
            self.processor.process_data_received(event)


def _ignore(event: object) -> None:
    """Ignore an HTTP/2 event that would otherwise make grpclib close the connection."""
