"""Test the plugin that finishes TLS shutdowns."""

import asyncio
import gc
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.servers.certificates import write_certificate

pytestmark = pytest.mark.process


@pytest.mark.parametrize("is_closed", [True, False])
def test_only_a_closed_connection_to_a_silent_peer_is_released(tmp_path, is_closed):
    write_certificate(tmp_path / "server.pem")
    server_side = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_side.load_cert_chain(tmp_path / "server.pem")
    client_side = ssl.create_default_context(cafile=tmp_path / "server.pem")
    ours, theirs = socket.socketpair()

    async def connect():
        loop = asyncio.get_running_loop()
        tls, _ = await loop.create_connection(asyncio.Protocol, sock=ours, ssl=client_side, server_hostname="127.0.0.1")
        if is_closed:
            tls.close()
        return tls

    with ThreadPoolExecutor(1) as pool:
        peer = pool.submit(server_side.wrap_socket, theirs, server_side=True)
        tls = asyncio.run(connect())
    with peer.result():
        assert (ours.fileno() == -1) == is_closed
        if not is_closed:
            with pytest.warns(ResourceWarning):
                del tls
                gc.collect()
