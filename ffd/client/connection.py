"""One client's connection to a daemon: opened when needed, again when it broke, to the leader when told where it is.

Turns everything that can go wrong on the way into the errors of `ffd.errors`. Only `client` uses it.
"""

from __future__ import annotations

import asyncio
import math
import ssl
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import anyio
import msgspec
from grpclib.client import Channel
from grpclib.config import Configuration
from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError
from grpclib.protocol import H2Protocol
from h2.exceptions import H2Error

from ffd.contexts import add_authority, check_token
from ffd.errors import FfdError, Refusal, Unanswered, Unavailable, why_unreachable
from ffd.protocol.address import Address, parse_address
from ffd.protocol.problem import DetailsCodec, from_grpc
from ffd.protocol.write_coalescing import GatheredProtocol

EVERYWHERE = ("0.0.0.0", "::")  # where a daemon listens that serves other machines
FIRST_PAUSE_S = 0.05
LONGEST_PAUSE_S = 1.0
SILENT_S = 2.0  # a longer wait is told
# While a call or a stream is under way the daemon is asked for a sign of life, and must give it in time: one that hangs
# is left, so that whoever leads instead is found. Its system goes on accepting connections for it.
ASK_S = 5.0
SIGN_S = 10.0
CALLS_COUNT = 128  # under way at once; the cost of opening one grows with their number


class Link:
    """`timeout_ms` bounds one call with all its retries, and how long a stream waits for a daemon that went away."""

    def __init__(self, address: Address, token: str, timeout_ms: int) -> None:
        self._home = address
        self._address = address
        token = check_token(token)
        self._metadata = {"authorization": f"Bearer {token}"} if token else {}
        self._timeout_s = timeout_ms / 1000
        self.away_s = self._timeout_s  # how long a daemon that went away is looked for
        self.outlasts = False  # a lasting stream waits without end for a daemon that is there and cannot work
        self.on_wait: Callable[[FfdError, float], None] | None = None  # hears why, and for how many seconds at most
        self._channel: Channel | None = None
        self._stubs: dict[type[Any], Any] = {}
        self._reached = False
        self._met_nobody = False  # at the last try
        self._turns = asyncio.Semaphore(CALLS_COUNT)

    async def call(self, stub: type[Any], method: str, request: Any) -> Any:
        """One unary call of a service's stub. Errors: those of the server; Unavailable, also of a later try when an
        earlier one was sent and never answered: then its hint says so."""
        patience, is_unanswered = self.patience(), False
        while True:
            try:
                async with self._turns:
                    with self._errors():
                        bound = getattr(self._stub(stub), method)
                        reply = await bound(request, timeout=patience.left_s(), metadata=self._metadata)
                    self._reached = True
                    return reply
            except Unavailable as error:
                is_unanswered = is_unanswered or isinstance(error, Unanswered)
                try:
                    await patience.wait(error)
                except Unavailable as last:
                    if is_unanswered:
                        raise Unanswered(last.message) from None
                    raise

    @asynccontextmanager
    async def send(self, stub: type[Any], method: str) -> AsyncIterator[Any]:
        """A call with many requests and one reply: `send_message(..., end=)`, then `recv_message`. Not repeated."""
        with self._errors():
            bound = getattr(self._stub(stub), method)
            async with bound.open(timeout=self._timeout_s, metadata=self._metadata) as stream:
                yield stream
            self._reached = True

    @asynccontextmanager
    async def subscribe(
        self, stub: type[Any], method: str, request: Any, patience: RetryBudget
    ) -> AsyncIterator[AsyncIterator[Any]]:
        """A call with one request and many replies, for as long as it lasts. Not repeated. Errors as in `call`, also
        those that the iteration meets."""
        with self._errors():
            bound = getattr(self._stub(stub), method)
            async with bound.open(metadata=self._metadata) as stream:
                await stream.send_message(request, end=True)
                await stream.recv_initial_metadata()
                self._reached = True
                with patience.standing():
                    yield stream

    def patience(self, *, lasts: bool = False) -> RetryBudget:
        """For a caller that repeats streams by itself. `lasts`: one that goes on until something has ended."""
        return RetryBudget(self, math.inf if lasts and self.outlasts else self._timeout_s)

    async def aclose(self) -> None:
        """Close the connection; a later call opens it again."""
        self._drop()

    # ------------------------------------------------------------------------------------------------------- inside

    def _stub(self, kind: type[Any]) -> Any:
        if self._channel is None:
            self._channel = _open_channel(self._address)
        if kind not in self._stubs:
            self._stubs[kind] = kind(self._channel)
        return self._stubs[kind]

    def _drop(self) -> None:
        self._stubs.clear()
        if self._channel is not None:
            self._channel.close()
            self._channel = None

    def _move(self, address: Address) -> None:
        if address != self._address:
            self._drop()
            self._address = address

    def _follow(self, hint: str, *, is_long: bool = False) -> bool:
        """Go where a standby says that the leader is; never from an encrypted connection to a plain one. `is_long`: a
        daemon that has not worked for long, and names nobody, may be cut off: ask again where we began."""
        try:
            leader = parse_address(hint)
        except Refusal:  # advice for people
            if is_long:
                self._move(self._home)
            return False
        if leader.host in EVERYWHERE:  # a standby is on the leader's machine
            leader = msgspec.structs.replace(leader, host=self._home.host)
        may_go = leader.is_tls or not self._home.is_tls
        if may_go:
            self._move(leader)
        return may_go

    @contextmanager
    def _errors(self) -> Iterator[None]:
        task = asyncio.current_task()
        cancels_count = task.cancelling() if task else 0
        began_s = anyio.current_time()
        self._met_nobody = False
        try:
            yield
        except GRPCError as error:
            self._reached = True
            raise from_grpc(error) from None
        except TimeoutError:
            self._forgive(task, cancels_count)
            raise Unanswered(f"the daemon at {self._address} did not answer within {self._timeout_s:g} s") from None
        except (OSError, StreamTerminatedError, ProtocolError, H2Error) as error:
            self._forgive(task, cancels_count)
            if anyio.current_time() - began_s >= SIGN_S:
                self._reached = True  # it did not hang up at once: it hangs, and may come back
            self._met_nobody = True
            unreachable = self._unreachable(error)
            self._move(self._home)
            raise unreachable from None

    @staticmethod
    def _forgive(task: asyncio.Task[Any] | None, cancels_count: int) -> None:
        """grpclib wakes a waiting call by cancelling its task and swallows that; the count must not stay, or timeouts
        around us take the next cancellation for somebody else's."""
        if task and task.cancelling() > cancels_count:
            task.uncancel()

    def _unreachable(self, error: Exception) -> Unavailable:
        is_own = self._address.scheme == "unix"
        hint = "start one with `ffd daemon run`" if is_own else "`ffd config view --origin` says who chose that address"
        if isinstance(error, ssl.SSLCertVerificationError):
            hint = "SSL_CERT_FILE=FILE names an authority of your own"
        elif not isinstance(error, OSError) and self._reached:
            return Unanswered(f"lost the daemon at {self._address}, which stopped or hangs: {why_unreachable(error)}")
        elif not isinstance(error, OSError):
            hint = "something there closes the connection: a wrong port, grpc:// for grpcs://, or too many connections"
        doing = "lost the daemon" if self._reached else "cannot reach a daemon"
        return Unavailable(f"{doing} at {self._address}: {why_unreachable(error)}", hint=hint)


