"""Run commands in running tasks and forward connections to them, for `ffd exec` and `ffd port-forward`."""

from __future__ import annotations

from collections.abc import AsyncIterable, Awaitable, Callable
from contextlib import suppress

from ffd.client.connection import Connection
from ffd.errors import Refusal, Unavailable
from ffd.proto.ffd.v1 import exec_pb2 as pb
from ffd.proto.ffd.v1 import workflows_pb2
from ffd.proto.ffd.v1.exec_grpc import ExecStub
from ffd.proto.ffd.v1.workflows_grpc import WorkflowsStub


class ExecCalls:
    """A mixin for `Client`. Its methods are internal, and take the messages of `exec.proto`."""

    _connection: Connection
    _project: str

    async def _exec(
        self,
        first: pb.ExecRequest,
        rest: AsyncIterable[pb.ExecRequest] | None,
        receive: Callable[[pb.ExecResponse], Awaitable[None]],
    ) -> None:
        """Run a command once, and pass each response to `receive`. The call is never retried."""
        first.replica.project = self._project
        with suppress(Refusal):  # This call finds the leader and renews the token. The next one audits a refusal.
            request = workflows_pb2.GetRequest(ref=first.replica.ref, project=self._project)
            await self._connection.call(WorkflowsStub, "Get", request)
        try:
            await self._connection.exchange(ExecStub, "Run", first, rest, receive)
        except Unavailable as error:
            hint = "the command was not repeated; if it had started, it was killed and may have done part of its work"
            raise Unavailable(error.message, hint=hint) from None

    async def _port_forward(
        self,
        first: pb.PortForwardRequest,
        rest: AsyncIterable[pb.PortForwardRequest] | None,
        receive: Callable[[pb.PortForwardResponse], Awaitable[None]],
    ) -> None:
        """Forward one connection. Until the replica is reached, retry while the daemon is unavailable."""
        first.replica.project = self._project
        budget, is_connected = self._connection.retry_budget(), False

        async def on_response(response: pb.PortForwardResponse) -> None:
            nonlocal is_connected
            is_connected = True
            await receive(response)

        while True:
            try:
                return await self._connection.exchange(
                    ExecStub, "PortForward", first, rest, on_response, waits_for_response=True
                )
            except Unavailable as error:
                if is_connected:
                    raise
                await budget.wait(error)
