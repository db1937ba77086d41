"""Recognize the requests that a proxy has forwarded, and find their client's address.

Each proxy appends the address of its own client to X-Forwarded-For, so only the end of that list is reliable. With
`daemon.trusted_proxies = ["10.0.0.0/8"]`:

    connection from   X-Forwarded-For                      forwarded   client
    10.0.0.5          198.51.100.7                         yes         198.51.100.7
    10.0.0.5          192.0.2.1, 198.51.100.7, 10.0.0.9    yes         198.51.100.7, which may have made up 192.0.2.1
    10.0.0.5          (none)                               yes         10.0.0.5
    127.0.0.1         198.51.100.7                         yes         127.0.0.1
    127.0.0.1         (none)                               no          127.0.0.1
"""

import asyncio
import ipaddress
import re
from collections.abc import Sequence
from typing import Any, NamedTuple

FORWARDING_HEADERS = ("x-forwarded-for", "forwarded", "via", "x-forwarded-host", "x-forwarded-proto", "x-real-ip")
MAX_HOPS = 32  # only this many entries at the end of X-Forwarded-For are read
_WITH_PORT = re.compile(r"\[(.*)\](?::\d+)?|([^:]*):\d+")

IpAddress = ipaddress.IPv4Address | ipaddress.IPv6Address


class Forwarding(NamedTuple):
    """How a request reached the daemon. `client` is "" unless a trusted proxy forwarded it."""

    is_forwarded: bool = False
    client: str = ""


DIRECT = Forwarding()


class TrustedProxies:
    """The networks in `daemon.trusted_proxies`."""

    def __init__(self, networks: Sequence[str] = ()) -> None:
        self._networks = tuple(map(ipaddress.ip_network, networks))

    def inspect(self, transport: asyncio.BaseTransport | None, headers: Any) -> Forwarding:
        """Return how a request arrived. `headers` is a multidict that finds names in lower case."""
        peer = transport.get_extra_info("peername") if transport and self._networks else None
        client = _parse(peer[0]) if isinstance(peer, tuple) else None
        if client is None or not self._is_trusted(client):
            return Forwarding(True) if any(name in headers for name in FORWARDING_HEADERS) else DIRECT
        for entry in reversed(",".join(headers.getall("x-forwarded-for", ())).split(",")[-MAX_HOPS:]):
            if not self._is_trusted(client) or (previous := _parse(entry)) is None:
                break
            client = previous
        return Forwarding(True, str(client))

    def _is_trusted(self, address: IpAddress) -> bool:
        return any(address in network for network in self._networks)


def _parse(text: str) -> IpAddress | None:
    """Parse an IP address that may have a port or a zone. Return None for anything else, such as `unknown`."""
    match = _WITH_PORT.fullmatch(text := text.strip())
    try:
        address = ipaddress.ip_address(((match[1] or match[2] or "") if match else text).partition("%")[0])
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
