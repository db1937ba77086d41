"""A loopback TCP proxy for fault injection. It can drop a request, a reply or all traffic."""

import asyncio
from typing import Literal

Fault = Literal["", "request", "reply", "silence"]
CHUNK_BYTES = 1 << 16


class Proxy:
    """A TCP proxy for a local port. Set `fault` to inject a network failure.

    * "request" drops the next request and closes its connection.
    * "reply" delivers the next request, but closes the connection instead of forwarding the reply.
    * "silence" drops all traffic until `fault` is reset to "". Connections that lost data stay silent afterwards.

    The first two modes reset themselves after one failure.
    """

    def __init__(self, target_port: int) -> None:
        self.fault: Fault = ""
        self.port = 0
        self._target_port = target_port
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Proxy:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *exc: object) -> None:
        assert self._server is not None
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        target_reader, target_writer = await asyncio.open_connection("127.0.0.1", self._target_port)
        connection = _Connection(self)
        forwarders = [
            asyncio.create_task(connection.forward(reader, target_writer, is_request=True)),
            asyncio.create_task(connection.forward(target_reader, writer, is_request=False)),
        ]
        try:
            await asyncio.wait(forwarders, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            pass  # the proxy is shutting down
        finally:
            for forwarder in forwarders:
                forwarder.cancel()
            writer.close()
            target_writer.close()
            self._tasks.discard(task)


class _Connection:
    def __init__(self, proxy: Proxy) -> None:
        self._proxy = proxy
        self._loses_reply = False
        self._is_silent = False

    async def forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_request: bool) -> None:
        """Forward data in one direction until the stream ends or an injected failure closes the connection."""
        try:
            while data := await reader.read(CHUNK_BYTES):
                if self._proxy.fault == "silence":
                    self._is_silent = True
                if self._is_silent:
                    continue
                if is_request and self._proxy.fault == "request":
                    self._proxy.fault = ""
                    return
                if is_request and self._proxy.fault == "reply":
                    self._proxy.fault, self._loses_reply = "", True
                elif not is_request and self._loses_reply:
                    return
                writer.write(data)
                await writer.drain()
        except OSError:
            return  # one side has hung up
