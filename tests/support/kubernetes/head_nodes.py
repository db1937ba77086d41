"""Add two head nodes, Postgres and a user's laptop to the cluster of `real_nodes`.

The head nodes and the laptop each have a network namespace, and the cluster's namespace routes between them. The
daemons are set up as in docs/how-to/high-availability.md, with one DNS name for both and the Helm chart's lease.
"""

import base64
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from ffd.testing.postgres import FAST, PASSWORD, USER, PostgresServer
from support.forked_cli import run_ffd
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.images import PYTHON, SIDECAR
from support.kubernetes.kubelet_scripts import CONFIG, volume
from support.kubernetes.real_nodes import GATEWAY, real_cluster
from support.kubernetes.shared_cluster import apply
from support.servers.certificates import write_certificate
from support.servers.firewall import Host
from support.waiting import eventually


def _machine(number: int) -> Host:
    address = f"10.99.100.{number}"
    return Host(address, ("nsenter", f"--net=/run/netns/{address}"))


HEADS, LAPTOP = (_machine(1), _machine(2)), _machine(3)
ROUTER, API_SERVER, DATABASE = Host(GATEWAY), Host("10.99.0.3"), Host("10.99.0.4")
PODS = Host("10.99.1.0/24"), Host("10.99.2.0/24")
KUBELETS = Host("127.0.0.0/8", port=10250)
KUBELET_CLIENT = Host("127.0.0.1")  # the API server, as the kubelets see it
NAME, PORT = "heads", 7443
SETTINGS = """
[daemon]
runtime = "kubernetes"
store = "postgres"
state_dir = "{address}"
listen = ["unix:/run/{address}.sock", "grpcs://{address}:{port}"]
advertise_to_clients = "grpcs://{address}:{port}"
advertise_to_tasks = "grpcs://{name}:{port}"
lease_ttl_ms = "30s"
logs_dir = "logs"
tls_cert = "tls.crt"
tls_ca = "tls.crt"
tls_key = "tls.key"
tokens_file = "tokens.toml"
token_keys_file = "token.keys"
secret_keys_file = "secret.keys"
[blobs]
url = "file://{directory}/blobs"
[retention]
success_ms = 0
failure_ms = 0
[postgres]
dsn_file = "dsn"
[kubernetes]
kubeconfig = "{directory}/kubeconfig"
namespace = "ffd"
image = "{image}"
sidecar_image = "{sidecar_image}"
claims = ["runs"]
"""
FFD = (sys.executable, "-m", "ffd.cli.main")


class HeadNodes:
    """The two daemons."""

    def __init__(self, plane: ControlPlane, directory: Path, dsn: str) -> None:
        self.plane, self._directory = plane, directory
        self._daemons: dict[Host, subprocess.Popen[bytes]] = {}
        plane.write_daemon_kubeconfig(directory / "kubeconfig")
        pem = write_certificate(directory / "tls.key", NAME, [head.address for head in HEADS]).read_text()
        files = {"dsn": dsn, "tls.key": pem, "tls.crt": pem[pem.index("-----BEGIN CERTIFICATE") :]}
        files |= {name: base64.b64encode(os.urandom(32)).decode() for name in ("token.keys", "secret.keys")}
        for head in HEADS:
            own = SETTINGS.format(
                address=head.address, name=NAME, port=PORT, directory=directory, image=PYTHON, sidecar_image=SIDECAR
            )
            files[f"{head.address}.toml"] = own
        for name, text in files.items():
            (directory / name).write_text(text)
            (directory / name).chmod(0o600)
        for name in ("logs", "blobs"):
            (directory / name).mkdir()
        output = _ffd("daemon", "token", "user", "--admin", "--config", directory / f"{HEADS[0].address}.toml")
        self._token = next(word for word in output.split() if word.startswith("ffd_"))

    def start(self, head: Host) -> None:
        command = [*head.enter, *FFD, "daemon", "run", "--config", f"{head.address}.toml"]
        with open(self._directory / f"{head.address}.log", "ab") as log:
            self._daemons[head] = subprocess.Popen(command, cwd=self._directory, stdout=log, stderr=log)

    def kill(self, head: Host) -> None:
        daemon = self._daemons.pop(head)
        daemon.kill()
        daemon.wait()

    def leader(self) -> Host:
        """Wait until a daemon leads, and return its host."""
        return eventually(lambda: next(filter(self._leads, self._daemons), None), what="a leader")

    def ffd(self, *arguments: object) -> str:
        """Run a command through the leader's Unix socket, which no fault cuts."""
        return _ffd("--address", f"unix:/run/{self.leader().address}.sock", *arguments)

    def laptop_command(self, *arguments: str) -> list[str]:
        variables = f"FFD_TOKEN={self._token}", f"SSL_CERT_FILE={self._directory}/tls.crt"
        return [*LAPTOP.enter, "env", *variables, *FFD, "--address", f"grpcs://{NAME}:{PORT}", *arguments]

    def _leads(self, head: Host) -> bool:
        assert self._daemons[head].poll() is None, (self._directory / f"{head.address}.log").read_text()[-3000:]
        status = run_ffd("--address", f"unix:/run/{head.address}.sock", "daemon", "status", "-o", "json").stdout
        return bool(status) and json.loads(status).get("role") == "leader"


