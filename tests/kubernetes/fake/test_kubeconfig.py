"""Test that a kubeconfig means to ffd what it means to kubectl, and that credentials are renewed.

A local TLS server records the requests. The slow variants run the same cases with the real kubectl.
"""

import asyncio
import base64
import datetime
import json
import os
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import anyio
import pytest
from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from support.kubernetes.control_plane import NotInstalled, installed
from support.scripts import PYTHON
from support.waiting import eventually_async

from ffd.errors import PluginError, WrongSettings
from ffd.plugins.runtime.kubernetes.client import credential_plugin, kubeconfig
from ffd.plugins.runtime.kubernetes.client.api import Api
from ffd.plugins.runtime.kubernetes.client.kubeconfig import find_access, token_expiry_s

pytestmark = pytest.mark.process

Json = dict[str, Any]
SERVER_NAME = "kubernetes.test"
# A `#!` line cannot hold a path with a space, so the shell starts Python, which reads that command as a string.
PLUGIN = f"""#!/bin/sh
''':'
exec {PYTHON} -S "$0" "$@"
'''
import json, os, pathlib, sys
here = pathlib.Path(__file__).parent
with open(here / "runs", "a") as runs:
    print(os.environ["KUBERNETES_EXEC_INFO"].strip(), file=runs)
if not (here / "status").exists():
    sys.exit("the identity provider is down")
status = json.loads((here / "status").read_text())
print(json.dumps({{"kind": "ExecCredential", "apiVersion": "client.authentication.k8s.io/v1", "status": status}}))
"""
EXEC = {"command": "./plugin", "apiVersion": "client.authentication.k8s.io/v1", "interactiveMode": "Never"}


class Server:
    """A TLS server whose CA, like those of older clusters, has no key identifiers.

    Attributes:
        seen: The path, client certificate name and credential headers of the latest request.
        rejected: The Authorization headers and certificate names that get the response 401.
    """

    def __init__(self, directory: Path) -> None:
        self.directory, self.url = directory, ""
        self.seen: Json = {}
        self.rejected: set[str] = set()
        self._key = ec.generate_private_key(ec.SECP256R1())
        self.issue("ca", "ca")
        self.issue("server", SERVER_NAME)
        (directory / "plugin").write_text(PLUGIN)
        (directory / "plugin").chmod(0o700)

    def issue(self, stem: str, name: str) -> None:
        key = self._key if name == "ca" else ec.generate_private_key(ec.SECP256R1())
        subject, issuer = (x509.Name.from_rfc4514_string(f"CN={each}") for each in (name, "ca"))
        now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
        builder = x509.CertificateBuilder(
            issuer, subject, key.public_key(), x509.random_serial_number(), now - day, now + day
        )
        builder = builder.add_extension(x509.BasicConstraints(name == "ca", None), critical=True)
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
        pem, plain = serialization.Encoding.PEM, serialization.NoEncryption()
        (self.directory / f"{stem}.crt").write_bytes(builder.sign(self._key, hashes.SHA256()).public_bytes(pem))
        (self.directory / f"{stem}.key").write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain))

    async def handle(self, request: web.Request) -> web.Response:
        certificate = request.get_extra_info("peercert")
        self.seen = {"path": request.path, **({"name": certificate["subject"][0][0][1]} if certificate else {})}
        for name in {name.lower() for name in request.headers if name.startswith(("Authorization", "Impersonate"))}:
            self.seen[name] = ", ".join(request.headers.getall(name))
        return web.json_response({}, status=401 if self.rejected & set(self.seen.values()) else 200)

    def write(self, user: Json, cluster: Json | None = None, name: str = "a") -> str:
        """Write a kubeconfig in which the context, cluster and user have the same name as the file."""
        base = {"server": self.url, "certificate-authority": "ca.crt", "tls-server-name": SERVER_NAME}
        document = {
            "apiVersion": "v1", "kind": "Config", "current-context": name,
            "clusters": [{"name": name, "cluster": base | (cluster or {})}],
            "users": [{"name": name, "user": user}],
            "contexts": [{"name": name, "context": {"cluster": name, "user": name, "namespace": name}}],
        }  # fmt: skip
        (self.directory / name).write_text(json.dumps(document, indent="\t"))
        return str(self.directory / name)

    def plugin_returns(self, **status: str) -> None:
        (self.directory / "status").write_text(json.dumps(status))

    def plugin_runs(self) -> list[Json]:
        return [json.loads(line) for line in (self.directory / "runs").read_text().splitlines()]


