"""Real object storage servers, each with one bucket.

Garage enforces the checksum of a presigned upload, and so takes direct uploads unless there is a quota. SeaweedFS
ignores that checksum, and this release of MinIO lets a trailer replace it.

SeaweedFS can take 20 s to start, so tests that need any S3 server use MinIO.
"""

import json
from datetime import timedelta
from pathlib import Path

import obstore
from obstore.exceptions import BaseError
from obstore.store import S3Store

from support.servers.lifecycle import Server, accepts_connections, free_ports, from_conda_forge, installed, run

BUCKET, KEY, SECRET, REGION = "ffd-tests", "test", "test-secret", "us-east-1"  # MinIO rejects a short secret
GARAGE_KEYS = {"access_key_id": "GK" + "1" * 24, "secret_access_key": "2" * 64}
GARAGE_CONFIG = """
metadata_dir = "meta"
data_dir = "data"
replication_factor = 1
compression_level = "none"
block_size = "8M"
rpc_bind_addr = "127.0.0.1:{rpc_port}"
rpc_public_addr = "127.0.0.1:{rpc_port}"
rpc_secret = "{secret}"
s3_api = {{s3_region = "{region}", api_bind_addr = "127.0.0.1:{port}"}}
"""
MINIO_CONSOLE_PORT = 13_333  # MinIO refuses to serve on it, even if its console is off.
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
        except BaseError, OSError:
            return False
        return True


class MinioServer(S3Server):
    def __init__(self, directory):
        home = installed("minio", "bin/minio", lambda path: from_conda_forge(path, "minio-server=2025.01.20.14.49.07"))
        self.port = next(port for port in free_ports(2) if port != MINIO_CONSOLE_PORT)
        self.endpoint = f"http://127.0.0.1:{self.port}"
        (directory / "data" / BUCKET).mkdir(parents=True, exist_ok=True)
        command = [
            home / "bin/minio",
            "server",
            "--quiet",
            "--certs-dir=certs",
            f"--address=127.0.0.1:{self.port}",
            "data",
        ]
        env = {
            "MINIO_ROOT_USER": KEY,
            "MINIO_ROOT_PASSWORD": SECRET,
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        }
        Server.__init__(self, command, directory, self._accepts_writes, env=env)


class GarageServer(S3Server):
    def __init__(self, directory):
        home = installed("garage", "bin/garage", lambda path: from_conda_forge(path, "garage=2.2.0"))
        self.port, rpc_port = free_ports(2)
        self.endpoint, self._program = f"http://127.0.0.1:{self.port}", [home / "bin/garage", "--config=garage.toml"]
        directory.mkdir(parents=True, exist_ok=True)
        config = GARAGE_CONFIG.format(port=self.port, rpc_port=rpc_port, secret="3" * 64, region=REGION)
        (directory / "garage.toml").write_text(config)
        command, env = [*self._program, "server"], {"RUST_LOG": "error"}
        Server.__init__(self, command, directory, lambda: all(map(accepts_connections, (self.port, rpc_port))), env=env)

    def __enter__(self):
        self.start()
        node, key = (self.directory / "meta/node_key.pub").read_bytes().hex(), GARAGE_KEYS["access_key_id"]
        try:
            for step in (
                f"layout assign --zone=z --capacity=100G {node}",
                "layout apply --version=1",
                f"key import --yes {key} {GARAGE_KEYS['secret_access_key']}",
                f"bucket create {BUCKET}",
                f"bucket allow --read --write --key={key} {BUCKET}",
            ):
                run(*self._program, *step.split(), cwd=self.directory)
        except BaseException:
            self.kill()
            raise
        return self

    def _config(self):
        return {**super()._config(), **GARAGE_KEYS}


def garage_server(directory):
    """Return a Garage server that runs inside a `with` block, and keeps its data below `directory`."""
    return GarageServer(Path(directory) / "garage")


def minio_server(directory):
    """Return a MinIO server that runs inside a `with` block, and keeps its data below `directory`."""
    return MinioServer(Path(directory) / "minio")


def s3_server(directory):
    """Return a server that runs inside a `with` block, and keeps its data below `directory`."""
    return S3Server(Path(directory) / "s3")
