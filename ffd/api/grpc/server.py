"""The gRPC server and the decorators for its handlers. HTTP/1.1 connections are passed on to the HTTP server.

A handler is a method decorated with `unary`, `streaming` or `bidirectional`. It receives an `Access` and a request, and
responds with protobuf messages or with structs that `ffd.protocol.codec` can convert. Exceptions from `ffd.errors`
become gRPC statuses. grpclib enforces client deadlines by cancelling the handler.

`_receive` and `_transport` use grpclib internals, because its public API cannot limit message sizes or expose peer
credentials. Keep all such server code in this module.
"""

import asyncio
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import wraps
from typing import TYPE_CHECKING, Any

import anyio
import anyio.to_thread
import grpclib.server
import msgspec
from google.protobuf.message import DecodeError
from grpclib.const import Status
from grpclib.exceptions import GRPCError
from grpclib.protocol import H2Protocol
from h2.errors import ErrorCodes
from h2.events import RequestReceived, StreamReset
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes

from ffd.api.access import Access
from ffd.api.auth.forwarding import Forwarding
from ffd.api.connections import protocol_sniffer
from ffd.api.connections.anonymous_connections import AnonymousConnections
from ffd.api.connections.listen import BACKLOG, BoundSocket
from ffd.api.connections.protocol_sniffer import ProtocolSniffer
from ffd.api.connections.rate_limits import TokenBuckets
from ffd.api.connections.team_connections import TeamConnections
from ffd.api.limits import ApiLimits, limit_exceeded, single_authorization
from ffd.api.operations.exec_sessions import ExecSession
from ffd.api.server_context import ServerContext
from ffd.errors import FfdError, Refusal, Unavailable
from ffd.portable import tcp
from ffd.proto.ffd.v1.workflows_pb2 import SubmitRequest
from ffd.protocol import heartbeats, notes
from ffd.protocol.address import with_leader_address
from ffd.protocol.codec import to_proto
from ffd.protocol.problem import DetailsCodec, to_grpc
from ffd.protocol.write_coalescing import CoalescingProtocol

if TYPE_CHECKING:
    from grpclib._typing import IServable

    from ffd.api.http.server import HttpServer

Stream = grpclib.server.Stream[Any, Any]
Handler = Callable[[Any, Stream], Coroutine[Any, Any, None]]
Send = Callable[[Any], Awaitable[None]]
CLOSE_WAIT_S = 1.0
LOCAL_SEND_BYTES = 1 << 20  # Unlike that of TCP, the buffer of a Unix socket does not grow to fit a long log.
RESETS_PER_S = 200  # sustained rate at which a connection may cancel calls; it may also cancel all open calls twice
_PREFIX = struct.Struct(">?I")  # gRPC message prefix: compression flag and length


# ------------------------------------------------------------------------------------------------------------ handlers


def unary(
    verb: str, *, many: bool = False, waits: bool = False, with_authorization: bool = False
) -> Callable[[Callable[[Any, Access, Any], Awaitable[Any]]], Handler]:
    """Decorate a gRPC handler that returns a single response.

    If the client sets no deadline, the call times out after `limits.request_ms`.

    Args:
        verb: The operation name, which determines the required permission.
        many: If true, the handler receives an async iterator of requests (client streaming).
        waits: If true, the call has no default timeout and is interrupted when the server shuts down.
        with_authorization: If true, the handler receives a pair of the Authorization header and the request.
    """

    def decorate(method: Callable[[Any, Access, Any], Awaitable[Any]]) -> Handler:
        @wraps(method)
        async def handler(self: Any, stream: Stream) -> None:
            server: ServerContext = self.server
            with _errors_as_status(stream, server) as forwarding, server.traffic.call():
                authorization = _authorization(stream)
                access = await server.access(verb, authorization, _transport(stream), forwarding=forwarding)
                with server.traffic.waiting() if waits else _time_limit(stream, server.limits):
                    request = _requests(stream, server.limits) if many else await _single_request(stream, server.limits)
                    await access.recheck()
                    notes.collect()
                    reply = await method(self, access, (authorization, request) if with_authorization else request)
                if header := notes.header():  # messages for the user that the handler has added
                    await stream.send_initial_metadata(metadata=header)
                await stream.send_message(_message(reply))
                # Send the trailers while the call is still tracked. During shutdown, the server closes its connections
                # as soon as no calls remain.
                await stream.send_trailing_metadata()

        return handler

    return decorate