def serve(directory: Path, test: Callable[[Server], Awaitable[None]]) -> None:
    async def scenario() -> None:
        server = Server(directory)
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=directory / "ca.crt")
        tls.verify_mode, tls.verify_flags = ssl.CERT_OPTIONAL, ssl.VERIFY_DEFAULT
        tls.load_cert_chain(directory / "server.crt", directory / "server.key")
        runner = web.ServerRunner(web.Server(server.handle), shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
        server.url = f"https://127.0.0.1:{runner.addresses[0][1]}"
        try:
            await test(server)
        finally:
            await runner.cleanup()
            await anyio.sleep(0.05)  # Let the TLS connections close.

    asyncio.run(scenario())


@asynccontextmanager
async def client(path: str) -> AsyncIterator[Api]:
    api = Api(await find_access(path, ""))
    try:
        yield api
    finally:
        await api.close()


# --------------------------------------------------------------------------------------------------------- as kubectl
# Each case writes its files, and returns the kubeconfig path list and what the server must see.

Case = Callable[[Server], tuple[str, Json]]


def first_file_wins(server: Server) -> tuple[str, Json]:
    first, second = (server.write({"token": name}, name=name) for name in "ab")
    return os.pathsep.join([f"{first}.missing", first, second]), {"authorization": "Bearer a"}


def paths_are_relative_to_the_defining_file(server: Server) -> tuple[str, Json]:
    (server.directory / "token").write_text("from-file\n")
    other = server.directory / "elsewhere" / "config"
    other.parent.mkdir()
    other.write_text("current-context: b\nclusters: null\nusers:\n- {name: b, user: {tokenFile: ../token}}\n")
    return f"{other}{os.pathsep}{server.write({'token': 'hidden'}, name='b')}", {"authorization": "Bearer from-file"}


def token_file_overrides_token(server: Server) -> tuple[str, Json]:
    (server.directory / "token").write_text("new")
    return server.write({"token": "old", "tokenFile": "token"}), {"authorization": "Bearer new"}


def impersonation(server: Server) -> tuple[str, Json]:
    user = {"token": "admin", "as": "limited", "as-uid": "7", "as-groups": ["x", "y"], "as-user-extra": {"a/b": ["c"]}}
    headers = {"impersonate-user": "limited", "impersonate-uid": "7", "impersonate-group": "x, y"}
    return server.write(user), {"authorization": "Bearer admin", **headers, "impersonate-extra-a%2fb": "c"}


def server_with_a_path(server: Server) -> tuple[str, Json]:
    path = server.write({"token": "t"}, {"server": f"{server.url}/k8s/clusters/c-1"})
    return path, {"authorization": "Bearer t", "path": "/k8s/clusters/c-1/version"}


def password(server: Server) -> tuple[str, Json]:
    return server.write({"username": "u", "password": "p"}), {"authorization": "Basic dTpw"}


def embedded_certificates(server: Server) -> tuple[str, Json]:
    server.issue("client", "ffd")
    ca, certificate, key = (
        base64.b64encode((server.directory / name).read_bytes()).decode()
        for name in ("ca.crt", "client.crt", "client.key")
    )
    cluster = {"certificate-authority": None, "certificate-authority-data": ca}
    return server.write({"client-certificate-data": certificate, "client-key-data": key}, cluster), {"name": "ffd"}


def plugin_beside_the_kubeconfig(server: Server) -> tuple[str, Json]:
    server.plugin_returns(token="issued")
    return server.write({"exec": {**EXEC, "args": None, "env": None}}), {"authorization": "Bearer issued"}


def plugin_that_issues_a_certificate(server: Server) -> tuple[str, Json]:
    server.issue("client", "issued")
    certificate, key = ((server.directory / name).read_text() for name in ("client.crt", "client.key"))
    server.plugin_returns(clientCertificateData=certificate, clientKeyData=key)
    return server.write({"exec": EXEC}), {"name": "issued"}


def token_overrides_plugin(server: Server) -> tuple[str, Json]:
    return server.write({"token": "static", "exec": EXEC}), {"authorization": "Bearer static"}


def oidc_provider(server: Server) -> tuple[str, Json]:
    token = f"e30.{base64.b64encode(json.dumps({'exp': 4_000_000_000}).encode()).decode().rstrip('=')}.e30"
    provider = {"name": "oidc", "config": {"id-token": token, "client-id": "ffd", "idp-issuer-url": server.url}}
    return server.write({"auth-provider": provider}), {"authorization": f"Bearer {token}"}


CASES = (
    first_file_wins, paths_are_relative_to_the_defining_file, token_file_overrides_token, impersonation,
    server_with_a_path, password, embedded_certificates, plugin_beside_the_kubeconfig,
    plugin_that_issues_a_certificate, token_overrides_plugin, oidc_provider,
)  # fmt: skip
PROGRAMS = ["ffd", pytest.param("kubectl", marks=pytest.mark.server)]


async def get_version(program: str, path: str, directory: Path) -> None:
    if program == "ffd":
        async with client(path) as api:
            await api.call("GET", "/version", Any)
        return
    try:
        command = [str(installed() / "kubectl"), "version", f"--cache-dir={directory}/cache"]
    except NotInstalled as error:
        pytest.skip(str(error))
    await anyio.run_process(command, env={"KUBECONFIG": path, "HOME": str(directory)}, check=False, stderr=None)


@pytest.mark.ci_cases(8)
@pytest.mark.filterwarnings("ignore:datetime.datetime.utc:DeprecationWarning")  # raised in kubernetes_asyncio
@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
def test_request_matches_the_kubeconfig(case: Case, program: str, tmp_path: Path) -> None:
    async def test(server: Server) -> None:
        path, expected = case(server)
        await get_version(program, path, tmp_path)
        assert server.seen == {"path": "/version", **expected}

    serve(tmp_path, test)


@pytest.mark.parametrize("program", PROGRAMS)
def test_plugin_receives_the_cluster(program: str, tmp_path: Path) -> None:
    async def test(server: Server) -> None:
        server.plugin_returns(token="issued")
        extensions = [{"name": credential_plugin.CLUSTER_EXTENSION, "extension": {"audience": "x"}}]
        path = server.write({"exec": {**EXEC, "provideClusterInfo": True}}, {"extensions": extensions})
        await get_version(program, path, tmp_path)
        authority = base64.b64encode((tmp_path / "ca.crt").read_bytes()).decode()
        cluster = {"server": server.url, "tls-server-name": SERVER_NAME, "certificate-authority-data": authority}
        expected = {"interactive": False, "cluster": {**cluster, "config": {"audience": "x"}}}
        assert [run["spec"] for run in server.plugin_runs()] == [expected]

    serve(tmp_path, test)


@pytest.mark.parametrize(
    ("user", "cluster", "message"),
    [
        ({}, {"proxy-url": "socks5://localhost:1"}, "proxy-url: only http and https proxies are supported, not socks5"),
        ({}, {"server": "localhost:6443"}, "server: expected a URL"),
        ({}, {"server": None}, "missing required field `server`"),
        ({}, {"certificate-authority": "plugin"}, "certificate-authority does not contain a PEM certificate"),
        ({}, {"certificate-authority-data": "x"}, "certificate-authority-data is not valid base64"),
        ({"client-certificate": "ca.crt", "client-key": "server.key"}, {}, "not a matching PEM pair"),
        ({"as-groups": ["x"]}, {}, "require `as`"),
        ({"token": "a\nb"}, {}, "contains a control character"),
        ({"tokenFile": "missing"}, {}, "No such file"),
        ({"exec": {**EXEC, "interactiveMode": "Always"}}, {}, "exec.interactiveMode is Always"),
        ({"auth-provider": {"name": "azure"}}, {}, "auth-provider azure is not supported"),
    ],
)
def test_unusable_kubeconfig_names_the_field(user: Json, cluster: Json, message: str, tmp_path: Path) -> None:
    path = Server(tmp_path).write(user, {"server": "https://localhost", **cluster})
    with pytest.raises(WrongSettings, match=message):
        asyncio.run(find_access(path, ""))


@pytest.mark.parametrize("text", ["users: [{token: secret", "- secret", "clusters: secret", "", "\0"])
def test_malformed_kubeconfig_is_reported_without_quoting_it(text: str, tmp_path: Path) -> None:
    (tmp_path / "config").write_text(text)
    with pytest.raises(WrongSettings) as raised:
        asyncio.run(find_access(str(tmp_path / "config"), ""))
    assert "secret" not in raised.value.message.replace(str(tmp_path), "")


@pytest.mark.parametrize(
    ("host", "no_proxy", "is_direct"),
    [
        ("api.example.com", "", False),
        ("api.example.com", "other.com, example.com", True),
        ("api.example.com", "ample.com", False),
        ("example.com", ".example.com", False),
        ("api.example.com", "api.example.com:6443", True),
        ("api.example.com", "api.example.com:443", False),
        ("10.1.2.3", "example.com,10.0.0.0/8", True),
        ("10.1.2.3", "*", True),
        ("127.0.0.1", "", True),
    ],
)
def test_proxy_variables(
    host: str, no_proxy: str, is_direct: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This test only loads the settings, and sends no request."""
    monkeypatch.setenv("HTTPS_PROXY", "localhost:3128")
    monkeypatch.setenv("NO_PROXY", no_proxy)
    monkeypatch.delenv("no_proxy", raising=False)
    access = asyncio.run(find_access(Server(tmp_path).write({}, {"server": f"https://{host}:6443"}), ""))
    assert access.proxy == ("" if is_direct else "http://localhost:3128")


# ------------------------------------------------------------------------------------------------------------ renewal


@pytest.fixture
def renews_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kubeconfig, "MIN_RENEW_INTERVAL_S", 0)


@pytest.mark.full
@pytest.mark.usefixtures("renews_at_once")
def test_one_plugin_run_serves_all_requests_and_a_failed_run_is_repeated(tmp_path: Path) -> None:
    async def test(server: Server) -> None:
        server.plugin_returns(token="one")
        async with client(server.write({"exec": EXEC})) as api:
            server.rejected = {"Bearer one"}
            (tmp_path / "status").unlink()
            with pytest.raises(PluginError, match=r"\./plugin exited with code 1: the identity provider is down"):
                await api.call("GET", "/version", Any)
            server.plugin_returns(token="two")
            await asyncio.gather(*[api.call("GET", "/version", Any) for _ in range(40)])
        assert len(server.plugin_runs()) == 3

    serve(tmp_path, test)


def test_token_is_renewed_before_it_expires(tmp_path: Path) -> None:
    async def test(server: Server) -> None:
        expiry = datetime.datetime.now(datetime.UTC) + datetime.timedelta(minutes=15)
        server.plugin_returns(token="one", expirationTimestamp=expiry.isoformat())
        access = await find_access(server.write({"exec": EXEC}), "")
        assert access.renew_at_s == pytest.approx(expiry.timestamp() - kubeconfig.RENEW_EARLY_S, abs=1)
        server.plugin_returns(token="two")
        access.renew_at_s = time.time()
        assert await access.authorization() == "Bearer one", "requests must not wait for an early renewal"
        await eventually_async(access.authorization, lambda header: header == "Bearer two")

    serve(tmp_path, test)


@pytest.mark.parametrize(("token", "expiry_s"), [("e30.eyJleHAiOjEyM30.x", 123), ("e30.e30.x", None), ("a.b.c", None)])
def test_expiry_of_a_static_token(token: str, expiry_s: int | None, tmp_path: Path) -> None:
    path = Server(tmp_path).write({"token": token}, {"server": "https://localhost"})
    assert token_expiry_s(asyncio.run(find_access(path, ""))) == expiry_s


def test_plugin_that_hangs_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(credential_plugin, "TIMEOUT_S", 0.1)
    user = {"exec": {**EXEC, "command": "sleep", "args": ["600"]}}
    with pytest.raises(PluginError, match="did not finish within"):
        asyncio.run(find_access(Server(tmp_path).write(user, {"server": "https://localhost"}), ""))


def test_renewed_client_certificate_is_loaded(tmp_path: Path) -> None:
    async def test(server: Server) -> None:
        server.issue("client", "old")
        async with client(server.write({"client-certificate": "client.crt", "client-key": "client.key"})) as api:
            await api.call("GET", "/version", Any)
            server.issue("client", "new")
            server.rejected = {"old"}
            await api.call("GET", "/version", Any)
        assert server.seen["name"] == "new"

    serve(tmp_path, test)


@pytest.mark.usefixtures("renews_at_once")
def test_renewal_never_switches_to_another_cluster(tmp_path: Path) -> None:
    async def test(server: Server) -> None:
        first, second = (server.write({"token": name}, name=name) for name in "ab")
        (tmp_path / "current").write_text("current-context: a")
        access = await find_access(os.pathsep.join([str(tmp_path / "current"), first, second]), "")
        (tmp_path / "current").write_text("current-context: b")
        await access.renew()
        server.write({"token": "other"}, {"server": "https://localhost:1"})
        with pytest.raises(PluginError, match="now names another server"):
            await access.renew()
        assert await access.authorization() == "Bearer a"

    serve(tmp_path, test)


def test_service_account_of_the_daemons_pod(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(server: Server) -> None:
        (tmp_path / "namespace").write_text("ml\n")
        (tmp_path / "token").write_text("one")
        monkeypatch.setattr(kubeconfig, "OWN_NAMESPACE", tmp_path / "namespace")
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "::1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "443")
        access = await find_access("", "")
        assert (access.server, access.namespace, access.credential) == ("https://[::1]:443", "ml", "Bearer one")
        assert access.renew_at_s <= time.time() + kubeconfig.TOKEN_FILE_S
        (tmp_path / "token").write_text("two")
        await access.renew()
        assert await access.authorization() == "Bearer two"

    serve(tmp_path, test)
