"""Tests that writes within one event loop iteration are merged in order, and are flushed on close."""

import asyncio
from typing import Any

import anyio.lowlevel
import pytest

from ffd.protocol.write_coalescing import FLUSH_THRESHOLD_BYTES, CoalescingTransport

pytestmark = pytest.mark.anyio


class RecordingTransport(asyncio.Transport):
    """A transport that records its writes."""

    def __init__(self) -> None:
        super().__init__({"socket": "s"})
        self.written: list[bytes] = []
        self.closed = False

    def write(self, data: Any) -> None:
        assert not self.closed
        self.written.append(data)

    def close(self) -> None:
        self.closed = True

    def is_closing(self) -> bool:
        return self.closed


async def test_writes_in_one_loop_iteration_are_merged() -> None:
    transport = RecordingTransport()
    coalescing = CoalescingTransport(transport)
    for chunk in (b"a", b"b", b"c"):
        coalescing.write(chunk)
    assert transport.written == []
    await anyio.lowlevel.checkpoint()
    coalescing.write(b"d")
    await anyio.lowlevel.checkpoint()
    assert transport.written == [b"abc", b"d"]


async def test_buffer_over_the_threshold_is_flushed_immediately() -> None:
    """The underlying transport must see the data to apply backpressure."""
    transport = RecordingTransport()
    coalescing = CoalescingTransport(transport)
    coalescing.write(b"x" * FLUSH_THRESHOLD_BYTES)
    assert transport.written == []
    coalescing.write(b"y")
    assert transport.written == [b"x" * FLUSH_THRESHOLD_BYTES + b"y"]
    await anyio.lowlevel.checkpoint()
    assert len(transport.written) == 1


async def test_close_flushes_buffered_data() -> None:
    transport = RecordingTransport()
    coalescing = CoalescingTransport(transport)
    coalescing.write(b"last words")
    coalescing.close()
    assert (transport.written, transport.closed, coalescing.is_closing()) == ([b"last words"], True, True)
    assert coalescing.get_extra_info("socket") == "s"
    await anyio.lowlevel.checkpoint()
