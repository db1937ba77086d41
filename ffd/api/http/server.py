"""HTTP: what happens to every request before and after its handler. The handlers are in `routes`.

In order: the Host must be ours and the Origin, when there is one, the same (so no web page reaches a personal daemon,
also not by DNS rebinding); the caller must be permitted; query and body must be of the route's shapes and within
limits. Every error is a problem document.
"""

from __future__ import annotations

import asyncio
import ipaddress
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from http import HTTPStatus
from typing import Any
from weakref import WeakSet

import anyio
import msgspec
from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from ffd.api.http.route import JSON_TYPE, Call, Reply, Route
from ffd.api.http.routes import DOCUMENT_TYPES, ROUTES
from ffd.api.http.schemas import Body, Query
from ffd.api.http.validation import misfit
from ffd.api.limits import ApiLimits, over
from ffd.api.listen import Bound
from ffd.api.server_context import Serving
from ffd.errors import FfdError, Refusal, Unavailable, only_error
from ffd.protocol.address import led_by
from ffd.protocol.problem import Problem, problem

EVENTS_TYPE = "text/event-stream"
PROBLEM_TYPE = "application/problem+json"
HEADERS = {"X-Content-Type-Options": "nosniff", "Cache-Control": "no-store", "Server": "ffd"}
RETRY_AFTER_S = "1"
END = "end"  # the id of a stream's last event
IDLE_S = 75.0  # a connection without a whole request is closed then: proxies keep theirs for up to a minute
_HOST = re.compile(r"(?P<name>\[[0-9A-Fa-f:.]+\]|[^:\[\]]+)(:\d+)?")
Next = Callable[[web.Request], Awaitable[web.StreamResponse]]


class HttpServer:
    """Serves on one bound socket. `allowed_hosts`: names besides IP addresses and localhost."""

    def __init__(self, serving: Serving, bound: Bound, allowed_hosts: frozenset[str]) -> None:
        self.bound = bound
        self._serving = serving
        self._allowed_hosts = frozenset(name.lower().strip("[]") for name in allowed_hosts) | {"localhost"}
        self._server: asyncio.AbstractServer | None = None
        app = web.Application(middlewares=[self._guard], client_max_size=serving.limits.document_bytes)
        for route in ROUTES:
            handler = self._handler(route)
            app.router.add_route(route.method, route.path, handler)
            if route.method == "GET" and route.handler is not None:
                app.router.add_route("HEAD", route.path, handler)
        self._runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
        # From the moment of accepting: a burst is accepted before any of it counts for aiohttp. Weak, for a failed TLS
        # handshake closes a connection without a word.
        self._connections: WeakSet[_Connection] = WeakSet()

    async def serve(self) -> None:
        """Accept connections from now on; returns at once."""
        await self.open()
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(self._protocol, sock=self.bound.socket, ssl=self.bound.context)

    async def open(self) -> None:
        """Be ready for `connection`: where somebody else accepts on the socket, this is used instead of `serve`."""
        await self._runner.setup()

    def connection(self) -> asyncio.Protocol:
        """The server's end of one more connection."""
        assert self._runner.server is not None
        return _Connection(self._runner.server, self._connections)

    @property
    def connections_count(self) -> int:
        return len(self._connections)

    async def aclose(self) -> None:
        """Cancel what still runs, close all connections, wait until both is done."""
        if self._server is not None:
            self._server.close()
        await self._runner.cleanup()
        self.bound.close()

    def _protocol(self) -> asyncio.Protocol:
        most = self._serving.limits.connections_count
        if self.connections_count >= most:
            return _Refused(over("connections_count", "there are already", most, "close connections that are idle"))
        return self.connection()

    # ---------------------------------------------------------------------------------------------------- every request

    @web.middleware
    async def _guard(self, request: web.Request, handler: Next) -> web.StreamResponse:
        try:
            self._check_host(request)
            with self._serving.traffic.call():
                return await handler(request)
        except FfdError as error:
            return _refuse(led_by(error, self.bound.address.scheme))
        except web.HTTPException as error:  # no such route or method, or a body over all limits
            return _refuse_http(request, error)

    def _check_host(self, request: web.Request) -> None:
        """Of a request with a token the Host may be any: no web page knows the token."""
        host = ", ".join(request.headers.getall("Host", ()))  # more than one is none of ours
        match = _HOST.fullmatch(host)
        is_ours = match is not None and self._is_ours(match["name"].strip("[]").lower())
        if not is_ours and "Authorization" not in request.headers:
            raise Refusal(
                f"host {host[:200]!r} is not allowed",
                code="forbidden",
                field="Host",
                hint="call it by IP address, as localhost, or by a name in daemon.allowed_hosts",
            )
        origin = request.headers.get("Origin")
        if origin is not None and origin.partition("://")[2] != host:
            raise Refusal("requests from other web pages are refused", code="forbidden", field="Origin")

    def _is_ours(self, name: str) -> bool:
        """A rebinding attack needs a name of its own: IP addresses are safe."""
        if name in self._allowed_hosts:
            return True
        try:
            ipaddress.ip_address(name)
        except ValueError:
            return False
        return True

    def _handler(self, route: Route) -> Next:
        async def handle(request: web.Request) -> web.StreamResponse:
            try:
                with anyio.fail_after(self._serving.limits.request_ms / 1000):  # a slow sender's time counts too
                    call = await self._call(request, route)
                    if route.handler is not None and not route.waits and not _wants_stream(request, route):
                        return _response(await route.handler(call))
            except TimeoutError:
                raise Unavailable("the request took longer than limits.request_ms") from None
            if route.waits:
                assert route.handler is not None
                with self._serving.traffic.waiting():
                    return _response(await route.handler(call))
            return await _stream(request, route, call)

        return handle

    async def _call(self, request: web.Request, route: Route) -> Call:
        access = await self._serving.access(route.verb, _header(request, "Authorization"), request.transport)
        return Call(
            access=access,
            serving=self._serving,
            path=dict(request.match_info),
            query=_query(request, route.query),
            body=await _body(request, route, self._serving.limits),
            content_type=request.content_type,
            key=_header(request, "Idempotency-Key"),
            last_event_id=_header(request, "Last-Event-ID"),
        )


