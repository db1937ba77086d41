"""Keep quiet gRPC streams open across a proxy's idle timeout. HTTP/2 pings cannot, because they end at the proxy.

    client    request header   ffd-heartbeats: 1
    daemon    response header  ffd-heartbeat-ms: 15000
    daemon    an empty message every 15 s, which the client discards
    client    the same, if it streams its requests

A client that does not ask gets no heartbeats, because it could take them for data.

Heartbeats also keep a proxy from noticing that their receiver is dead, so each side watches for those of the other.

Either side sends with a `Sender`, and watches the other with `on_silence`. The client reads through a `Receiver`.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any

from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError
from h2.exceptions import H2Error

REQUEST_HEADER = "ffd-heartbeats"
INTERVAL_HEADER = "ffd-heartbeat-ms"
CUT_OFF = "the response was cut off"
MISSED_COUNT = 3  # a peer is dead after this many checks in a row that find no new data
# The limit for a session, such as a shell. It tolerates an outage as long as `tcp.SESSION_CLIENT` does, even one that
# begins just before a heartbeat is due.
SESSION_MISSED_COUNT = 9
MIN_CHECK_S = 5.0  # checks are one heartbeat apart, but no less than this
FULL_WINDOW_BYTES = 16 << 10  # with less room than this, flow control may be holding back the peer's data


class Sender:
    """The sending side of a grpclib stream, which several asyncio tasks may use at once."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self._lock = asyncio.Lock()  # The frames of two messages must not be interleaved.

    async def send(self, message: Any) -> None:
        async with self._lock:
            await self._stream.send_message(message)

    async def send_heartbeats(self, interval_s: float) -> None:
        """Send an empty message at each interval, until the stream is closed."""
        with suppress(GRPCError, ProtocolError, StreamTerminatedError, H2Error):  # the receiving side reports it
            while True:
                await asyncio.sleep(interval_s)
                await self.send(self._stream._send_type())

    @asynccontextmanager
    async def beating(self, interval_s: float) -> AsyncIterator[Callable[[Any], Awaitable[None]]]:
        """Send heartbeats during the block, and yield `send`."""
        heartbeats = asyncio.create_task(self.send_heartbeats(interval_s))
        try:
            yield self.send
            await self._lock.acquire()  # so that the stream does not end in the middle of a heartbeat
        finally:
            heartbeats.cancel()


def interval_s(metadata: Any) -> float:
    """Return the interval that the daemon announced in its response headers, or 0 if it sends no heartbeats."""
    text = str(metadata.get(INTERVAL_HEADER, ""))
    return int(text) / 1000 if text.isdecimal() else 0.0


@contextmanager
def on_silence(
    stream: Any, interval_s: float, callback: Callable[[], None], limit_count: int = MISSED_COUNT
) -> Iterator[None]:
    """Call `callback` if the peer's heartbeats stop during the block. An interval of 0 means that it sends none.

    A peer that has ended its side of the stream, or that is waiting for this side to read, is not silent. Counting
    checks instead of time keeps this process from blaming the peer after it was suspended itself.
    """
    if not interval_s:
        yield
        return
    loop, raw, check_s = asyncio.get_running_loop(), stream._stream, max(interval_s, MIN_CHECK_S)
    timer: asyncio.TimerHandle

    def check(received_bytes: int, missed_count: int) -> None:
        nonlocal timer
        if raw.buffer._eof or not raw.closable:
            return
        is_held_back = raw._h2_connection.remote_flow_control_window(raw.id) < FULL_WINDOW_BYTES
        missed_count = 0 if is_held_back or raw.data_received != received_bytes else missed_count + 1
        if missed_count < limit_count:
            timer = loop.call_later(check_s, check, raw.data_received, missed_count)
        else:
            callback()

    timer = loop.call_later(check_s, check, raw.data_received, 0)
    try:
        yield
    finally:
        timer.cancel()


class Receiver:
    """An iterator over the responses of a grpclib stream that skips heartbeats. The headers must have been received."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self.has_ended = False
        self._has_heartbeats = bool(interval_s(stream.initial_metadata))

    def __aiter__(self) -> Receiver:
        return self

    async def __anext__(self) -> Any:
        try:
            while (message := await self._stream.recv_message()) is not None:
                if not self._has_heartbeats or message.ListFields() or message.ByteSize():  # Sizing encodes it all.
                    return message
        except AssertionError:  # grpclib raises this if the stream ends in the middle of a message
            raise StreamTerminatedError(CUT_OFF) from None
        self.has_ended = True
        raise StopAsyncIteration
