"""The state shared by a server's request handlers, and the authorization check that runs before each handler."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from weakref import WeakKeyDictionary

import anyio
from msgspec.structs import replace

from ffd.api.access import Access
from ffd.api.authz import ANONYMOUS, REQUIRED_PERMISSIONS, Authenticator, permit
from ffd.api.engine import Engine
from ffd.api.inflight import RequestTracker
from ffd.api.limits import ApiLimits
from ffd.api.peers import REMOTE, identify
from ffd.api.submission import Submitter
from ffd.core.pages import RUNTIME_DEGRADED
from ffd.errors import Refusal, Unavailable, only_error
from ffd.plugins.ports import Capabilities, Principal

REAUTH_INTERVAL_S = 30.0  # how often the caller of an open stream is authenticated again


class ServerContext:
    """The state shared by all request handlers of one `ApiServer`.

    Calling `stop` asks the daemon to shut down and returns immediately.
    """

    def __init__(
        self,
        engine: Engine,
        gate: Authenticator,
        limits: ApiLimits,
        stop: Callable[[], None],
        capabilities: Capabilities,
    ) -> None:
        self.engine = engine
        self.limits = limits
        self.stop = stop
        self.submitter = Submitter(limits, capabilities)
        self.traffic = RequestTracker(limits)
        self._gate = gate
        self._peers: WeakKeyDictionary[asyncio.BaseTransport, str] = WeakKeyDictionary()

    async def access(
        self, verb: str, authorization: str, transport: asyncio.BaseTransport | None, task_token: str = ""
    ) -> Access:
        """Authenticate the caller, and check that it may perform the operation `verb`, such as "submit".

        `authorization` is the value of the Authorization header. Returns an `Access`, through which the handler can
        reach only the caller's projects. Raises `Refusal` (`unauthenticated` or `forbidden`) if a check fails.

        A local task connects without a token as the daemon's user. If it also sends its `task_token`, its requests are
        recorded under the name of the user who submitted its workflow. Its permissions do not change.
        """
        principal = ANONYMOUS
        if REQUIRED_PERMISSIONS[verb] != "public":
            principal = await self._gate.principal(authorization, "" if authorization else await self._peer(transport))
            permit(principal, verb)
            if task_token and not authorization:
                principal = await self._named_after_submitter(principal, task_token)
        return Access(self.engine, principal, self.limits)

    async def _named_after_submitter(self, principal: Principal, task_token: str) -> Principal:
        with suppress(Refusal):  # the task may belong to another daemon
            attempt = (await self._gate.principal(f"Bearer {task_token}", "")).attempt
            if attempt is not None:
                return replace(principal, name=(await self.engine.workflow(attempt.workflow)).by or principal.name)
        return principal

    @asynccontextmanager
    async def stream(
        self, access: Access, verb: str, authorization: str, transport: asyncio.BaseTransport | None
    ) -> AsyncIterator[None]:
        """Track an open stream and periodically recheck its caller's credentials.

        If the caller has lost access, the stream fails with the error that a new call would get. If the caller's
        permissions have only changed, the stream fails with `Unavailable`, so that the client reconnects.
        """

        async def reauthorize() -> None:
            while True:
                await anyio.sleep(REAUTH_INTERVAL_S)
                if (await self.access(verb, authorization, transport)).principal != access.principal:
                    raise Unavailable(
                        "your permissions changed while the stream was open", hint="reconnect to continue"
                    )

        with self.traffic.stream(access.team):
            try:
                async with anyio.create_task_group() as group:
                    group.start_soon(reauthorize)
                    yield
                    group.cancel_scope.cancel()
            except BaseExceptionGroup as raised:
                raise only_error(raised) from None

    async def _peer(self, transport: asyncio.BaseTransport | None) -> str:
        if transport is None:  # the client has already disconnected
            return REMOTE
        peer = self._peers.get(transport)
        if peer is None:
            peer = self._peers[transport] = await identify(transport)
        return peer

    async def not_ready(self) -> str:
        """Return the reason why the daemon cannot accept commands, or "" if it is ready. Health checks use this."""
        status = await self.engine.status()
        if status.role != "leader":
            return f"this daemon is not the leader (its role is {status.role})"
        return "" if status.degraded.startswith(RUNTIME_DEGRADED) else status.degraded
