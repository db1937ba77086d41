"""Mutual TLS between the daemon and its workers.

Both sides present the same self-signed certificate and trust no other. A peer thus proves that it can read the user's
private key file, which keeps out the other users of the login and compute nodes.
"""

import datetime
import os
import ssl

from ffd.host.atomic_file import replace_file

HANDSHAKE_S = 20.0
LIFE = datetime.timedelta(days=36_500)


def context(path: str, *, is_server: bool) -> ssl.SSLContext:
    result = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    result.minimum_version = ssl.TLSVersion.TLSv1_3
    result.check_hostname = False
    result.verify_mode = ssl.CERT_REQUIRED
    result.load_cert_chain(path)
    result.load_verify_locations(path)
    return result


def create_key(path: str) -> None:
    """Create the key file unless it exists."""
    if os.path.exists(path):
        return
    from cryptography import x509  # a slow import, which workers do not need
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "ffd")])
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), x509.random_serial_number(), now - datetime.timedelta(days=1), now + LIFE
    )
    certificate = builder.add_extension(x509.BasicConstraints(True, None), critical=True).sign(key, hashes.SHA256())
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    replace_file(path, certificate.public_bytes(Encoding.PEM) + private, durable=True, mode=0o600)
