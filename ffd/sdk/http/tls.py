"""The TLS settings of the SDK's connections."""

from __future__ import annotations

import os
import ssl
from functools import lru_cache

from ffd.portable.contexts import add_authority
from ffd.portable.tls import default_context


def client_context(protocol: str) -> ssl.SSLContext:
    """Return a context that offers the ALPN `protocol`, and trusts the system's CAs, SSL_CERT_FILE and FFD_CA.

    Loading the CAs takes tens of milliseconds, so all connections share the context until one of those changes.
    """
    paths = ssl.get_default_verify_paths()
    return _create_context(protocol, (os.environ.get("FFD_CA"), _version(paths.cafile), _version(paths.capath)))


@lru_cache(maxsize=4)
def _create_context(protocol: str, authorities: object) -> ssl.SSLContext:
    context = default_context()
    add_authority(context)
    context.set_alpn_protocols([protocol])
    return context


def _version(path: str | None) -> object:
    try:
        status = os.stat(path or "")
    except OSError:
        return None
    return path, status.st_ino, status.st_mtime_ns, status.st_size
