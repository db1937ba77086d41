"""Order the addresses of a DNS name, so that a server that accepts connections but cannot serve hides no other.

    DNS returns a1, a2      the client connects to a1, whose daemon has lost its database
    `demote`                new connections try a2, and then a1
    `demote` again          they try a1, and then a2

All clients of a process share the order. It is only a preference, so a race between threads costs at most a retry.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Any

AddressInfo = tuple[Any, ...]  # one result of `getaddrinfo`

_last_used: dict[tuple[str, int], AddressInfo] = {}  # by host and port, for the names that have several addresses
_demoted_at_s: dict[AddressInfo, float] = {}


def by_preference(addresses: Iterable[AddressInfo]) -> list[AddressInfo]:
    """Return the addresses with the demoted ones at the end, in the order of their demotion."""
    return sorted(addresses, key=lambda address: _demoted_at_s.get(address, -float("inf")))


def record_choice(host: str, port: int, address: AddressInfo) -> None:
    """Record which of a name's several addresses has accepted a connection."""
    _last_used[host, port] = address


def demote(host: str, port: int) -> bool:
    """Move the address of the latest connection to the end. Return False if the name has no other address."""
    address = _last_used.get((host, port))
    if address is None:
        return False
    _demoted_at_s[address] = time.monotonic()
    return True
