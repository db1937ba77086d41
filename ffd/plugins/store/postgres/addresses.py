"""Connect to one chosen IP address of a Postgres host name, like libpq's `hostaddr` option.

asyncpg tries a name's addresses one after another under a single timeout, so a silent address hides the others. Passing
it an address instead of the name would break certificate verification, SNI and the lookup in the password file.
"""

import asyncio
import socket
from collections.abc import Callable
from typing import Any


async def resolve(name: str, timeout_s: float) -> list[str]:
    """Return a host's IP addresses. Return none for a Unix socket, or for a name that the driver must deal with."""
    if not name or name.startswith("/"):
        return []
    try:
        async with asyncio.timeout(timeout_s):
            found = await asyncio.get_running_loop().getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except ValueError, socket.gaierror:  # The driver reports this, unless it first finds an error in the DSN.
        return []
    return list(dict.fromkeys(str(entry[4][0]) for entry in found))


class PinnedLoop:
    """A proxy for the running event loop that opens TCP connections to `address`, whichever host name it is given."""

    def __init__(self, address: str) -> None:
        self._loop = asyncio.get_running_loop()
        self._address = address

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loop, name)

    async def create_connection(self, protocol_factory: Callable[[], Any], host: str, port: int, **options: Any) -> Any:
        if options.get("ssl"):
            options.setdefault("server_hostname", host)
        return await self._loop.create_connection(protocol_factory, self._address, port, **options)