def streaming(verb: str) -> Callable[[Callable[[Any, Access, Any, Send], Awaitable[None]]], Handler]:
    """Decorate a server-streaming gRPC handler.

    The handler calls `await send(reply)` for each response, which blocks if the client reads slowly.
    """

    def decorate(method: Callable[[Any, Access, Any, Send], Awaitable[None]]) -> Handler:
        @wraps(method)
        async def handler(self: Any, stream: Stream) -> None:
            server: ServerContext = self.server
            with _errors_as_status(stream, server) as forwarding, server.traffic.call():
                authorization = _authorization(stream)
                access = await server.access(verb, authorization, _transport(stream), forwarding=forwarding)
                with _time_limit(stream, server.limits, ignores_deadline=True):
                    request = await _single_request(stream, server.limits)
                await access.recheck()
                async with (
                    server.stream(access, verb, authorization, _transport(stream)),
                    _responding(stream, server.limits) as send,
                ):
                    await method(self, access, request, lambda reply: send(_message(reply)))

        return handler

    return decorate


def bidirectional(
    verb: str,
) -> Callable[[Callable[[Any, ExecSession, Any, AsyncIterator[Any], Send], Awaitable[None]]], Handler]:
    """Decorate the handler of a session (see `exec_sessions`), which receives the first request and then the others."""

    def decorate(method: Callable[[Any, ExecSession, Any, AsyncIterator[Any], Send], Awaitable[None]]) -> Handler:
        @wraps(method)
        async def handler(self: Any, stream: Stream) -> None:
            server: ServerContext = self.server
            with _errors_as_status(stream, server) as forwarding, server.traffic.call():
                authorization, transport = _authorization(stream), _transport(stream)
                access = await server.access(verb, authorization, transport, forwarding=forwarding)
                session = ExecSession(access, authorization, transport)
                with _time_limit(stream, server.limits, ignores_deadline=True):
                    first = await _single_request(stream, server.limits)
                await session.access.recheck()
                tcp.keep_alive(transport.get_extra_info("socket") if transport else None, tcp.SESSION_CLIENT)
                async with server.exec_stream(session):
                    with (
                        server.exec_sessions.register(session, first.session),
                        _expecting_heartbeats(stream, server.limits, forwarding),
                    ):
                        async with _responding(stream, server.limits) as send:
                            await method(self, session, first, _requests(stream, server.limits), send)

        return handler

    return decorate


@asynccontextmanager
async def _responding(stream: Stream, limits: ApiLimits) -> AsyncIterator[Send]:
    """Tell the client that its stream was accepted, and yield the function that sends a response."""
    if stream.metadata and heartbeats.REQUEST_HEADER in stream.metadata:
        await stream.send_initial_metadata(metadata={heartbeats.INTERVAL_HEADER: str(limits.heartbeat_ms)})
        async with heartbeats.Sender(stream).beating(limits.heartbeat_ms / 1000) as send:
            yield send
    else:
        await stream.send_initial_metadata()
        yield stream.send_message


@contextmanager
def _expecting_heartbeats(stream: Stream, limits: ApiLimits, forwarding: Forwarding) -> Iterator[None]:
    """Interrupt the block if a client behind a proxy has vanished. `_detect_dead_peer` sees only the proxy."""
    is_expected = forwarding.is_forwarded and heartbeats.REQUEST_HEADER in (stream.metadata or ())
    interval_s = limits.heartbeat_ms / 1000 if is_expected else 0
    with (
        anyio.CancelScope() as scope,
        heartbeats.on_silence(stream, interval_s, scope.cancel, heartbeats.SESSION_MISSED_COUNT),
    ):
        yield
    if scope.cancelled_caught:
        raise Unavailable("the daemon ended the session because it no longer heard from this client")


def _message(reply: Any) -> Any:
    return to_proto(reply) if isinstance(reply, msgspec.Struct) else reply


@contextmanager
def _errors_as_status(stream: Stream, server: ServerContext) -> Iterator[Forwarding]:
    """Yield how the call arrived, and convert the block's `FfdError` to a status for that kind of client."""
    forwarding = server.proxies.inspect(_transport(stream), stream.metadata)
    try:
        yield forwarding
    except FfdError as error:
        scheme = "grpcs" if forwarding.is_forwarded else _scheme(_transport(stream))  # a proxy may have removed TLS
        raise to_grpc(with_leader_address(error, scheme), is_forwarded=forwarding.is_forwarded) from None


