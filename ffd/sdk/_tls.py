"""The TLS settings of the SDK's connections."""

from __future__ import annotations

import ssl

from ffd.contexts import add_authority


def client_context(protocol: str) -> ssl.SSLContext:
    """Create a context that offers the ALPN `protocol`, and trusts the system's CAs, SSL_CERT_FILE and FFD_CA."""
    context = ssl.create_default_context()
    add_authority(context)
    context.set_alpn_protocols([protocol])
    return context
