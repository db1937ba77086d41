"""Connect to a port on which a local replica listens, for `ffd port-forward`.

Local replicas share the machine's network, and the daemon trusts loopback connections from its own user. A forwarded
connection must therefore reach only the replica, and never the daemon or another service. Every socket that listens on
the port must be open in one of the replica's processes, and must still be the listener once the connection exists.
"""

import asyncio
import ipaddress
import os
import socket
import struct
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import anyio.lowlevel
import anyio.to_thread

from ffd.errors import Refusal, Unavailable
from ffd.plugins.replica_access import not_listening
from ffd.plugins.runtime.local.processes import marked_pids

READ_BYTES = 1 << 16
LISTEN = "0A"  # The state of a listening socket in /proc/net/tcp.
LOOPBACK = {4: "127.0.0.1", 6: "::1"}


@asynccontextmanager
async def connect_to_replica(mark: str, port: int) -> AsyncIterator[LocalConnection]:
    """Connect to a port of the replica with the marker `mark` (see `processes.MARK`)."""
    if sys.platform != "linux":
        raise Refusal("the local runtime can forward a port only on Linux", code="unsupported")
    try:
        listeners = await anyio.to_thread.run_sync(_listeners, port)
        if not listeners or not listeners.keys() <= await anyio.to_thread.run_sync(_open_files, mark):
            raise not_listening(port)
        host = next(iter(listeners.values()))
        link = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError as error:
        raise Unavailable(f"cannot connect to port {port}: {error.strerror}") from None
    with link:
        link.setblocking(False)
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            link.bind((host, 0))  # With IP_FREEBIND, a task can listen on another machine's address. This fails there.
            await asyncio.get_running_loop().sock_connect(link, (host, port))
        except OSError:
            raise not_listening(port) from None
        # A server that accepts only one connection, such as a debugger, may already have closed its listener.
        if not (await anyio.to_thread.run_sync(_listeners, port)).keys() <= listeners.keys():
            raise not_listening(port)
        yield LocalConnection(link)


class LocalConnection:
    def __init__(self, link: socket.socket) -> None:
        self._link = link

    async def read(self) -> bytes:
        await anyio.lowlevel.checkpoint()
        try:
            return await asyncio.get_running_loop().sock_recv(self._link, READ_BYTES)
        except OSError as error:
            raise Refusal(f"the connection to the task broke: {error.strerror}", code="conflict") from None

    async def write(self, data: bytes) -> None:
        with suppress(OSError):
            await asyncio.get_running_loop().sock_sendall(self._link, data)

    async def close_input(self) -> None:
        with suppress(OSError):
            self._link.shutdown(socket.SHUT_WR)


def _listeners(port: int) -> dict[str, str]:
    """Return the address at which to reach each socket that listens on `port`, by its name in /proc/PID/fd."""
    listeners = {}
    for table in ("tcp", "tcp6"):
        with suppress(FileNotFoundError), open(f"/proc/net/{table}", encoding="ascii") as file:
            for fields in map(str.split, file):
                # Field 1 is the local address, 3 the state, and 9 the socket's inode.
                if fields[3] == LISTEN and fields[1].endswith(f":{port:04X}"):
                    raw = bytes.fromhex(fields[1].partition(":")[0])  # 32-bit words in the machine's byte order
                    words = struct.unpack(f">{len(raw) // 4}I", raw)
                    address = ipaddress.ip_address(struct.pack(f"={len(words)}I", *words))
                    host = LOOPBACK[address.version] if address.is_unspecified else str(address)
                    listeners[f"socket:[{fields[9]}]"] = host
    return listeners


def _open_files(mark: str) -> set[str]:
    """Return the open files of a replica's processes and their descendants.

    A server that sets its process title overwrites its marker, so it can be found only through its parent.
    """
    names, pids = set(), marked_pids(mark)
    seen = set(pids)
    for pid in pids:  # The list grows during the loop.
        with suppress(OSError):
            for thread in os.listdir(f"/proc/{pid}/task"):
                with suppress(OSError), open(f"/proc/{pid}/task/{thread}/children", "rb") as file:
                    children = set(map(int, file.read().split())) - seen
                    seen |= children
                    pids += children
        with suppress(OSError):
            for fd in os.listdir(f"/proc/{pid}/fd"):
                with suppress(OSError):
                    names.add(os.readlink(f"/proc/{pid}/fd/{fd}"))
    return names
