"""ffd's clients accept a private CA without the extensions that Python demands by default, and still verify it."""

import asyncio
import ssl
from contextlib import suppress

import pytest
from grpclib.config import Configuration
from support.servers.certificates import write_chain

from ffd.client.channel import DaemonChannel
from ffd.plugins.event_sink import SinkSettings
from ffd.plugins.runtime.kubernetes.client import kubeconfig
from ffd.plugins.sinks.tls import tls_context
from ffd.portable import oauth, tcp
from ffd.protocol.address import parse_address
from ffd.sdk.http.tls import client_context


async def client_side(client, ca_path):
    match client:
        case "sdk":
            return client_context("h2")
        case "cli":
            return DaemonChannel(parse_address("grpcs://127.0.0.1:1"), Configuration(), None, tcp.SESSION)._ssl
        case "login":
            return oauth._tls_context(str(ca_path))
        case "sink":
            return await tls_context(SinkSettings(name="a", kind="webhook", url="https://a", tls_ca=str(ca_path)))
        case "kubernetes":
            return kubeconfig._tls(ca_path.read_bytes(), b"", b"", False)


def shake_hands(context, server_path, host="127.0.0.1"):
    server_side = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server_side.load_cert_chain(server_path)
    requests, responses = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(responses, requests, server_hostname=host)
    for side in (client, server_side.wrap_bio(requests, responses, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()


@pytest.mark.parametrize("client", ["sdk", "cli", "login", "sink", "kubernetes"])
def test_a_plain_ca_is_trusted_only_for_what_it_signed(client, tmp_path, monkeypatch):
    write_chain(tmp_path / "server.pem", tmp_path / "ca.pem")
    write_chain(tmp_path / "other.pem", tmp_path / "other-ca.pem")
    monkeypatch.setenv("FFD_CA", (tmp_path / "ca.pem").read_text())
    context = asyncio.run(client_side(client, tmp_path / "ca.pem"))

    shake_hands(context, tmp_path / "server.pem")
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        shake_hands(context, tmp_path / "server.pem", "127.0.0.2")
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(context, tmp_path / "other.pem")
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(ssl.create_default_context(cafile=tmp_path / "ca.pem"), tmp_path / "server.pem")
