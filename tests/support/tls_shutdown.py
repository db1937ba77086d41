"""A pytest plugin that finishes the TLS shutdowns that are still in progress when an event loop ends.

Closing a TLS connection only starts its shutdown: asyncio keeps the socket until the peer answers. Libraries such as
aiokafka do not wait for that. A daemon's loop lives on, but a test's loop may end first, and the socket's
ResourceWarning would then fail whichever test runs the next garbage collection. A connection that nobody has closed is
left alone, so it still fails a test.
"""

import asyncio
from asyncio.sslproto import SSLProtocol, SSLProtocolState

import pytest

CLOSING = (SSLProtocolState.FLUSHING, SSLProtocolState.SHUTDOWN)


@pytest.fixture(scope="session", autouse=True)
def _finish_tls_shutdowns():
    shutdown_asyncgens = asyncio.BaseEventLoop.shutdown_asyncgens  # `asyncio.Runner` calls it before it closes the loop

    async def shut_down(loop):
        await shutdown_asyncgens(loop)
        for transport in list(loop._transports.values()):
            protocol = transport.get_protocol()
            if isinstance(protocol, SSLProtocol) and protocol._state in CLOSING:
                transport.abort()  # closes the socket in the next iteration of the loop

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio.BaseEventLoop, "shutdown_asyncgens", shut_down)
        yield
