"""A channel that one call has cut leaves no connection open, although another call was about to connect."""

import asyncio
import contextlib

import pytest

from ffd.sdk.task_api.transport import _open_channel

pytestmark = pytest.mark.process


def test_a_call_that_connects_a_cut_channel_fails_and_closes_the_connection() -> None:
    async def scenario() -> None:
        was_closed = asyncio.Event()

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.suppress(ConnectionResetError):
                await reader.read()
            writer.close()
            was_closed.set()

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            channel = _open_channel(f"grpc://127.0.0.1:{server.sockets[0].getsockname()[1]}")
            connecting = asyncio.create_task(channel.__connect__())
            await asyncio.sleep(0)
            channel.cut()
            with pytest.raises(ConnectionResetError):
                await connecting
            await was_closed.wait()

    asyncio.run(scenario())
