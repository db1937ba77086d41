"""Open an asyncio connection to the first of a host's addresses that answers, with the limits of `tcp`.

A powered-off server neither accepts nor refuses a connection, so the attempts overlap. With the addresses a1 (silent)
and a2, the attempt for a2 starts after `NEXT_ADDRESS_S`, and its success cancels the attempt for a1.

Unlike with asyncio's `happy_eyeballs_delay`, an attempt includes the TLS handshake, because the kernel still accepts
connections for a frozen server.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, TypeVar

from ffd.portable import tcp

HANDSHAKE_S = 30.0  # longer than `CONNECT_S`, because thousands of clients queue for a new leader
CANCEL_S = 1.0  # for cancelled attempts to close their sockets

S = TypeVar("S")
C = TypeVar("C")
P = TypeVar("P", bound=asyncio.BaseProtocol)


async def connect(
    protocol: Callable[[], P], host: str, port: int, tls: ssl.SSLContext | None
) -> tuple[asyncio.Transport, P]:
    """Open a resumable connection, or raise `OSError`. `protocol` may be called once for each address."""
    loop = asyncio.get_running_loop()
    tls_options: Any = {"ssl": tls, "server_hostname": host, "ssl_handshake_timeout": HANDSHAKE_S} if tls else {}

    async def connect_to(address: tcp.AddressInfo) -> tuple[asyncio.Transport, P]:
        return await loop.create_connection(protocol, sock=await _connected_socket(address), **tls_options)

    try:  # An IP address needs no thread, which a process cannot start while it exits.
        addresses = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        addresses = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    ordered = tcp.by_preference(addresses)
    address, connection = await first_to_accept(ordered, connect_to, lambda unused: unused[0].abort(), ssl.SSLError)
    if len(ordered) > 1:
        tcp.record_choice(host, port, address)
    return connection


async def _connected_socket(address: tcp.AddressInfo) -> socket.socket:
    link = tcp.new_socket(address)
    try:
        await asyncio.wait_for(asyncio.get_running_loop().sock_connect(link, address[4]), tcp.CONNECT_S)
    except BaseException as error:
        link.close()
        if isinstance(error, asyncio.TimeoutError):  # callers would take this for a request that went unanswered
            raise OSError(tcp.TIMED_OUT) from None
        raise
    return link


async def first_to_accept(
    servers: Sequence[S],
    connect_to: Callable[[S], Coroutine[Any, Any, C]],
    close: Callable[[C], object],
    preferred_error: type[Exception],
    delay_s: float = tcp.NEXT_ADDRESS_S,
) -> tuple[S, C]:
    """Try the servers in order, `delay_s` apart, and return the first one that accepts, with its connection.

    If all fail, raise the first `preferred_error`, or else the first server's error.
    """

    def close_unused(attempt: asyncio.Task[C]) -> None:
        if not attempt.cancelled() and attempt.exception() is None:
            close(attempt.result())

    untried = list(servers)
    attempts: dict[asyncio.Task[C], S] = {}
    winner = None
    try:
        while winner is None and (untried or not all(attempt.done() for attempt in attempts)):
            if untried:
                server = untried.pop(0)
                attempts[asyncio.create_task(connect_to(server))] = server
            pending = [attempt for attempt in attempts if not attempt.done()]
            await asyncio.wait(pending, timeout=delay_s if untried else None, return_when="FIRST_COMPLETED")
            winner = next((attempt for attempt in attempts if attempt.done() and not attempt.exception()), None)
    finally:
        for attempt in attempts.keys() - {winner}:
            attempt.cancel()
            attempt.add_done_callback(close_unused)
        if winner is None:  # the event loop may be about to stop
            await asyncio.wait(attempts, timeout=CANCEL_S)
    chosen = winner or max(attempts, key=lambda attempt: isinstance(attempt.exception(), preferred_error))
    return attempts[chosen], chosen.result()
