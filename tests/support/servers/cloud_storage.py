"""Emulators of Azure Blob Storage and Google Cloud Storage, each with one bucket.

Always give a client the emulator's `keys`, and the `endpoints` of a token service. To sign a URL without a private key,
Google's client calls a fixed address, so only tasks, which sign none, may be tested with GKE's identity.
"""

import base64
import hmac
import json
import os
import shutil
from collections.abc import Callable
from contextlib import contextmanager
from types import SimpleNamespace
from typing import NamedTuple
from urllib.parse import urlencode

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from support.servers.lifecycle import Server, accepts_connections, free_ports, installed, run
from support.servers.s3 import BUCKET
from support.servers.token_service import forward, http_server

ACCOUNT, ACCOUNT_KEY = "account", b"test-secret"
AZURITE = "node_modules/azurite/dist/src/blob/main.js"


class Emulator(NamedTuple):
    """A running server. `variables` locate it behind an address, and `relay` passes it an authorized request."""

    root: str
    address: str
    keys: dict[str, str]
    variables: Callable[[str], dict[str, str]]
    relay: Callable
    path: str = ""

    def settings(self, prefix="blobs"):
        return {"url": f"{self.root}/{prefix}", "endpoint": self.address + self.path}

    @property
    def env(self):
        return self.variables(self.address) | self.keys


def install_azurite():
    if not shutil.which("node"):
        pytest.skip("Azurite needs Node.js, which is not on the PATH")
    command = ("npm", "install", "azurite@3.38.0", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix")
    return installed("azurite", AZURITE, lambda path: run(*command, path)) / AZURITE


def install_fake_gcs():
    def build(path):
        env = {**os.environ, "CGO_ENABLED": "0", "GOBIN": str(path / "bin")}
        run("go", "install", "github.com/fsouza/fake-gcs-server@v1.56.1", env=env)

    return installed("fake-gcs-server", "bin/fake-gcs-server", build) / "bin/fake-gcs-server"


def account_sas():
    """Return a token that allows everything in Azurite's account, except obstore's deletions.

    Azurite answers those with the status 500, because it has no rule for such a token in a container's batch request.
    """
    fields = {"sp": "rwdlac", "ss": "b", "srt": "sco", "st": "", "se": "2099-01-01T00:00:00Z", "sip": "", "spr": ""}
    fields["sv"] = "2019-12-12"
    signature = hmac.digest(ACCOUNT_KEY, "\n".join((ACCOUNT, *fields.values(), "")).encode(), "sha256")
    return urlencode({name: value for name, value in fields.items() if value} | {"sig": base64.b64encode(signature)})


def container_sas():
    """Return a token that allows everything in Azurite's container."""
    fields = {"sp": "racwdl", "se": "2099-01-01T00:00:00Z", "sv": "2019-12-12", "sr": "c"}
    text = "{sp}\n\n{se}\n/blob/{}/{}\n\n\n\n{sv}\n{sr}\n\n\n\n\n\n".format(ACCOUNT, BUCKET, **fields)
    return urlencode(fields | {"sig": base64.b64encode(hmac.digest(ACCOUNT_KEY, text.encode(), "sha256"))})


@contextmanager
def azurite(directory):
    program, port, key = install_azurite(), free_ports(1)[0], base64.b64encode(ACCOUNT_KEY).decode()
    options = f"--blobHost 127.0.0.1 --blobPort {port} --disableTelemetry --inMemoryPersistence --silent".split()

    def relay(request):
        request.headers = {name: value for name, value in request.headers.items() if name.lower() != "authorization"}
        request.path += ("&" if "?" in request.path else "?") + account_sas()
        return forward(request, port)

    def variables(address):
        return {"AZURE_STORAGE_ACCOUNT_NAME": ACCOUNT, "AZURE_STORAGE_ENDPOINT": f"{address}/{ACCOUNT}"}

    env = {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{key}", "APPLICATION_INSIGHTS_NO_STATSBEAT": "true"}
    with Server(["node", program, *options], directory / "azurite", lambda: accepts_connections(port), env=env):
        creation = SimpleNamespace(command="PUT", path=f"/{ACCOUNT}/{BUCKET}?restype=container", body=b"", headers={})
        assert relay(creation)[0] == 201
        keys = {"AZURE_STORAGE_ACCOUNT_KEY": key}
        yield Emulator(f"az://{BUCKET}", f"http://127.0.0.1:{port}", keys, variables, relay, f"/{ACCOUNT}")


@contextmanager
def fake_gcs(directory):
    """Run fake-gcs-server, which checks no credentials and has no multipart uploads.

    It takes a PUT of the XML API only with a signed URL, and then omits the ETag. A proxy makes up for both.
    """
    program, port = install_fake_gcs(), free_ports(1)[0]
    (directory / "gcs/data" / BUCKET).mkdir(parents=True)
    options = f"-scheme http -host 127.0.0.1 -port {port} -public-host 127.0.0.1 -backend memory -data data".split()

    def relay(request):
        if request.command == "PUT" and "?" not in request.path:
            request.path += "?X-Goog-Algorithm=none"
        status, headers, body = forward(request, port)
        return status, {"etag": '"0"', **headers}, body

    pem = rsa.generate_private_key(65537, 2048).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    key = json.dumps({"private_key": pem.decode(), "private_key_id": "1", "client_email": "ffd@example.test"})
    with Server([program, *options], directory / "gcs", lambda: accepts_connections(port)), http_server(relay) as url:
        keys = {"GOOGLE_SERVICE_ACCOUNT_KEY": key}
        yield Emulator(f"gs://{BUCKET}", url, keys, lambda address: {"GOOGLE_BASE_URL": address}, relay)
