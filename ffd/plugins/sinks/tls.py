"""TLS for the connections of sinks."""

import asyncio
import ssl

from ffd.errors import Unavailable
from ffd.plugins.event_sink import SinkSettings
from ffd.portable.tls import default_context


async def tls_context(settings: SinkSettings) -> ssl.SSLContext | None:
    """Return a context that verifies the server, or None if the URL does not ask for TLS."""
    return await asyncio.to_thread(_load, settings) if settings.uses_tls else None


def _load(settings: SinkSettings) -> ssl.SSLContext:
    try:
        context = default_context(cafile=settings.tls_ca or None)
        if settings.tls_cert:  # the empty password prevents a prompt on the terminal
            context.load_cert_chain(settings.tls_cert, settings.tls_key or None, password="")
    except OSError as error:
        files = ", ".join(filter(None, (settings.tls_ca, settings.tls_cert, settings.tls_key)))
        raise Unavailable(f"cannot load the TLS files {files}: {error.strerror}") from None
    return context
