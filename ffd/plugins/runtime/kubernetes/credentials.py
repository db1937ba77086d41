"""Create a daemon's certificate, first tokens and keys in a Secret. The Helm chart runs this module as a Job.

    python3 -m ffd.plugins.runtime.kubernetes.credentials SECRET CONFIGMAP HOST...

An existing Secret is never changed. Because the chart does not render it, no upgrade, rollback or GitOps sync can
replace the keys, and Helm's history does not contain them. The ConfigMap gets a copy of the CA certificate.
"""

import argparse
import asyncio
import base64
import hashlib
import ipaddress
import secrets
import shlex
import sys
from datetime import UTC, datetime, timedelta
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from ffd.errors import FfdError
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused
from ffd.plugins.runtime.kubernetes.client.kubeconfig import find_access
from ffd.plugins.runtime.kubernetes.mark_map import MERGE_PATCH
from ffd.plugins.runtime.kubernetes.pod_client import API, collection

LIFETIME = timedelta(days=3650)
CLOCK_SKEW = timedelta(days=1)
FORWARDED_ADDRESS = "grpcs://localhost:7443"  # where `kubectl port-forward` listens
TOKENS = {
    "admin-token": ("admin", 'admin = true\npermissions = ["admin", "exec"]'),
    "metrics-token": ("prometheus", 'permissions = ["read"]'),
}
PEM = serialization.Encoding.PEM


def generate(hosts: list[str]) -> dict[str, str]:
    """Return the files of a new Secret, with a certificate for `hosts` and for loopback."""
    files = _certificate_files(hosts)
    files["tokens.toml"] = ""
    for key, (user, permission) in TOKENS.items():  # in the format of `ffd.plugins.auth.tokens`
        files[key] = f"ffd_{secrets.token_urlsafe(32)}"
        digest = hashlib.sha256(files[key].encode()).hexdigest()
        files["tokens.toml"] += f'[[token]]\nname = "{user}"\nsha256 = "{digest}"\nprojects = ["*"]\n{permission}\n\n'
    variables = {"FFD_ADDRESS": FORWARDED_ADDRESS, "FFD_TOKEN": files["admin-token"], "FFD_CA": files["ca.crt"]}
    files["env"] = "".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())
    return files | {name: secrets.token_urlsafe(32) + "\n" for name in ("token.keys", "secret.keys")}


def _certificate_files(hosts: list[str]) -> dict[str, str]:
    """Create a CA and a server certificate. The CA's key is discarded, so that nobody can issue further ones."""
    ca_key, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    now, serial = datetime.now(UTC), x509.random_serial_number
    # Clients may trust the CAs of several daemons, and find them by name.
    ca_name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"ffd CA {secrets.token_hex(4)}")])

    def start(name: x509.Name, subject_key: ec.EllipticCurvePrivateKey, is_ca: bool) -> x509.CertificateBuilder:
        public = subject_key.public_key()
        usage = x509.KeyUsage(
            digital_signature=True, key_cert_sign=is_ca, crl_sign=is_ca, content_commitment=False,
            key_encipherment=False, data_encipherment=False, key_agreement=False, encipher_only=False,
            decipher_only=False,
        )  # fmt: skip
        return (
            x509.CertificateBuilder(ca_name, name, public, serial())
            .not_valid_before(now - CLOCK_SKEW)
            .not_valid_after(now + LIFETIME)
            .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), critical=True)
            .add_extension(usage, critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False)
        )

    names = [*map(x509.DNSName, (*hosts, "localhost")), x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]
    server = (
        start(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "ffd")]), key, is_ca=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
    )
    return {
        "ca.crt": start(ca_name, ca_key, is_ca=True).sign(ca_key, hashes.SHA256()).public_bytes(PEM).decode(),
        "tls.crt": server.sign(ca_key, hashes.SHA256()).public_bytes(PEM).decode(),
        "tls.key": key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode(),
    }


async def ensure(api: Api, namespace: str, secret: str, config_map: str, hosts: list[str]) -> None:
    """Create the Secret unless it exists, and copy its CA certificate to the ConfigMap."""
    secrets_path, maps_path = (collection(API, namespace, kind) for kind in ("secrets", "configmaps"))
    is_new = await _create(api, secrets_path, {"metadata": {"name": secret}, "stringData": generate(hosts)})
    print(f"{'created' if is_new else 'kept'} the Secret {secret}")
    stored = await api.call("GET", f"{secrets_path}/{secret}", dict[str, Any])
    data = {"data": {"ca.crt": base64.b64decode(stored.get("data", {}).get("ca.crt", "")).decode()}}
    if not await _create(api, maps_path, {"metadata": {"name": config_map}, **data}):
        await api.call("PATCH", f"{maps_path}/{config_map}", dict[str, Any], data, MERGE_PATCH)


async def _create(api: Api, path: str, body: dict[str, Any]) -> bool:
    """Create an object, and return False if it already exists."""
    try:
        await api.call("POST", path, dict[str, Any], body)
    except Refused as error:
        if error.action != "done":
            raise
        return False
    return True


async def _run(arguments: argparse.Namespace) -> None:
    access = await find_access(arguments.kubeconfig, "")
    api = Api(access)
    try:
        await ensure(api, access.namespace, arguments.secret, arguments.config_map, arguments.hosts)
    finally:
        await api.close()


def main() -> None:
    parser = argparse.ArgumentParser(description="Create a daemon's credentials unless they exist.")
    parser.add_argument("--kubeconfig", default="", help="default: the pod's service account")
    parser.add_argument("secret")
    parser.add_argument("config_map")
    parser.add_argument("hosts", nargs="+")
    try:
        asyncio.run(_run(parser.parse_args()))
    except (FfdError, Refused) as error:
        sys.exit(f"cannot create the credentials: {error.message}")


if __name__ == "__main__":
    main()