class RetryBudget:
    """How long one call, or one stream that makes no progress, is tried again."""

    def __init__(self, link: Link, timeout_s: float) -> None:
        self._link = link
        self._timeout_s = timeout_s
        self.renew()

    def renew(self) -> None:
        """There was progress."""
        self._until = anyio.current_time() + self._timeout_s
        self._kept_s = self._timeout_s
        self._look_until = math.inf
        self._pause_s = FIRST_PAUSE_S
        self._tell_at = math.inf

    @contextmanager
    def standing(self) -> Iterator[None]:
        """A stream stands: however long it is silent, time only counts again when it is lost."""
        self._kept_s = self.left_s()
        self._look_until = math.inf
        try:
            yield
        finally:
            self._until = anyio.current_time() + self._kept_s

    def left_s(self) -> float:
        return max(0.001, self._until - anyio.current_time())

    async def wait(self, error: FfdError) -> None:
        """Before the next try; raises the error when there is none: the daemon was never there, or the time is up."""
        now = anyio.current_time()
        self._look_until = min(self._look_until, now + self._link.away_s) if self._link._met_nobody else math.inf
        if not self._link._reached or now + self._pause_s >= min(self._until, self._look_until):
            raise error
        has_led_on = self._link._follow(error.hint, is_long=self._pause_s >= LONGEST_PAUSE_S)
        self._tell(error, now, has_led_on)
        await anyio.sleep(self._pause_s)
        self._pause_s = min(2 * self._pause_s, LONGEST_PAUSE_S)

    def _tell(self, error: FfdError, now: float, has_led_on: bool) -> None:
        """Once, when it is no longer a short wait; not of a standby, but of whoever it has led us to."""
        if self._pause_s == FIRST_PAUSE_S:
            self._tell_at = now + SILENT_S
        elif now >= self._tell_at and not has_led_on and self._link.on_wait is not None:
            self._tell_at = math.inf
            self._link.on_wait(error, min(self._until, self._look_until) - now)


class _Channel(Channel):
    def _protocol_factory(self) -> H2Protocol:
        like = super()._protocol_factory()
        return GatheredProtocol(like.handler, like.config, like.h2_config)

    async def __connect__(self) -> H2Protocol:
        """grpclib uses also a connection that was closed as soon as it was made: that is an AttributeError."""
        protocol = await super().__connect__()
        if protocol.connection.is_closing():
            raise StreamTerminatedError("Connection lost")
        return protocol


def _open_channel(address: Address) -> Channel:
    codec = DetailsCodec()
    config = Configuration(
        _keepalive_time=ASK_S,
        _keepalive_timeout=SIGN_S,
        _http2_max_pings_without_data=0,
        _http2_min_sent_ping_interval_without_data=ASK_S / 2,
    )
    if address.scheme == "unix":
        return _Channel(path=address.path, status_details_codec=codec, config=config)
    context = None
    if address.is_tls:
        context = ssl.create_default_context()  # SSL_CERT_FILE names another authority
        add_authority(context)
        context.set_alpn_protocols(["h2"])
    return _Channel(address.host, address.port, ssl=context, status_details_codec=codec, config=config)
