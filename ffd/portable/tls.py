"""The checks that ffd's clients apply to a server's certificate."""

from __future__ import annotations

import ssl


def default_context(cafile: str | None = None, cadata: str | None = None) -> ssl.SSLContext:
    """Return a context that verifies the chain, the dates and the host name. Without CAs, it trusts the system's.

    Python 3.13 and newer also demand extensions that many private CAs lack, such as the key usage, which
    `openssl req -x509` leaves out. curl and kubectl accept these CAs, and so does ffd on every version of Python.
    """
    context = ssl.create_default_context(cafile=cafile, cadata=cadata)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
