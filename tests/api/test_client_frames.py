"""The client reads the large HTTP/2 frames that it allows on a Unix socket, however the bytes arrive."""

import asyncio
from contextlib import closing

import h2.config
import h2.connection
import h2.events
import pytest
from google.protobuf.wrappers_pb2 import BytesValue
from grpclib.client import UnaryUnaryMethod
from grpclib.config import Configuration

from ffd.client.channel import DaemonChannel
from ffd.protocol.address import parse_address

pytestmark = pytest.mark.anyio

REPLY = BytesValue(value=b"x" * 40_000)  # more than a default frame, and less than a default window


async def answer_in_one_write(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send the acknowledgement of the client's settings together with the reply, as a busy client would read them."""
    connection = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
    connection.initiate_connection()
    message = REPLY.SerializeToString()
    with closing(writer):
        while data := await reader.read(65536):
            if any(isinstance(event, h2.events.StreamEnded) for event in connection.receive_data(data)):
                connection.send_headers(1, [(":status", "200"), ("content-type", "application/grpc")])
                connection.send_data(1, b"\0" + len(message).to_bytes(4) + message)
                connection.send_headers(1, [("grpc-status", "0")], end_stream=True)
                writer.write(connection.data_to_send())


async def test_a_large_frame_may_arrive_with_the_acknowledgement_that_allows_it(tmp_path):
    path = tmp_path / "s"
    async with await asyncio.start_unix_server(answer_in_one_write, path):
        with closing(DaemonChannel(parse_address(f"unix:{path}"), Configuration(), None, None)) as channel:
            call = UnaryUnaryMethod(channel, "/test/Large", BytesValue, BytesValue)
            assert await call(BytesValue(), timeout=30) == REPLY
