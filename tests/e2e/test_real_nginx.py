"""The CLI, the Python client and tasks reach a real daemon through nginx, with TLS and a path prefix."""

import hashlib
import http.client
import json
import random
import socket
import ssl
import sys
from contextlib import closing
from types import SimpleNamespace

import anyio
import pytest
from support.e2e.exec_scenario import WAIT_S, Cli, check_exec_and_port_forward, finish
from support.e2e.harness import RealDaemon
from support.scripts import PYTHON
from support.servers.lifecycle import free_ports
from support.servers.nginx import SOURCE, Nginx

import ffd
from ffd.plugins.auth.tokens import digest
from ffd.sdk.blob_store.client import BlobClient

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

TOKEN = "token-of-ana"
PREFIX = "/Team/ffd"
IDLE_S = 5
SETTINGS = """
[daemon]
tokens_file = "{directory}/tokens.toml"
tls_ca = "{proxy.certificate}"
advertise_to_tasks = "{proxy.address}"
trusted_proxies = ["{source}"]
[limits]
heartbeat_ms = 200
"""
PRODUCER = """
import os, random, ffd
assert os.environ["FFD_ADDRESS"].endswith("/Team/ffd")
open("model.bin", "wb").write(random.Random(1).randbytes(20_000_000))
ffd.set_output("n", 7)
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("proxied")
    upstream = f"grpc://127.0.0.1:{free_ports(1)[0]}"
    tokens = directory / "tokens.toml"
    rights = 'projects = ["*"]\npermissions = ["admin", "exec"]'
    tokens.write_text(f'[[token]]\nname = "ana"\nsha256 = "{digest(TOKEN)}"\n{rights}\n')
    tokens.chmod(0o600)
    with (
        Nginx(directory / "nginx", upstream, prefix=PREFIX) as proxy,
        Nginx(directory / "hasty", upstream, idle_s=IDLE_S, certificate=proxy.certificate) as hasty,
        pytest.MonkeyPatch.context() as patch,
    ):
        (directory / "ffd.toml").write_text(SETTINGS.format(directory=directory, proxy=proxy, source=SOURCE))
        daemon = RealDaemon(directory / "state", "--listen", upstream, "--config", str(directory / "ffd.toml"))
        anyio.run(daemon.start)
        patch.setenv("SSL_CERT_FILE", str(proxy.certificate))
        patch.setenv("FFD_TOKEN", TOKEN)
        try:
            yield SimpleNamespace(daemon=daemon, proxy=proxy, hasty=hasty, upstream=upstream)
        finally:
            daemon.stop()
    assert not [line for line in daemon.lines if "Traceback" in line]


def connect(site, source="127.0.0.1"):
    context = ssl.create_default_context()
    return closing(
        http.client.HTTPSConnection("127.0.0.1", site.proxy.port, context=context, source_address=(source, 0))
    )


def request(connection, method, path, headers=None, body=None):
    connection.request(method, path, body, headers or {})
    with connection.getresponse() as response:
        return response.status, json.loads(response.read()), response.headers


@pytest.mark.full
def test_exec_and_port_forward(site, tmp_path):
    check_exec_and_port_forward(site.daemon, tmp_path / "project", proxy=site.proxy.address)


@pytest.mark.safety
def test_code_outputs_and_artifacts(site, tmp_path):
    project, cli = tmp_path / "project", Cli(site.proxy.address)
    project.mkdir()
    (project / "produce.py").write_text(PRODUCER)
    task = {"run": f"{PYTHON} produce.py", "artifacts": {"model": {"path": "model.bin", "store": True}}}
    (project / "w.json").write_text(json.dumps({"name": "stored", "code": ".", "tasks": {"a": task}}))
    code, stdout, stderr = cli.run("run", str(project / "w.json"))
    assert code == 0, (stdout, stderr)
    assert ffd.connect(site.proxy.address).run("stored")["a"].outputs["n"] == 7
    code, _, stderr = cli.run("artifact", "get", "stored/a", "model", str(tmp_path / "model.bin"))
    assert code == 0, stderr
    assert (tmp_path / "model.bin").read_bytes() == random.Random(1).randbytes(20_000_000)


@pytest.mark.full
def test_quiet_streams_survive_the_idle_timeout_and_a_reload(site, tmp_path):
    cli, gate = Cli(site.hasty.address), tmp_path / "gate"
    task = {"run": f"echo up; until [ -e {gate} ]; do sleep 0.1; done; echo down"}
    run = ffd.connect(site.proxy.address).submit({"name": "quiet", "tasks": {"a": task}})
    logs, waiter = cli.start("logs", "-f", "quiet/a"), cli.start("wait", "quiet")
    assert logs.stdout.readline().endswith(b"up\n"), finish(logs)
    shell = cli.start("exec", "quiet", "--", "sh", "-c", f"echo a; sleep {IDLE_S + 2}; echo b; cat; exit 3")
    assert shell.stdout.readline() == b"a\n", finish(shell)
    site.hasty.reload()
    assert shell.stdout.readline() == b"b\n", finish(shell)
    assert finish(shell, b"c" * 3_000_000) == (3, b"c" * 3_000_000, "")
    gate.touch()
    run.wait(WAIT_S)
    code, stdout, stderr = finish(logs)
    assert (code, stdout.split()[-1], stderr) == (0, b"down", "")
    code, _, stderr = finish(waiter)
    assert code == 0 and "proxy" not in stderr and "connection" not in stderr, stderr


@pytest.mark.safety
def test_the_audit_log_has_the_address_of_the_client(site):
    headers = {"Authorization": f"Bearer {TOKEN}", "X-Forwarded-For": "192.0.2.1", "Content-Type": "application/json"}
    with connect(site, "127.0.0.9") as connection:
        workflow = json.dumps({"name": "audited", "tasks": {"a": {"run": "true"}}})
        status, _, fields = request(connection, "POST", f"{PREFIX}/api/v1/workflows", headers, workflow)
    assert status == 201 and fields["Location"].endswith(f"{PREFIX}/api/v1/workflows/audited.1")
    code, stdout, stderr = Cli(site.proxy.address).run("audit", "-o", "json")
    assert code == 0 and b'"127.0.0.9"' in stdout and SOURCE.encode() not in stdout, (stdout, stderr)
    assert b"192.0.2.1" not in stdout


@pytest.mark.safety
def test_only_a_request_on_the_socket_counts_as_the_daemons_user(site, monkeypatch):
    monkeypatch.delenv("FFD_TOKEN")
    with connect(site) as connection:
        assert request(connection, "GET", f"{PREFIX}/api/v1/whoami")[0] == 401
    code, _, stderr = Cli(site.proxy.address).run("whoami")
    assert code == 4 and "a request through a proxy needs a token" in stderr, stderr
    assert Cli(site.upstream).run("whoami")[0] == 4
    assert Cli(site.daemon.address).run("whoami")[0] == 0


@pytest.mark.safety
def test_an_upgraded_upload_leaves_no_tunnel_past_the_proxy(site):
    data = bytes(1 << 20)
    name = hashlib.sha256(data).hexdigest()
    head = f"PUT {PREFIX}/api/v1/blobs/{name}?project=default HTTP/1.1\r\nHost: localhost\r\n"
    head += f"Authorization: Bearer {TOKEN}\r\nConnection: Upgrade\r\nUpgrade: ffd-blob/{len(data)}\r\n\r\n"
    with (
        socket.create_connection(("127.0.0.1", site.proxy.port), WAIT_S) as plain,
        ssl.create_default_context().wrap_socket(plain, server_hostname="127.0.0.1") as link,
    ):
        link.sendall(head.encode())
        assert link.recv(4096).startswith(b"HTTP/1.1 101")
        link.sendall(data)
        with link.makefile("rb") as file:
            response = file.read()  # until the connection is closed
    assert response.startswith(b"HTTP/1.1 204") and b"Connection: close" in response
    assert BlobClient(site.proxy.address, TOKEN, "default").get(name) == data
