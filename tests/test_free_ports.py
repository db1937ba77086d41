"""Test the choice of ports for the servers that tests start."""

import itertools
import socket

import pytest

from ffd.testing import ports

pytestmark = pytest.mark.process


def test_ports_are_free_distinct_and_outside_the_range_that_the_kernel_assigns(monkeypatch):
    first, second = ports.free_ports(2)
    assert len({first, second, *ports.free_ports(2)}) == 4
    assert ports.FIRST_PORT + ports.BLOCKS_COUNT * ports.BLOCK_SIZE <= 32_768
    monkeypatch.setattr(ports, "_offsets", itertools.count(first - ports.FIRST_PORT))
    with socket.create_server(("127.0.0.1", first)):
        assert ports.free_ports(1) == [second]