@contextmanager
def _time_limit(stream: Stream, limits: ApiLimits, *, ignores_deadline: bool = False) -> Iterator[None]:
    if stream.deadline is not None and not ignores_deadline:
        yield
        return
    try:
        with anyio.fail_after(limits.request_ms / 1000):
            yield
    except TimeoutError:
        raise GRPCError(Status.DEADLINE_EXCEEDED, "the request took longer than limits.request_ms") from None


def _authorization(stream: Stream) -> str:
    return single_authorization(list(map(str, stream.metadata.getall("authorization", ())))) if stream.metadata else ""


# ------------------------------------------------------------------------------------------------- grpclib internals


def _transport(stream: Stream) -> asyncio.BaseTransport | None:
    return getattr(stream.peer, "_transport", None)


def _scheme(transport: asyncio.BaseTransport | None) -> str:
    """Return the scheme of the address that the client connected to: "unix", "grpc" or "grpcs"."""
    if transport is None or transport.get_extra_info("sslcontext"):
        return "grpcs"
    return "unix" if isinstance(transport.get_extra_info("sockname"), str) else "grpc"


async def _requests(stream: Stream, limits: ApiLimits) -> AsyncIterator[Any]:
    while (request := await _receive(stream, limits.message_bytes)) is not None:
        yield request


async def _single_request(stream: Stream, limits: ApiLimits) -> Any:
    request = await _receive(stream, limits.message_bytes)
    if request is None:
        raise Refusal("the gRPC call contains no request message")
    return request


async def _receive(stream: Stream, limit_bytes: int) -> Any:
    """Read the next request message, or return None at the end of the stream.

    An oversized message is rejected based on its length prefix, before its body is read.
    """
    raw = stream._stream
    try:
        prefix = await raw.recv_data(_PREFIX.size)
        if not prefix:
            return None
        compressed, size = _PREFIX.unpack(prefix)
        if compressed:
            raise Refusal(
                "compressed messages are not supported",
                code="unsupported",
                hint="disable compression in your gRPC client",
            )
        if size > limit_bytes:
            hint = "use SubmitStream for large workflow files" if stream._recv_type is SubmitRequest else ""
            raise limit_exceeded("message_bytes", "the message is larger than", limit_bytes, hint=hint)
        data = await raw.recv_data(size)
    except AssertionError:  # grpclib raises this if the stream ends in the middle of a message
        raise Refusal("the request message is truncated") from None
    try:
        return stream._recv_type.FromString(data)
    except DecodeError:
        raise Refusal(f"the request message is not a valid {stream._recv_type.DESCRIPTOR.full_name}") from None


