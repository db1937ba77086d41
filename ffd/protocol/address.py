"""Parse daemon addresses such as `unix:PATH`, `grpc://HOST:PORT` and `https://HOST:PORT`.

This module also re-exports the functions in `ffd.portable.contexts` that find the default address and state directory.
"""

import ipaddress
import os
import re
import sys
from typing import Literal

import msgspec

from ffd.errors import FfdError, Refusal, Unavailable
from ffd.portable.addresses import FORMS, split_address
from ffd.portable.contexts import default_address, default_state_dir, found_address, state_address

__all__ = [
    "Address",
    "default_address",
    "default_state_dir",
    "found_address",
    "parse_address",
    "state_address",
    "with_leader_address",
]  # fmt: skip

Scheme = Literal["unix", "grpc", "grpcs", "http", "https"]
SOCKET_PATH_BYTES = 107 if sys.platform == "linux" else 103  # the kernel's limit on the length of a Unix socket path

_HOST_PORT = re.compile(
    r"(?P<scheme>[a-z]+)://(?:\[(?P<six>[0-9A-Fa-f:.]+)\]|(?P<host>[A-Za-z0-9._-]*)):(?P<port>\d{1,5})/?"
)


class Address(msgspec.Struct, frozen=True):
    """A parsed daemon address.

    Unix sockets use only `path`. All other schemes use `host` and `port`, and `path` for the path prefix of a proxy.
    When listening, port 0 selects a free port.
    """

    scheme: Scheme
    path: str = ""
    host: str = ""
    port: int = 0

    @property
    def is_tls(self) -> bool:
        return self.scheme in ("grpcs", "https")

    @property
    def is_loopback(self) -> bool:
        """Whether the address is local to this machine: a Unix socket, a loopback IP address or `localhost`."""
        if self.scheme == "unix" or self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return False  # any other host name could resolve to a remote address

    def __str__(self) -> str:
        if self.scheme == "unix":
            return f"unix:{self.path}"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.scheme}://{host}:{self.port}{self.path}"


def parse_address(text: str) -> Address:
    """Parse an address to connect to. Raises `Refusal` (`invalid`) for a malformed address.

    A bare HOST:PORT uses `grpc`. The address may also be the URL of a proxy, such as `https://HOST/PREFIX`.
    """
    schemes = ("unix", "grpc", "grpcs")
    try:
        return parse_listener(text, schemes)
    except Refusal as refusal:
        if text.startswith("unix:"):
            raise
        endpoint = split_address(text)
        if endpoint is None or endpoint.scheme not in (*schemes, "http", "https"):
            raise Refusal(refusal.message, field="address", hint=FORMS) from None
    fields = {"scheme": endpoint.scheme, "host": endpoint.host, "port": endpoint.port, "path": endpoint.prefix}
    return msgspec.convert(fields, Address)


def parse_listener(text: str, schemes: tuple[str, ...]) -> Address:
    """Parse an address that uses one of `schemes`, and has a port but no path prefix."""
    if text.startswith("unix:"):
        path = text.removeprefix("unix:").removeprefix("//")
        if "unix" in schemes and path and "\0" not in path:
            if len(os.fsencode(path)) > SOCKET_PATH_BYTES:
                raise _invalid_address(text, schemes, f"a Unix socket path is limited to {SOCKET_PATH_BYTES} bytes")
            return Address(scheme="unix", path=path)
        raise _invalid_address(text, schemes, "")
    url = text if "://" in text else f"{next(scheme for scheme in schemes if scheme != 'unix')}://{text}"
    match = _HOST_PORT.fullmatch(url)
    if match is None or match["scheme"] not in schemes or not 0 <= int(match["port"]) <= 65_535:
        raise _invalid_address(text, schemes, "")
    return msgspec.convert(
        {"scheme": match["scheme"], "host": match["six"] or match["host"], "port": int(match["port"])}, Address
    )


def with_leader_address(error: FfdError, scheme: str) -> FfdError:
    """Rewrite a standby daemon's redirect error so that it names the one leader address that the client should use.

    The original hint lists all of the leader's addresses, one per line. The address with the client's `scheme` (such as
    `grpcs`) is kept, or the first address if none matches. Other errors are returned unchanged.
    """
    if error.code != "unavailable" or "\n" not in error.hint:
        return error
    addresses = error.hint.split("\n")
    matching = next((address for address in addresses if address.startswith(f"{scheme}:")), addresses[0])
    return Unavailable(error.message, hint=matching)


def _invalid_address(text: str, schemes: tuple[str, ...], reason: str) -> Refusal:
    forms = ["unix:PATH" if scheme == "unix" else f"{scheme}://HOST:PORT" for scheme in schemes]
    return Refusal(
        f"invalid address {text[:200]!r}" + (f" ({reason})" if reason else ""),
        field="address",
        hint=f"use {' or '.join(forms)}",
    )