class _Connection(web.RequestHandler):
    """One client's connection. What no handler could answer is a problem, too: no HTTP at all, or a bug of ours."""

    __slots__ = ("__weakref__", "_others")

    def __init__(self, server: web.Server, others: WeakSet[_Connection]) -> None:
        options: dict[str, Any] = {"access_log": None, "auto_decompress": False, "keepalive_timeout": IDLE_S}
        super().__init__(server, loop=asyncio.get_running_loop(), **options)
        self._others = others
        others.add(self)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._others.discard(self)
        super().connection_lost(exc)

    def log_exception(self, *args: Any, **more: Any) -> None:
        """What is not HTTP is the sender's fault, and it was told: no traceback for that."""
        if not isinstance(more.get("exc_info"), HttpProcessingError):
            super().log_exception(*args, **more)

    def handle_error(
        self, request: web.BaseRequest, status: int = 500, exc: BaseException | None = None, message: str | None = None
    ) -> web.StreamResponse:
        super().handle_error(request, status, exc, message)  # it logs; and raises when a part of the answer is sent
        if status == HTTPStatus.BAD_REQUEST:
            why = (message or "").partition("\n")[0].rstrip(":")
            response = _refuse(Refusal(f"not a request that HTTP/1.1 knows: {why[:200]}"))
        else:
            hint = "the daemon's log has the details; please report it"
            response = _refuse(FfdError("internal error while handling this request", hint=hint))
        response.force_close()
        return response


class _Refused(asyncio.Protocol):
    """A connection over the limit: told so, whatever it would have asked, and closed."""

    def __init__(self, error: Refusal) -> None:
        self._error = error

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        found = problem(self._error)
        body = msgspec.json.encode(found)
        head = f"HTTP/1.1 {found.status} {HTTPStatus(found.status).phrase}\r\nConnection: close\r\n"
        head += f"Content-Type: {PROBLEM_TYPE}\r\nContent-Length: {len(body)}\r\n\r\n"
        assert isinstance(transport, asyncio.WriteTransport)
        transport.write(head.encode() + body)
        transport.close()


# --------------------------------------------------------------------------------------------------------- requests


def _header(request: web.Request, name: str) -> str:
    """Its text, "" without one. Bytes that are not UTF-8 come as halves of characters, which nothing else takes."""
    text = request.headers.get(name, "")
    try:
        text.encode()
    except UnicodeEncodeError:
        raise Refusal(f"{name} is not UTF-8", field=name) from None
    return text


def _query(request: web.Request, kind: type[Query]) -> Query:
    many = {field.name for field in msgspec.structs.fields(kind) if isinstance(field.default, tuple)}
    given: dict[str, Any] = {}
    for name in request.query:
        values = request.query.getall(name)
        if name not in many and len(values) > 1:
            raise Refusal(f"{name} is given more than once", field=name)
        given[name] = values if name in many else values[0]
    try:
        return msgspec.convert(given, kind, strict=False)
    except msgspec.ValidationError as error:
        raise misfit(error, kind, "query") from None


async def _body(request: web.Request, route: Route, limits: ApiLimits) -> Body | bytes | None:
    """None for a route without; bytes for a document; else the decoded struct."""
    if route.document:
        _check_type(request, (JSON_TYPE, *DOCUMENT_TYPES))
        return await _read(request, "document_bytes", limits.document_bytes)
    if route.body is None:
        return None
    data = await _read(request, "message_bytes", limits.message_bytes)
    if data:
        _check_type(request, (JSON_TYPE,))
    try:
        return msgspec.json.decode(data or b"{}", type=route.body)
    except msgspec.ValidationError as error:
        raise misfit(error, route.body, "body") from None
    except (msgspec.DecodeError, RecursionError) as error:
        raise Refusal(f"the body is wrong: {error}", field="body") from None