@contextmanager
def head_nodes(directory: Path) -> Iterator[HeadNodes]:
    """Start everything, with the first head node as the leader. The process must be in its own Linux namespaces."""
    _connect_hosts()
    database = PostgresServer(*FAST, f"listen_addresses={DATABASE.address}")
    try:
        with (database.directory / "data/pg_hba.conf").open("a") as rules:
            rules.writelines(f"host all all {head.address}/32 scram-sha-256\n" for head in HEADS)
        database.start()
        with real_cluster(directory, 2, control_plane=partial(ControlPlane, address=API_SERVER.address)) as plane:
            plane.kubectl("apply", "-k", str(CONFIG))
            plane.kubectl("wait", "--for=create", "--timeout=120s", "-n", "ffd", "serviceaccount/default")
            apply(plane, *volume(directory))
            _publish_name(plane, directory)
            dsn = f"postgres://{USER}:{PASSWORD}@{DATABASE.address}:{database.port}/postgres"
            heads = HeadNodes(plane, directory, dsn)
            heads.start(HEADS[0])
            heads.leader()
            heads.start(HEADS[1])
            yield heads
    finally:
        database.remove()


def _connect_hosts() -> None:
    ROUTER.run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
    ROUTER.run("ip", "link", "set", "lo", "up")
    for server in (API_SERVER, DATABASE):
        ROUTER.run("ip", "address", "add", f"{server.address}/32", "dev", "lo")
    for number, host in enumerate((*HEADS, LAPTOP)):
        outside = (
            f"netns add {host.address}",
            f"link add host{number} up type veth peer name eth0 netns {host.address}",
            f"route add {host.address} dev host{number}",
        )
        inside = (
            "link set lo up",
            "link set eth0 up",
            f"address add {host.address}/32 dev eth0",
            f"route add 10.99.0.0/16 via {GATEWAY} dev eth0 onlink",
        )
        ROUTER.run("ip", "-batch", "-", input="\n".join(outside))
        host.run("ip", "-batch", "-", input="\n".join(inside))


def _publish_name(plane: ControlPlane, directory: Path) -> None:
    """Let NAME resolve to both head nodes: in pods through a headless Service, and elsewhere through /etc/hosts."""
    metadata = {"name": NAME, "namespace": "ffd", "labels": {"kubernetes.io/service-name": NAME}}
    ports = [{"name": "api", "port": PORT}]
    service = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": metadata,
        "spec": {"clusterIP": "None", "ports": ports},
    }
    endpoints = {
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata, "addressType": "IPv4",
        "ports": ports, "endpoints": [{"addresses": [head.address], "conditions": {"ready": True}} for head in HEADS],
    }  # fmt: skip
    apply(plane, service, endpoints)
    names = "".join(f"{head.address} {NAME}\n" for head in HEADS)
    (directory / "hosts").write_text(names + Path("/etc/hosts").read_text())
    ROUTER.run("mount", "--bind", directory / "hosts", "/etc/hosts")


def _ffd(*arguments: object) -> str:
    done = run_ffd(*arguments)
    assert done.returncode == 0, f"{arguments} exited with {done.returncode}: {done.stdout}{done.stderr}"
    return done.stdout
