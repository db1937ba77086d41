"""Look up a connection's peer credentials, which auth plugins receive as the `peer` string.

The string is `unix:uid=N` for a Unix socket and `loopback:uid=N` for a local TCP connection. It is `remote` for all
other connections, or if the kernel does not provide a UID. The lookup runs at most once per connection, and only for
requests without a token.
"""

import asyncio
import ipaddress
import socket
import struct
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import anyio.to_thread

REMOTE = "remote"
_UID_COLUMN = 7
_ESTABLISHED = "01"  # only this TCP state has a reliable UID; others may report UID 0
_UCRED = struct.Struct("iII")  # pid, uid, gid
_XUCRED = struct.Struct("IIh16I")  # macOS: the layout's version, uid, the number of groups, the groups
_SOL_LOCAL, _LOCAL_PEERCRED, _XUCRED_VERSION = 0, 1, 0
_TABLES = {4: Path("/proc/net/tcp"), 6: Path("/proc/net/tcp6")}


async def identify(transport: asyncio.BaseTransport) -> str:
    """Return the connection's peer identity, such as `unix:uid=1000`, or `remote` if it is unknown."""
    sock = transport.get_extra_info("socket")
    if sock is None:
        return REMOTE
    if sock.family == socket.AF_UNIX:
        return _unix_peer(sock)
    return await _loopback_peer(transport.get_extra_info("peername"), transport.get_extra_info("sockname"))


def _unix_peer(sock: Any) -> str:
    """Identify the user who connected. Only a complete answer from the kernel counts, because zeros would mean root."""
    with suppress(OSError, struct.error):
        if hasattr(socket, "SO_PEERCRED"):
            _, uid, _ = _UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
            return f"unix:uid={uid}"
        if sys.platform == "darwin":
            version, uid, *_ = _XUCRED.unpack(sock.getsockopt(_SOL_LOCAL, _LOCAL_PEERCRED, _XUCRED.size))
            return f"unix:uid={uid}" if version == _XUCRED_VERSION else REMOTE
    return REMOTE


async def _loopback_peer(peer_address: tuple[Any, ...], local_address: tuple[Any, ...]) -> str:
    """Identify the user behind a loopback TCP connection from the kernel's socket tables.

    Unlike a Unix socket, a TCP port has no file permissions to keep other local users out.
    """
    ip = ipaddress.ip_address(str(peer_address[0]).partition("%")[0])
    if not ip.is_loopback:
        return REMOTE
    endpoints = [(str(host).partition("%")[0], port) for host, port, *_ in (peer_address, local_address)]
    tables = {_TABLES[ip.version]: endpoints}
    if ip.version == 4:  # many clients, including Java and gRPC's C library, use an IPv6 socket for 127.0.0.1
        tables[_TABLES[6]] = [(f"::ffff:{host}", port) for host, port in endpoints]
    uid = await anyio.to_thread.run_sync(_find_uid, tables)
    return REMOTE if uid is None else f"loopback:uid={uid}"


def _find_uid(tables: dict[Path, list[tuple[str, int]]]) -> int | None:
    """Return the UID that owns the TCP socket with the given endpoints, or None if there is no such socket.

    `tables` maps each /proc/net file to the two endpoints to search for in that file.
    """
    for table, endpoints in tables.items():
        wanted = [*(_format_endpoint(host, port) for host, port in endpoints), _ESTABLISHED]
        try:
            with table.open() as rows:
                for row in rows:
                    columns = row.split(maxsplit=8)
                    if columns[1:4] == wanted:
                        return int(columns[_UID_COLUMN])
        except OSError:
            continue  # the system is not Linux, or IPv6 is disabled
    return None


def _format_endpoint(host: str, port: int) -> str:
    """Format ADDRESS:PORT as in /proc/net/tcp, with the address as hexadecimal 32-bit words in native byte order."""
    packed = ipaddress.ip_address(host).packed
    words = (int.from_bytes(packed[start : start + 4], sys.byteorder) for start in range(0, len(packed), 4))
    return "".join(f"{word:08X}" for word in words) + f":{port:04X}"