def _check_type(request: web.Request, types: tuple[str, ...]) -> None:
    if request.content_type not in types or request.headers.get("Content-Encoding", "identity") != "identity":
        raise web.HTTPUnsupportedMediaType(reason=f"send {' or '.join(types)}, not compressed")


async def _read(request: web.Request, name: str, limit_bytes: int) -> bytes:
    """The body; refused by its announced length, or as soon as it is over."""
    refusal = over(name, "the body is larger than", limit_bytes)
    if (request.content_length or 0) > limit_bytes:
        raise refusal
    data = bytearray()
    async for chunk in request.content.iter_any():
        data += chunk
        if len(data) > limit_bytes:
            raise refusal
    return bytes(data)


# ---------------------------------------------------------------------------------------------------------- replies


def _wants_stream(request: web.Request, route: Route) -> bool:
    if route.stream is None or request.method == "HEAD":
        return False
    return route.handler is None or EVENTS_TYPE in request.headers.get("Accept", "")


def _response(result: Any) -> web.Response:
    reply = result if isinstance(result, Reply) else Reply(200, result)
    if reply.body is None:
        return web.Response(status=reply.status, headers={**HEADERS, **reply.headers})
    body = reply.body.encode() if isinstance(reply.body, str) else msgspec.json.encode(reply.body)
    headers = {**HEADERS, **reply.headers, "Content-Type": reply.content_type}
    return web.Response(status=reply.status, body=body, headers=headers)


def _refuse(error: FfdError) -> web.Response:
    found = problem(error)
    headers = {**HEADERS, "Content-Type": PROBLEM_TYPE}
    if found.status == HTTPStatus.UNAUTHORIZED:
        headers["WWW-Authenticate"] = "Bearer"
    if found.status in (HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.TOO_MANY_REQUESTS):
        headers["Retry-After"] = RETRY_AFTER_S
    return web.Response(status=found.status, body=msgspec.json.encode(found), headers=headers)


def _refuse_http(request: web.Request, error: web.HTTPException) -> web.Response:
    codes = {404: "not_found", 405: "unsupported", 413: "limit", 415: "unsupported"}
    details = {404: f"there is nothing at {request.path[:200]}", 405: f"{request.method} is not possible here"}
    found = Problem(
        type="about:blank",
        title=HTTPStatus(error.status).phrase,
        status=error.status,
        detail=details.get(error.status, error.reason),
        code=codes.get(error.status, "invalid"),
        hint="see /openapi.json",
    )
    headers = {**HEADERS, "Content-Type": PROBLEM_TYPE}
    if "Allow" in error.headers:
        headers["Allow"] = error.headers["Allow"]
    return web.Response(status=error.status, body=msgspec.json.encode(found), headers=headers)


class _Events:
    """Server-Sent Events on one response; opened by the streamer, or by the first event."""

    def __init__(self, request: web.Request) -> None:
        self.response = web.StreamResponse(headers={**HEADERS, "Content-Type": EVENTS_TYPE, "X-Accel-Buffering": "no"})
        self._request = request
        self._lock = anyio.Lock()

    async def open(self) -> None:
        await self._write(b": open\n\n")

    async def send(self, identity: str, event: str, data: Any) -> None:
        head = f"id: {identity}\nevent: {event}\ndata: " if identity else f"event: {event}\ndata: "
        await self._write(head.encode() + msgspec.json.encode(data) + b"\n\n")

    async def beat(self, interval_s: float) -> None:
        """A comment now and then, so that both ends notice a dead connection."""
        while True:
            await anyio.sleep(interval_s)
            if self.response.prepared:
                await self._write(b": alive\n\n")

    async def _write(self, text: bytes) -> None:
        async with self._lock:
            if not self.response.prepared:
                await self.response.prepare(self._request)
            await self.response.write(text)


async def _stream(request: web.Request, route: Route, call: Call) -> web.StreamResponse:
    """Events until the route's streamer returns (`end`) or fails (`error`; before the first event: a problem)."""
    assert route.stream is not None
    if _header(request, "Last-Event-ID") == END:  # a browser that comes back after `end`: 204 tells it to stop
        return web.StreamResponse(status=HTTPStatus.NO_CONTENT, headers=HEADERS)
    events = _Events(request)
    with suppress(ConnectionError):  # the reader is gone
        try:
            authorization = _header(request, "Authorization")
            async with (
                call.serving.stream(call.access, route.verb, authorization, request.transport),
                anyio.create_task_group() as group,
            ):
                group.start_soon(events.beat, call.serving.limits.heartbeat_ms / 1000)
                await route.stream(call, events)
                group.cancel_scope.cancel()
            await events.send(END, "end", {})
        except (FfdError, BaseExceptionGroup) as raised:
            error = only_error(raised)
            if not isinstance(error, FfdError) or not events.response.prepared:
                raise error from None
            await events.send("", "error", problem(error))
        await events.response.write_eof()
    return events.response
