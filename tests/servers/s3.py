"""A real object storage server (SeaweedFS), with one bucket."""

from __future__ import annotations

import json
from datetime import timedelta
from pathlib import Path

import obstore
from obstore.exceptions import BaseError
from obstore.store import S3Store

from servers.lifecycle import Server, accepts_connections, free_ports, from_conda_forge, installed

BUCKET, KEY, SECRET, REGION = "ffd-tests", "test", "test", "us-east-1"
PORT_OPTIONS = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]


class S3Server(Server):
    def __init__(self, directory):
        home = installed("seaweedfs", "bin/weed", lambda path: from_conda_forge(path, "seaweedfs=4.18"))
        ports = free_ports(len(PORT_OPTIONS))
        self.port, self.endpoint = ports[0], f"http://127.0.0.1:{ports[0]}"
        directory.mkdir(parents=True, exist_ok=True)
        user = {"name": "test", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [user]}))
        command = [
            home / "bin/weed", "-logtostderr", "server", f"-dir={directory}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
            "-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=64", "-volume.max=200",
            "-filer.localSocket=filer.sock", "-s3", "-s3.config=s3.json", "-s3.localSocket=s3.sock",
            "-s3.port.iceberg=0", *(f"-{option}={port}" for option, port in zip(PORT_OPTIONS, ports, strict=True)),
        ]  # fmt: skip
        super().__init__(command, directory, self._accepts_writes)

    def settings(self, prefix="blobs"):
        """Return the `[blobs]` table for this server."""
        return {"url": f"s3://{BUCKET}/{prefix}", **self._config()}

    def client(self, **options):
        """Return an obstore client for the whole bucket."""
        return S3Store(BUCKET, config=self._config(), client_options={"allow_http": True}, **options)

    def _config(self):
        # Always give the endpoint and keys. Without them, clients look for a cloud provider's metadata service.
        return {"endpoint": self.endpoint, "region": REGION, "access_key_id": KEY, "secret_access_key": SECRET}

    def _accepts_writes(self):
        """Write two objects. The first creates the bucket, and the second can take 13 s while the server settles."""
        if not accepts_connections(self.port):
            return False
        retries = {"max_retries": 0, "retry_timeout": timedelta(seconds=30)}
        try:
            for _ in range(2):
                obstore.put(self.client(retry_config=retries), "ready", bytes(100_000))
        except (BaseError, OSError):
            return False
        return True


def s3_server(directory):
    """Return a server that runs inside a `with` block, and keeps its data below `directory`."""
    return S3Server(Path(directory) / "s3")
