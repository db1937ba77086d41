"""Certificates for servers on the loopback interface."""

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec


def write_certificate(path, host="server.test", addresses=("127.0.0.1",)):
    """Write a PEM file with a key and a self-signed certificate for `addresses` and `host`, and return the path."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name.from_rfc4514_string("CN=test")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(1), now + timedelta(1))
    names = [*(x509.IPAddress(ip_address(address)) for address in addresses), x509.DNSName(host)]
    builder = builder.add_extension(x509.SubjectAlternativeName(names), False)
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    path.write_bytes(private + builder.sign(key, hashes.SHA256()).public_bytes(pem))
    return path


def write_chain(path, ca_path):
    """Write a key and a certificate for 127.0.0.1, and the CA that signed it.

    Like those of plain `openssl` commands, neither certificate has a key usage or a key identifier.
    """
    now, pem = datetime.now(UTC), serialization.Encoding.PEM
    ca_key, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    ca_name = x509.Name.from_rfc4514_string("CN=test CA")

    def signed(name, subject_key, extension):
        public, serial = subject_key.public_key(), x509.random_serial_number()
        builder = x509.CertificateBuilder(ca_name, name, public, serial, now - timedelta(1), now + timedelta(1))
        return builder.add_extension(extension, False).sign(ca_key, hashes.SHA256()).public_bytes(pem)

    ca_path.write_bytes(signed(ca_name, ca_key, x509.BasicConstraints(True, None)))
    names = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    path.write_bytes(private + signed(x509.Name.from_rfc4514_string("CN=test"), key, names))
