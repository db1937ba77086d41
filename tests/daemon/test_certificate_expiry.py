"""An expiring certificate is announced 30 days ahead."""

import os
import re
import time
from datetime import UTC, datetime, timedelta

import aiohttp
import anyio
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd
from support.servers.lifecycle import free_ports

from ffd.daemon.backend.certificate_warnings import expiry_warnings
from ffd.host.config.settings import DaemonSettings

KEY = ec.generate_private_key(ec.SECP256R1())


def pem(days, subject="ca"):
    """Return a certificate from the issuer `ca` that has this many days left."""
    now = datetime.now(UTC)
    names = [x509.Name.from_rfc4514_string(f"CN={name}") for name in ("ca", subject)]
    builder = x509.CertificateBuilder(*names, KEY.public_key(), 1, now - timedelta(365), now + timedelta(days))
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), False)
    return builder.sign(KEY, hashes.SHA256()).public_bytes(Encoding.PEM)


CASES = {
    "in time": (pem(31, "ffd"), pem(31), []),
    "expiring": (pem(29, "ffd"), pem(99), ["cert expires"]),
    "expired": (pem(-1, "ffd"), pem(29), ["ca expires", "cert expired"]),
    "an intermediate": (pem(99, "ffd") + pem(9, "middle"), pem(99), ["cert expires"]),
    "a replaced CA": (pem(99, "ffd"), pem(-1) + pem(99), []),
    "an old unrelated CA": (pem(99, "ffd"), pem(-1, "other") + pem(99), []),
    "a new unrelated CA": (pem(99, "ffd"), pem(99, "other") + pem(9), ["ca expires"]),
    "a half-written file": (pem(1)[:99], pem(9), ["ca expires"]),
}


@pytest.mark.parametrize(("chain", "authorities", "expected"), CASES.values(), ids=CASES)
def test_only_the_certificates_in_use_count(tmp_path, chain, authorities, expected):
    (tmp_path / "cert").write_bytes(chain)
    (tmp_path / "ca").write_bytes(authorities)
    settings = DaemonSettings(tls_cert=f"{tmp_path}/cert", tls_ca=f"{tmp_path}/ca")
    assert re.findall(r"\w+ expire[sd]", str(expiry_warnings(settings, time.time()))) == expected


@pytest.mark.full
@pytest.mark.process
def test_a_daemon_reports_its_expired_certificate_until_it_is_renewed(tmp_path):
    cert, config = tmp_path / "cert", tmp_path / "ffd.toml"
    key = KEY.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    cert.write_bytes(key + pem(-1))
    (tmp_path / "tokens").touch(0o600)
    config.write_text(f'[daemon]\ntls_cert = "{cert}"\ntls_key = "{cert}"\ntokens_file = "{tmp_path}/tokens"\n')
    (port,) = free_ports(1)
    daemon = RealDaemon(tmp_path / "state", "--config", str(config), "--listen", f"grpcs://127.0.0.1:{port}")

    def ffd(*arguments, address=daemon.address):
        env = os.environ | {"FFD_ADDRESS": address, "FFD_STATE": str(daemon.state), "SSL_CERT_FILE": str(cert)}
        return run_ffd(*arguments, env=env, merges_stderr=True).stdout

    async def remaining_days():
        connector = aiohttp.UnixConnector(daemon.address.removeprefix("unix:"))
        async with aiohttp.ClientSession(connector=connector) as session:
            text = await (await session.get("http://localhost/metrics")).text()
        return round(float(re.search(r"^ffd_certificate_remaining_seconds (.*)", text, re.M)[1]) / 86_400)

    assert "expired on" in ffd("doctor", "--config", config)
    anyio.run(daemon.start)
    try:
        assert "ask the operator to renew" in ffd("ls", address=f"grpcs://localhost:{port}")
        assert "expired on" in ffd("daemon", "status")
        assert anyio.run(remaining_days) == -1
        cert.write_bytes(key + pem(90))
        assert "the certificate" not in ffd("daemon", "status")
        assert anyio.run(remaining_days) == 90
    finally:
        daemon.stop()
