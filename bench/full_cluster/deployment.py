"""Set up a team's daemon: Postgres, TLS, a token for each project, and quotas that add up to the cluster."""

import os
import sys
import urllib.request
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from unittest.mock import patch

import anyio.to_thread

from bench.daemon import Daemon, scratch
from bench.full_cluster.nodes import Nodes
from bench.full_cluster.runtime import RemoteRuntime
from bench.full_cluster.workload import PROJECTS, SECRET, SECRET_VALUE
from ffd.client.client import Client
from ffd.plugins.auth.tokens import add_token
from ffd.testing.postgres import PostgresServer, free_port

ROOT = Path(__file__).parents[2]
sys.path.append(str(ROOT / "tests"))  # for the package `support`
NODE_GPUS = 8
CALL_TIMEOUT_MS = 120_000  # a client retries for this long, which outlasts a restart
CONFIG = """
[daemon]
runtime = "remote"
store = "postgres"
pretend = "{nodes_count}x8:H100"
advertise = "{address}"
logs_dir = "{directory}/logs"
tls_cert = "{directory}/tls.pem"
tls_key = "{directory}/tls.pem"
tls_ca = "{directory}/ca.pem"
tokens_file = "{directory}/tokens.toml"
secret_keys_file = "{directory}/secret.keys"
[postgres]
dsn = "{dsn}"
[blobs]
url = "file://{directory}/blobs"
"""


class Deployment:
    """A running daemon and its clients.

    Attributes:
        admin: The client of an administrator.
        users: The client of each project's user, who has the project's name.
    """

    admin: Client

    def __init__(self, directory: Path) -> None:
        self.config = directory / "ffd.toml"
        self.address = f"grpcs://127.0.0.1:{free_port()}"
        self.daemon = Daemon(directory, "--config", str(self.config), "--listen", self.address)
        self.users: dict[str, Client] = {}
        self.admin_token = add_token(directory / "tokens.toml", "admin", ["*"], admin=True)

    async def metrics(self) -> dict[str, float]:
        """Return the daemon's Prometheus metrics."""
        url = f"{self.address.replace('grpcs', 'https')}/metrics"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {self.admin_token}"})

        def read() -> str:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
                return str(response.read(), "utf-8")

        lines = (await anyio.to_thread.run_sync(read)).splitlines()
        return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines if line[0] != "#")}


@asynccontextmanager
async def deployed(nodes: Nodes, nodes_count: int, settings: str = "") -> AsyncIterator[Deployment]:
    """Run a daemon for `nodes`. `settings` holds further tables for its configuration file."""
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(scratch()))
        postgres = PostgresServer()
        stack.callback(postgres.remove)
        postgres.start()
        site, dsn = Deployment(directory), await postgres.new_database("ffd")
        text = CONFIG.format(directory=directory, nodes_count=nodes_count, address=site.address, dsn=dsn)
        site.config.write_text(text + settings)
        stack.enter_context(patch.dict(os.environ, _write_files(directory)))
        await stack.enter_async_context(nodes.serving(directory))
        stack.callback(site.daemon.stop)
        await site.daemon.start()

        async def connect(token: str) -> Client:
            client = await Client.connect(site.address, token=token, timeout_ms=CALL_TIMEOUT_MS)
            client.set_reconnect_timeout(CALL_TIMEOUT_MS)
            return await stack.enter_async_context(client)

        site.admin = await connect(site.admin_token)
        quota = {"nominal": nodes_count * NODE_GPUS // len(PROJECTS), "borrow_max": None}
        for project in PROJECTS:
            await site.admin.set_quota(project, {"gpus": quota})
            site.users[project] = await connect(add_token(directory / "tokens.toml", project, [project], admin=False))
            await site.users[project].set_secret(SECRET, SECRET_VALUE, project=project)
        yield site


def _write_files(directory: Path) -> dict[str, str]:
    """Write the keys and the runtime's entry point, and return the environment variables that refer to them."""
    from support.servers.certificates import write_certificate

    pem = write_certificate(directory / "tls.pem").read_text()
    (directory / "ca.pem").write_text(pem[pem.index("-----BEGIN CERTIFICATE") :])
    (directory / "secret.keys").touch(0o600)
    (directory / "secret.keys").write_text(os.urandom(32).hex())
    (directory / "logs").mkdir()
    (directory / "blobs").mkdir()
    package = directory / "plugins" / "remote_runtime-1.dist-info"
    package.mkdir(parents=True)
    (package / "METADATA").write_text("Name: remote-runtime\nVersion: 1\n")
    entry_point = f"remote = {RemoteRuntime.__module__}:{RemoteRuntime.__name__}"
    (package / "entry_points.txt").write_text(f"[ffd.runtime]\n{entry_point}\n")
    paths = filter(None, (os.environ.get("PYTHONPATH"), str(ROOT), str(package.parent)))
    return {"PYTHONPATH": os.pathsep.join(paths), "SSL_CERT_FILE": str(directory / "ca.pem")}
