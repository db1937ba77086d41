"""Lend a connection to a thread for one large body, so that the event loop neither copies nor encrypts it.

    event loop    reads the request, and checks it ──┐                     ┌──► continues with the connection
    thread                                           └──► moves the body ──┘

The thread uses a duplicate of the socket while the transport is paused. asyncio has no public way to hand over a TLS
session, so this takes it out of the transport's protocol for that time. If an event loop is built differently, nothing
is lent, and the body passes through the loop.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, NoReturn, cast

RECEIVE_BYTES = 256 << 10
_SESSION = ("_sslobj", "_incoming", "_outgoing")  # the attributes of asyncio's TLS protocol that the thread takes


class _AbsentSession:
    """Stands in for a lent TLS session, in case the server closes the transport meanwhile."""

    def __getattr__(self, name: str) -> Callable[..., NoReturn]:
        def fail(*args: object) -> NoReturn:
            raise ssl.SSLError("the connection was closed during a transfer")

        return fail


def can_lend(transport: asyncio.Transport | None) -> bool:
    """Return whether `LentConnection` can take this transport now."""
    if transport is None or transport.is_closing() or transport.get_write_buffer_size():
        return False
    if transport.get_extra_info("ssl_object") is None:
        return True
    tls: Any = getattr(transport, "_ssl_protocol", None)
    return all(hasattr(tls, name) for name in (*_SESSION, "_transport")) and not tls._transport.get_write_buffer_size()


class LentConnection:
    """A connection that belongs to a thread during a `with` block. It is aborted if a call fails or is cancelled.

    Args:
        stall_s: How long the peer may take to send or receive one piece.
    """

    def __init__(self, transport: asyncio.Transport, stall_s: float) -> None:
        self._transport, self._stall_s, self._is_intact = transport, stall_s, True
        self._tls: Any = getattr(transport, "_ssl_protocol", None)
        self._raw: asyncio.Transport = self._tls._transport if self._tls else transport

    def __enter__(self) -> LentConnection:
        self._socket: socket.socket = self._raw.get_extra_info("socket").dup()
        self._socket.settimeout(self._stall_s)
        self._thread = ThreadPoolExecutor(1, "ffd-transfer")
        self._raw.pause_reading()
        if self._tls:
            self._session, self._incoming, self._outgoing = (getattr(self._tls, name) for name in _SESSION)
            self._give_protocol(_AbsentSession(), ssl.MemoryBIO(), ssl.MemoryBIO())
        return self

    def __exit__(self, *exception: object) -> None:
        if self._is_intact:
            if self._tls:
                self._give_protocol(self._session, self._incoming, self._outgoing)
            self._raw.resume_reading()
        else:
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)  # wakes the thread
            self._raw.abort()
        self._thread.submit(self._socket.close)
        self._thread.shutdown(wait=False)

    async def send(self, data: bytes) -> None:
        """Send all of `data`, or raise `OSError`."""
        await self._run(self._send, data)

    async def receive(self, size: int) -> bytes:
        """Return exactly `size` bytes, or raise `OSError`."""
        # Allocate here: glibc keeps freed memory in each thread's own arena, and every transfer has a new thread.
        return await self._run(self._receive, bytearray(size))

    def _give_protocol(self, *session: object) -> None:
        for name, value in zip(_SESSION, session, strict=True):
            setattr(self._tls, name, value)

    async def _run[T](self, work: Callable[[Any], T], argument: object) -> T:
        if not self._is_intact:
            raise ConnectionAbortedError
        self._is_intact = False
        async with asyncio.timeout(self._stall_s):
            result = await asyncio.get_running_loop().run_in_executor(self._thread, work, argument)
        self._is_intact = True
        return result

    # --------------------------------------------------------------------------------------------------- in the thread

    def _send(self, data: bytes) -> None:
        if self._tls:
            self._session.write(data)
            data = self._outgoing.read()
        self._socket.sendall(data)

    def _receive(self, buffer: bytearray) -> bytes:
        rest = memoryview(buffer)
        while rest:
            count = self._decrypt_into(rest) if self._tls else self._socket.recv_into(rest)
            if not count:
                raise ConnectionResetError
            rest = rest[count:]
        return cast(bytes, buffer)  # A copy would hold the GIL.

    def _decrypt_into(self, buffer: memoryview) -> int:
        while True:
            try:
                return int(self._session.read(len(buffer), buffer))
            except ssl.SSLWantReadError:
                if not self._incoming.write(self._socket.recv(RECEIVE_BYTES)):
                    return 0