class _Connection(CoalescingProtocol):
    """An HTTP/2 connection from one client, with limits on concurrent streams and on the rate of stream resets.

    The connection is closed if it is idle and has not authenticated within `protocol_sniffer.IDLE_TIMEOUT_S`.
    """

    def __init__(
        self, template: H2Protocol, connections: set[_Connection], limits: ApiLimits, teams: TeamConnections
    ) -> None:
        super().__init__(template.handler, template.config, template.h2_config)
        # By default, grpclib keeps up to ten finished calls per connection, which garbage collections have to scan.
        template.handler.__gc_interval__ = 1  # type: ignore[attr-defined]
        self._connections = connections
        self._limits = limits
        self._teams = teams
        self._anonymous: AnonymousConnections = teams.anonymous
        self._resets = TokenBuckets(RESETS_PER_S, 2 * max(limits.connection_streams_count, RESETS_PER_S))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._connections.add(self)
        self._socket_transport = transport
        if (sock := transport.get_extra_info("socket")) is not None and sock.family == socket.AF_UNIX:
            with suppress(OSError):  # The client has already disconnected.
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, LOCAL_SEND_BYTES)
        limit = self._limits.connection_streams_count
        self.connection._connection.update_settings({SettingCodes.MAX_CONCURRENT_STREAMS: limit})
        self.connection.flush()
        self.processor.processors[StreamReset] = self._stream_reset
        if transport.get_extra_info("sslcontext"):
            self.processor.processors[RequestReceived] = self._request_received
        self._check_login_later(transport)

    def _check_login_later(self, transport: asyncio.BaseTransport) -> None:
        def check() -> None:
            if transport in self._anonymous and self.processor.streams:  # such as a health check that watches
                self._check_login_later(transport)
            elif transport in self._anonymous:
                self._go_away(ErrorCodes.NO_ERROR)

        self._login_timer = asyncio.get_running_loop().call_later(protocol_sniffer.IDLE_TIMEOUT_S, check)

    def _request_received(self, event: Any) -> None:
        """Serve a gRPC call, and ask the sender of any other request to repeat it with HTTP/1.1 (RFC 9113, section 7).

        Browsers and curl offer both protocols in the TLS handshake, and get HTTP/2. The handshake cannot prefer
        HTTP/1.1, because some proxies also offer both for gRPC.
        """
        if dict(event.headers).get("content-type", "").startswith("application/grpc"):
            self.processor.process_request_received(event)
            return
        self._count_reset()
        with suppress(ProtocolError):  # The client has already closed the stream or the connection.
            self.connection._connection.reset_stream(event.stream_id, ErrorCodes.HTTP_1_1_REQUIRED)

    def _stream_reset(self, event: Any) -> None:
        """Disconnect a client that opens and resets streams in bulk, which evades the limit on concurrent streams."""
        if event.stream_id in self.processor.streams:
            self._count_reset()
        self.processor.process_stream_reset(event)

    def _count_reset(self) -> None:
        if self._resets.take(""):  # A wait above 0 means that the rate is exceeded.
            asyncio.get_running_loop().call_soon(self._go_away, ErrorCodes.ENHANCE_YOUR_CALM)

    def _go_away(self, code: ErrorCodes) -> None:
        if not self.connection.is_closing():
            self.connection._connection.close_connection(code)
            self.connection.flush()
            self.close()

    def connection_lost(self, exc: BaseException | None) -> None:
        self._login_timer.cancel()
        self._connections.discard(self)
        self._teams.release(self._socket_transport)
        super().connection_lost(exc)

    def close(self) -> None:
        """Close the connection after flushing buffered data."""
        self.processor.close("the server is closing the connection")


class GrpcServer(grpclib.server.Server):
    """A gRPC server for one listening socket. A connection for which `teams` has no room is closed immediately.

    HTTP/1.1 clients on the same socket are passed to a server that the `http` factory creates. The factory is not
    called until the first such client connects, because the HTTP server is slow to import.
    """

    def __init__(
        self,
        handlers: Collection[IServable],
        bound: BoundSocket,
        limits: ApiLimits,
        http: Callable[[], HttpServer],
        teams: TeamConnections | None = None,
    ) -> None:
        super().__init__(handlers, status_details_codec=DetailsCodec())
        self.bound = bound
        self._teams = teams or TeamConnections(limits.connections_count)
        self._sniffers: set[ProtocolSniffer] = set()
        self._connections: set[_Connection] = set()
        self._limits = limits
        self._make_http = http
        self._http: HttpServer | None = None
        self._http_lock = asyncio.Lock()

    def _protocol_factory(self) -> Any:
        return ProtocolSniffer(self._sniffers, self._is_full, self._http2, self._http1, self._admit)

    def _admit(self, transport: asyncio.Transport, is_full: bool) -> bool:
        return self._teams.accept(self.bound, self._count(), transport)

    @property
    def clients_count(self) -> int:
        """The number of open connections, except those that use HTTP/1.1."""
        return len(self._sniffers) + len(self._connections)

    def _count(self) -> int:
        return self.clients_count + (self._http.connections_count if self._http else 0)

    def _is_full(self) -> bool:
        return self._count() > self._limits.connections_count

    def _http2(self) -> asyncio.Protocol:
        return _Connection(super()._protocol_factory(), self._connections, self._limits, self._teams)

    async def _http1(self) -> asyncio.Protocol:
        async with self._http_lock:
            if self._http is None:
                http = await anyio.to_thread.run_sync(self._make_http)
                await http.open()
                self._http = http
        return self._http.connection()

    async def serve(self) -> None:
        """Start accepting connections in the background."""
        self._teams.watch(self.bound)
        await self.start(sock=self.bound.socket, ssl=self.bound.context, backlog=BACKLOG)

    async def aclose(self) -> None:
        """Cancel running handlers, close all connections, and wait for the shutdown to complete."""
        self.close()
        for sniffer in tuple(self._sniffers):
            sniffer.close()
        for connection in tuple(self._connections):
            connection.close()
        if self._http is not None:
            await self._http.aclose()
        with anyio.move_on_after(CLOSE_WAIT_S):  # a client may never finish its TLS handshake
            await self.wait_closed()
        self.bound.close()
