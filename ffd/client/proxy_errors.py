"""Recognize the gRPC errors that come from a proxy, so that they do not blame the daemon."""

import re

from grpclib.const import Status
from grpclib.exceptions import GRPCError, StreamTerminatedError

from ffd.errors import FfdError, Refusal, Unanswered, Unavailable
from ffd.protocol.address import Address
from ffd.protocol.heartbeats import CUT_OFF

LONG_TOKEN_CHARS = 4_000  # proxies commonly limit a header to 4 or 8 KiB
ROUTE_HINT = "check the address, and that the proxy forwards paths that start with /ffd.v1. with gRPC"
SIZE_HINT = "remove the proxy's limit on the size of requests (client_max_body_size in nginx)"
HEADER_HINT = "raise the proxy's limit on the size of headers (large_client_header_buffers in nginx)"
ACCESS_HINT = "the proxy must pass on requests with their Authorization header, and leave sign-on to the daemon"
HTTP2_HINT = "enable HTTP/2 in the proxy; without a proxy, use an address in daemon.listen, not in daemon.http"
# The HTTP statuses with which a proxy rejects a request for good: the error code and the hint.
REFUSALS = {
    400: ("invalid", ROUTE_HINT),
    401: ("unauthenticated", ACCESS_HINT),
    403: ("forbidden", ACCESS_HINT),
    413: ("limit", SIZE_HINT),
    431: ("limit", HEADER_HINT),
}
# Envoy reports its own errors as gRPC statuses, without ffd's details. These are the HTTP statuses that they stand for.
GRPC_STATUSES = {Status.UNAUTHENTICATED: 401, Status.PERMISSION_DENIED: 403, Status.UNIMPLEMENTED: 404}
SIGN_ON_REDIRECTS = (302, 303)
OUTAGES = (500, 502, 503, 504)  # the daemon may be restarting behind the proxy
_HTTP_STATUS = re.compile(r"Received :status = '(\d{3})'")  # this and the next two are grpclib's messages
_RESET = re.compile(f"Stream reset by remote party|{CUT_OFF}")
_HEADER_GOAWAY = re.compile(r"Received GOAWAY frame.*error_code: (9|11)$")  # COMPRESSION_ERROR, ENHANCE_YOUR_CALM


class NotRouted(Unavailable):
    """The proxy has no route to the daemon. That can be temporary only if the daemon was reached before."""


def proxy_error(error: Exception, address: Address, token: str) -> FfdError | None:
    """Return the error to raise if a proxy caused `error`, or None."""
    if address.scheme == "unix":
        return None
    proxy, text = f"the proxy at {address}", str(error)
    if isinstance(error, GRPCError):
        return None if error.details else _from_response(error, proxy)
    if isinstance(error, StreamTerminatedError) and _RESET.match(text):  # the daemon always sends a status
        return Unanswered(f"{proxy} ended the call; it lost the daemon, or its limit on time or size was reached")
    if isinstance(error, StreamTerminatedError) and _HEADER_GOAWAY.match(text) and len(token) > LONG_TOKEN_CHARS:
        return Refusal(f"{proxy} rejected a token of {len(token):,} characters", code="limit", hint=HEADER_HINT)
    if "no application protocol" in text.lower().replace("_", " "):  # a TLS alert
        return NotRouted(f"the proxy or server at {address} does not support HTTP/2", hint=HTTP2_HINT)
    return None


def _from_response(error: GRPCError, proxy: str) -> FfdError | None:
    message = error.message or ""
    if match := _HTTP_STATUS.fullmatch(message):
        return _from_status(int(match[1]), f"{proxy} responded with HTTP status {match[1]}")
    if error.status in GRPC_STATUSES and message != "Method not found":  # which is the daemon's own
        summary = f"{proxy} responded with {error.status.name}" + (f": {message}" if message else "")
        return _from_status(GRPC_STATUSES[error.status], summary)
    if message.startswith("Invalid content-type"):
        return NotRouted(f"{proxy} responded with something other than gRPC", hint=ROUTE_HINT)
    if error.status is Status.UNAVAILABLE:  # also after a timeout or a reset, so the call may have taken effect
        return Unanswered(f"{proxy} got no response from the daemon: {message or 'no reason given'}")
    return None


def _from_status(status: int, summary: str) -> FfdError:
    if status in REFUSALS:
        return Refusal(summary, code=REFUSALS[status][0], hint=REFUSALS[status][1])
    if status == 429:
        return Unavailable(summary, hint="send fewer requests, or raise the proxy's rate limit")
    if status in OUTAGES:
        return Unanswered(f"{summary}; the daemon behind it may be down")
    return NotRouted(summary, hint=ACCESS_HINT if status in SIGN_ON_REDIRECTS else ROUTE_HINT)
