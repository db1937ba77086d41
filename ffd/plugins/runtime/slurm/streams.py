"""Carry `ffd exec` and `ffd port-forward` over a connection between the daemon and a worker."""

import asyncio
from contextlib import suppress

from ffd.errors import FfdError, Refusal, Unavailable
from ffd.plugins.replica_access import Connection, Output, Process, TerminalSize
from ffd.plugins.runtime.local.exec_process import MonitorStopped
from ffd.plugins.runtime.local.runtime import LocalRuntime
from ffd.plugins.runtime.slurm.protocol import Data, Failure, Link, Open


class RemoteStream:
    """The daemon's end of a stream."""

    def __init__(self, link: Link) -> None:
        self._link = link

    async def receive(self) -> Data:
        try:
            message = await self._link.receive()
        except OSError:
            raise Unavailable("the connection to the task's node was lost") from None
        if isinstance(message, Failure):
            if message.is_monitor_stopped:
                raise MonitorStopped(message.message)
            raise (Refusal if message.is_refusal else Unavailable)(
                message.message, code=message.code, hint=message.hint
            )
        assert isinstance(message, Data)
        return message

    async def _send(self, message: Data) -> None:
        self._link.send(message)
        with suppress(OSError):
            await self._link.writer.drain()

    async def write(self, data: bytes) -> None:
        await self._send(Data(data))

    async def close_input(self) -> None:
        await self._send(Data(is_end=True))


class RemoteProcess(RemoteStream):
    """A command on a worker. `other_version` is the worker's version of ffd, or "" if it equals the daemon's."""

    def __init__(self, link: Link, other_version: str) -> None:
        super().__init__(link)
        self._other_version = other_version

    async def read(self) -> Output:
        try:
            message = await self.receive()
        except MonitorStopped:
            if not self._other_version:
                raise
            raise Refusal(  # The worker starts `exec_monitor` by a path that the new version may not have.
                f"cannot run a command in this task: its worker runs ffd {self._other_version}, "
                "which has been uninstalled",
                code="unsupported",
                hint="use `ffd logs` or `ffd cp`; the task keeps running, and new attempts are not affected",
            ) from None
        return Output(message.data, message.stderr, message.exit_code)

    async def resize(self, size: TerminalSize) -> None:
        await self._send(Data(size=size))


class RemoteConnection(RemoteStream):
    _has_ended = False

    async def read(self) -> bytes:
        data = b"" if self._has_ended else (await self.receive()).data
        self._has_ended = not data
        return data


async def serve_stream(link: Link, runtime: LocalRuntime, request: Open) -> None:
    """Carry out a request on the worker, until the daemon closes the connection."""
    try:
        if request.command is not None:
            async with runtime.exec(*request.key, request.command) as process:
                await _relay(link, process, process)
        else:
            async with runtime.connect(*request.key, request.port) as connection:
                await _relay(link, connection, None)
    except FfdError as error:
        link.send(_failure(error))
    finally:
        link.close()


async def _relay(link: Link, target: Process | Connection, process: Process | None) -> None:
    link.send(Data())  # An empty message tells the daemon that the stream is open.
    sender = asyncio.create_task(_send_output(link, target))
    try:
        with suppress(OSError):
            while isinstance(message := await link.receive(), Data):
                if message.data:
                    await target.write(message.data)
                if message.size and process:
                    await process.resize(message.size)
                if message.is_end:
                    await target.close_input()
    finally:
        sender.cancel()
        await asyncio.gather(sender, return_exceptions=True)


async def _send_output(link: Link, source: Process | Connection) -> None:
    try:
        while True:
            piece = await source.read()
            link.send(Data(piece) if isinstance(piece, bytes) else Data(piece.stdout, piece.stderr, piece.exit_code))
            await link.writer.drain()
            if piece == b"" or (isinstance(piece, Output) and piece.exit_code is not None):
                return
    except FfdError as error:
        link.send(_failure(error))


def _failure(error: FfdError) -> Failure:
    return Failure(error.message, error.code, error.hint, isinstance(error, Refusal), isinstance(error, MonitorStopped))
