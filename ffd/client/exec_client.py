"""Run commands in tasks, connect to them and read their files, for `ffd exec`, `ffd port-forward` and `ffd cp`."""

import secrets
from collections.abc import AsyncIterable, Awaitable, Callable
from contextlib import suppress
from typing import Any

import anyio

from ffd.client.connection import Connection, NotAccepted
from ffd.errors import FfdError, Refusal, Unavailable, only_error
from ffd.proto.ffd.v1 import exec_pb2 as pb
from ffd.proto.ffd.v1 import workflows_pb2
from ffd.proto.ffd.v1.exec_grpc import ExecStub
from ffd.proto.ffd.v1.workflows_grpc import WorkflowsStub

TOKEN_POLL_S = 1.0  # how often an open session looks for a new token
RENEW_RETRY_S = 4.0  # the additional pause after a failed renewal
CTRL_C = b"\x03"
NOT_REPEATED = "the command was not repeated; if it had started, it was killed and may have done part of its work"


class ExecCalls:
    """A mixin for `Client`. Its methods are internal, and take the messages of `exec.proto`."""

    _connection: Connection
    _project: str

    async def _exec(
        self,
        first: pb.ExecRequest,
        rest: AsyncIterable[pb.ExecRequest] | None,
        receive: Callable[[pb.ExecResponse], Awaitable[None]],
        *,
        is_resumable: bool = False,
    ) -> None:
        """Run a command once, and pass each response to `receive`. It is retried only if it was not accepted."""
        first.replica.project = self._project
        with suppress(Refusal):  # This call finds the leader and renews the token. The next one audits a refusal.
            request = workflows_pb2.GetRequest(ref=first.replica.ref, project=self._project)
            await self._connection.call(WorkflowsStub, "Get", request)
        budget = self._connection.retry_budget()
        while True:
            try:
                return await self._run_session("Run", first, rest, receive, is_resumable=is_resumable)
            except NotAccepted as error:  # for example, because a proxy chose a standby this time
                await budget.wait(error.cause)
            except Unavailable as error:
                raise Unavailable(error.message, hint=NOT_REPEATED) from None

    async def _copy(self, request: pb.CopyRequest, receive: Callable[[pb.CopyResponse], Awaitable[None]]) -> None:
        """Read a task's files. Until the first of them arrive, retry while the daemon is unavailable."""
        await self._run_when_available("Copy", request, None, receive)

    async def _port_forward(
        self,
        first: pb.PortForwardRequest,
        rest: AsyncIterable[pb.PortForwardRequest] | None,
        receive: Callable[[pb.PortForwardResponse], Awaitable[None]],
    ) -> None:
        """Forward one connection. Until the replica is reached, retry while the daemon is unavailable."""
        await self._run_when_available("PortForward", first, rest, receive)

    async def _run_when_available(
        self,
        method: str,
        first: pb.PortForwardRequest | pb.CopyRequest,
        rest: AsyncIterable[Any] | None,
        receive: Callable[[Any], Awaitable[None]],
    ) -> None:
        first.replica.project = self._project
        budget, is_connected = self._connection.retry_budget(), False

        async def on_response(response: Any) -> None:
            nonlocal is_connected
            is_connected = True
            await receive(response)

        while True:
            try:
                return await self._run_session(method, first, rest, on_response, waits_for_response=True)
            except Unavailable as error:
                if is_connected:
                    raise
                await budget.wait(error.cause if isinstance(error, NotAccepted) else error)

    async def _run_session(
        self,
        method: str,
        first: pb.ExecRequest | pb.PortForwardRequest | pb.CopyRequest,
        rest: AsyncIterable[Any] | None,
        receive: Callable[[Any], Awaitable[None]],
        *,
        waits_for_response: bool = False,
        is_resumable: bool = False,
    ) -> None:
        """Make a bidirectional call, and give the daemon each new token for as long as the call is open."""
        connection, first.session = self._connection, secrets.token_hex(16)
        has_terminal = isinstance(first, pb.ExecRequest) and first.HasField("terminal")

        async def renew(presented: str) -> None:
            while True:
                await anyio.sleep(TOKEN_POLL_S)
                try:
                    if (token := await connection.tokens.token_async()) not in ("", presented):
                        await connection.call(ExecStub, "Renew", pb.RenewRequest(session=first.session))
                        presented = token
                except FfdError, OSError:  # The old token is still valid, or else the daemon ends the call.
                    await anyio.sleep(RENEW_RETRY_S)

        try:
            async with anyio.create_task_group() as group:
                group.start_soon(renew, await connection.tokens.token_async())
                await connection.exchange(
                    ExecStub,
                    method,
                    first,
                    rest,
                    receive,
                    waits_for_response=waits_for_response,
                    is_resumable=is_resumable,
                    is_interrupt=(lambda request: CTRL_C in request.stdin) if has_terminal else None,
                )
                group.cancel_scope.cancel()
        except BaseExceptionGroup as errors:
            raise only_error(errors) from None
