"""Split a daemon's TCP address, and find its HTTPS_PROXY. This module is part of the standalone SDK.

For example:

    address                      TLS   port   prefix   canonical form
    https://example.com/ffd/     yes   443    /ffd     grpcs://example.com:443/ffd
    grpcs://head:7443            yes   7443            grpcs://head:7443
    localhost:7443               no    7443            grpc://localhost:7443
"""

from __future__ import annotations

import os
import re
from typing import NamedTuple

FORMS = "use https://HOST[:PORT][/PREFIX], grpcs://HOST:PORT, grpc://HOST:PORT or unix:PATH"
DEFAULT_PORTS = {"grpc": 80, "http": 80, "grpcs": 443, "https": 443}
_URL = re.compile(
    r"(?:(?P<scheme>[a-z]+)://)?(?:\[(?P<six>[0-9A-Fa-f:.]+)\]|(?P<host>[\w.-]+))(?::(?P<port>[0-9]{1,5}))?"
    r"(?P<prefix>(?:/(?!\.\.?(?:/|$))[A-Za-z0-9._~-]+)*)/?"
)


class Endpoint(NamedTuple):
    """A daemon's TCP address. `prefix` is "" or starts with a slash, and precedes the path of every request."""

    scheme: str
    host: str
    port: int
    prefix: str = ""

    @property
    def is_tls(self) -> bool:
        return self.scheme in ("grpcs", "https")

    @property
    def host_and_port(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def authority(self) -> str:
        """The value of the Host header. It omits a default port, with which some proxies would not find the route."""
        return self.host_and_port.removesuffix(f":{DEFAULT_PORTS[self.scheme]}")


def split_address(text: str) -> Endpoint | None:
    """Return the parts of a TCP address, or None for a Unix socket or an invalid address."""
    match = None if text.startswith("unix:") else _URL.fullmatch(text)
    if match is None or not (match["scheme"] or match["port"]):
        return None
    scheme = match["scheme"] or "grpc"
    if scheme not in DEFAULT_PORTS or int(match["port"] or 0) > 65_535:
        return None
    return Endpoint(scheme, match["six"] or match["host"], int(match["port"] or DEFAULT_PORTS[scheme]), match["prefix"])


def endpoint_of(text: str) -> Endpoint:
    """Return the parts of a TCP address, or raise `OSError`, as connecting to it would."""
    if (endpoint := split_address(text)) is None:
        raise OSError(f"invalid address; {FORMS}")
    return endpoint


def prefix_of(text: str) -> str:
    return endpoint.prefix if (endpoint := split_address(text)) else ""


def canonical_address(text: str) -> str:
    """Return one spelling for all forms of a TCP address. Any other text is returned unchanged."""
    if (endpoint := split_address(text)) is None:
        return text
    return f"{'grpcs' if endpoint.is_tls else 'grpc'}://{endpoint.host_and_port}{endpoint.prefix}"


def is_tls(text: str) -> bool:
    return text.startswith(("grpcs://", "https://"))


def forward_proxy(endpoint: Endpoint) -> str:
    """Return the value of HTTPS_PROXY if it applies to `endpoint`, or "".

    It applies only to `https://`, because other addresses have always been reached directly.
    """
    proxy = os.environ.get("https_proxy", os.environ.get("HTTPS_PROXY", ""))
    if endpoint.scheme != "https" or not proxy:
        return ""
    import ipaddress  # imported lazily because few clients have a proxy
    import urllib.request

    exceptions = os.environ.get("no_proxy", os.environ.get("NO_PROXY", ""))
    for network in ("127.0.0.0/8", "::1", *exceptions.split(",")):
        try:
            if ipaddress.ip_address(endpoint.host) in ipaddress.ip_network(network.strip(), strict=False):
                return ""
        except ValueError:  # one of the two is a name
            continue
    is_excepted = urllib.request.proxy_bypass_environment(endpoint.host_and_port, {"no": exceptions})  # type: ignore[attr-defined]
    return "" if is_excepted or endpoint.host.lower() == "localhost" else proxy
