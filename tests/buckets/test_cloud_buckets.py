"""The three object storage services and the clouds' identities, for the daemon and for tasks."""

import asyncio
import itertools
import os
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from functools import cache, partial
from hashlib import sha256

import anyio
import pytest
from botocore.session import Session
from support.api.blob_api import refusal, serving
from support.e2e.harness import RealDaemon
from support.e2e.index_settings import package_index
from support.servers.cloud_storage import Emulator, account_sas, azurite, container_sas, fake_gcs
from support.servers.s3 import BUCKET, GARAGE_KEYS, KEY, REGION, SECRET, garage_server, minio_server, s3_server
from support.servers.token_service import forward, http_server, token_service

import ffd
from ffd.cli.admin.doctor_blobs import check_blobs
from ffd.daemon.bootstrap import _credential_variables
from ffd.errors import PluginError, Refusal
from ffd.host.config import settings
from ffd.plugins.blobs import open_blob_store
from ffd.plugins.blobs.settings import BlobSettings
from ffd.portable.buckets import AMAZON, AZURE, GOOGLE
from ffd.runner.s3 import credentials
from ffd.runner.s3.transfers import run_copier
from ffd.sdk.blob_store import transfer
from ffd.sdk.http.keep_alive import ConnectionPool
from ffd.testing.conformance import blobs

pytestmark = [pytest.mark.process, pytest.mark.safety]
server, full = (
    pytest.mark.server,
    partial(pytest.param, marks=pytest.mark.full),
)  # fake-gcs-server takes minutes to build
MULTIPART = (
    blobs.a_stream_is_stored_whole,
    blobs.a_failed_stream_changes_nothing,
    blobs.a_cancelled_write_changes_nothing,
)
CHUNK_BYTES = 128 << 10
LATE_THREAD = """
import asyncio, json, time, obstore
import ffd.plugins.blobs.s3

class Loop(asyncio.SelectorEventLoop):
    def _write_to_self(self):
        super()._write_to_self()
        time.sleep(0.3)

class SlowExit:
    def __del__(self, sleep=time.sleep):
        sleep(0.6)

async def put():
    await obstore.put_async(obstore.store.MemoryStore(), "a", b"")

json.slow = SlowExit()
Loop().run_until_complete(put())
"""


@contextmanager
def garage(directory):
    with garage_server(directory) as s3:
        keys, relay = (
            {f"AWS_{name.upper()}": value for name, value in GARAGE_KEYS.items()},
            partial(forward, port=s3.port),
        )
        yield Emulator(f"s3://{BUCKET}", s3.endpoint, keys, lambda address: {"AWS_ENDPOINT_URL": address}, relay)


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    """Return a function that starts a server on first use."""
    with ExitStack() as stack:
        yield cache(lambda kind: stack.enter_context(kind(tmp_path_factory.mktemp("server"))))


@pytest.fixture
def set_env(monkeypatch):
    return lambda variables: [monkeypatch.setenv(*each) for each in variables.items()]


@pytest.fixture(autouse=True)
def tokens(tmp_path, monkeypatch, set_env, request, started):
    """Direct every search for credentials to loopback, and check that none asks for the machine's identity."""
    if "kind" in request.fixturenames:
        started(request.getfixturevalue("kind"))  # An installation needs the usual certificates.
    for name in [name for name in os.environ if name.startswith(("AWS_", "GOOGLE_", "AZURE_"))]:
        monkeypatch.delenv(name)
    credentials._serves_pod_identities.cache_clear()
    with token_service(tmp_path, GARAGE_KEYS.values) as service:
        set_env(service.endpoints())
        yield service
    assert not service.machine_requests


@pytest.fixture
def round_trip(monkeypatch, tmp_path):
    """Return a function that stores and fetches a file, and returns the methods that bypassed the daemon."""
    methods, request = [], ConnectionPool.request

    def recording(pool, address, method, *rest):
        response = request(pool, address, method, *rest)
        methods.extend([method] if address.startswith("http://") and response.status < 300 else [])
        return response

    def run(client):
        methods.clear()
        (tmp_path / "model").write_bytes(data := os.urandom(10 * CHUNK_BYTES))
        transfer.download(client, transfer.upload(client, tmp_path / "model").digest, tmp_path / "copy", overwrite=True)
        assert (tmp_path / "copy").read_bytes() == data
        return {method for method in methods if methods.count(method) >= 10}

    monkeypatch.setattr(transfer, "CHUNK_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(ConnectionPool, "request", recording)
    return run


def doctor(table):
    return repr(check_blobs(settings.build({"blobs": table}, "test"))[0])


# ----------------------------------------------------------------------------------------------------------- the daemon


@server
@pytest.mark.parametrize(
    ("kind", "check"),
    [(full if check is blobs.a_long_listing_is_complete else pytest.param)(azurite, check) for check in blobs.CHECKS]
    + [full(fake_gcs, check) for check in blobs.CHECKS if check not in MULTIPART],
)
def test_the_blob_store_conforms(kind, check, started, set_env, tmp_path):
    set_env(started(kind).env)
    asyncio.run(check(open_blob_store(BlobSettings(**started(kind).settings(check.__name__)), tmp_path)))


@server
@pytest.mark.parametrize("kind", [azurite, minio_server, full(s3_server), full(fake_gcs)])
def test_unchecked_uploads_need_the_setting_and_no_quota(kind, started, set_env, round_trip, tmp_path):
    set_env(getattr(started(kind), "env", {}))
    table = started(kind).settings()
    assert "pass through the daemon" in (report := doctor(table)) and "see blobs.unchecked_uploads" in report
    table["unchecked_uploads"] = True
    assert "blobs.project_bytes overrides" in doctor(table | {"project_bytes": 1})
    assert "directly to the bucket with blobs.unchecked_uploads" in (report := doctor(table)), report
    with serving(tmp_path, table) as daemon:
        assert round_trip(daemon.client()) == {"PUT", "GET"}


@server
@pytest.mark.parametrize("kind", [minio_server])
def test_a_file_that_changes_does_not_damage_an_unchecked_blob(kind, started, tmp_path, monkeypatch):
    path, data = tmp_path / "model", os.urandom(10 * CHUNK_BYTES)
    path.write_bytes(data)
    monkeypatch.setattr(transfer, "CHUNK_BYTES", CHUNK_BYTES)
    with serving(tmp_path, started(kind).settings("changed") | {"unchecked_uploads": True}) as daemon:
        client, post = daemon.client(), daemon.client().post
        monkeypatch.setattr(client, "post", lambda *args: (path.write_bytes(data[::-1]), post(*args))[1])
        assert "changed while it was being stored" in refusal(transfer.upload, client, path).message
        assert not client.has(sha256(data[:CHUNK_BYTES]).hexdigest())


@server
@pytest.mark.parametrize("kind", [azurite])
def test_a_daemon_that_cannot_sign_relays_the_data(kind, started, set_env, round_trip, tmp_path):
    azure = started(kind)
    set_env(azure.variables(azure.address) | {"AZURE_STORAGE_SAS_TOKEN": account_sas()})
    with serving(tmp_path, azure.settings("sas") | {"unchecked_uploads": True}) as daemon:
        assert round_trip(daemon.client()) == set()
        assert "SAS" in daemon.deps.blobs.download_problem


@server
@pytest.mark.parametrize(("kind", "identity"), [(garage, "irsa"), full(garage, "eks")])
def test_a_role_signs_checked_uploads_and_is_renewed(kind, identity, started, tokens, set_env, round_trip, tmp_path):
    set_env(tokens.variables(identity))
    tokens.life_s = 60  # Both libraries renew a key that is so close to its expiry.
    with tokens.gateway(started(kind).relay) as address:
        table = started(kind).settings(identity) | {"endpoint": address}
        assert "because it enforces their checksums" in (report := doctor(table)), report
        with serving(tmp_path, table) as daemon:
            assert round_trip(daemon.client()) == {"PUT", "GET"}
            anyio.run(anyio.sleep, 0.2)  # obstore keeps any key for 0.1 s.
            tokens.expire()
            assert round_trip(daemon.client()) == {"PUT", "GET"}
        tokens.refusal = "the role was deleted"
        assert tokens.refusal in doctor(table)


@server
@pytest.mark.parametrize("kind", [minio_server])
def test_a_server_accepts_urls_that_are_signed_with_its_own_temporary_keys(kind, started, tokens, set_env):
    endpoint, keys = started(kind).endpoint, {"aws_access_key_id": KEY, "aws_secret_access_key": SECRET}
    set_env(tokens.variables("eks"))
    with closing(Session().create_client("sts", REGION, endpoint_url=endpoint, **keys)) as sts:

        def new_key():
            issued = sts.assume_role(RoleArn="arn:aws:iam::0:role/test", RoleSessionName="test")["Credentials"]
            return issued["AccessKeyId"], issued["SecretAccessKey"], issued["SessionToken"]

        tokens.new_key = new_key
        assert "go directly" in doctor({"url": f"s3://{BUCKET}/sts", "endpoint": endpoint, "unchecked_uploads": True})


@server
@pytest.mark.parametrize("kind", [azurite])
def test_a_sas_token_wins_over_the_identity_and_can_delete(kind, started, tokens, set_env, tmp_path):
    azure = started(kind)
    set_env(azure.variables(azure.address) | tokens.variables("aks") | {"AZURE_STORAGE_SAS_TOKEN": container_sas()})
    store = open_blob_store(BlobSettings(**azure.settings("deleted")), tmp_path)
    asyncio.run(store.put("a/b", b"data"))
    asyncio.run(store.delete("a/b"))
    assert asyncio.run(store.head("a/b")) is None and not tokens.issued


@pytest.mark.parametrize(("scheme", "identity"), [("s3", "eks"), ("gs", "gke"), ("az", "aks")])
def test_the_daemon_uses_its_identity_at_an_http_endpoint_from_a_variable(scheme, identity, tokens, set_env, tmp_path):
    with tokens.gateway(lambda request: (200, {"etag": '"0"'}, b"")) as address:
        set_env(dict.fromkeys(("AWS_ENDPOINT_URL", "GOOGLE_BASE_URL", "AZURE_STORAGE_ENDPOINT"), address))
        set_env({"AZURE_STORAGE_ACCOUNT_NAME": "account", **tokens.variables(identity)})
        asyncio.run(open_blob_store(BlobSettings(url=f"{scheme}://bucket"), tmp_path).put("a/b", b""))
    assert len(tokens.issued) == 1


@pytest.mark.slow
def test_a_command_does_not_abort_if_a_thread_of_obstore_is_late():
    assert subprocess.run([sys.executable, "-c", LATE_THREAD]).returncode == 0


def test_settings_win_over_variables_and_an_error_has_the_reason(tokens, set_env, tmp_path):
    seen, body = [], b'<?xml version="1.0"?>\n<Error><Code>AccessDenied</Code><Token-0>hidden</Token-0></Error>'
    set_env({"AWS_ENDPOINT_URL_S3": f"{tokens.url}/machine", "AWS_SESSION_TOKEN": "of-another-key"})
    with http_server(lambda request: seen.append(request.headers) or (403, {}, body)) as address:
        store = open_blob_store(BlobSettings(url="s3://b", endpoint=address, **GARAGE_KEYS), tmp_path)
        with pytest.raises(PluginError, match="AccessDenied") as raised:
            asyncio.run(store.put("a/b", b""))
    assert "x-amz-security-token" not in seen[0] and "hidden" not in raised.value.message


@pytest.mark.parametrize(
    ("url", "variable"),
    [
        ("s3://b", "AWS_WEB_IDENTITY_TOKEN_FILE"),
        ("gs://b", "GOOGLE_APPLICATION_CREDENTIALS"),
        ("az://b", "AZURE_CLIENT_SECRET"),
        ("s3://b", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"),
        ("gs://b", "GOOGLE_BEARER_TOKEN"),
        ("az://b", "AZURE_STORAGE_MASTER_KEY"),
        ("az://b", "AZURE_STORAGE_CLIENT_SECRET"),
    ],
)
def test_no_task_inherits_the_credentials_of_the_blob_store(url, variable):
    assert variable in _credential_variables(settings.build({"blobs": {"url": url}}, "test"))


# ---------------------------------------------------------------------------------------------------------------- tasks


@server
@pytest.mark.parametrize("kind", [garage, azurite])
def test_a_large_artifact_moves_in_parts(kind, started, tokens, tmp_path, capfd):
    env, uri = started(kind).env | tokens.endpoints(), f"{started(kind).root}/large"
    original, copy = tmp_path / "original", tmp_path / "copy"
    original.write_bytes(os.urandom(33 << 20))
    sha256 = run_copier(sys.executable, env, {"uri": uri, "path": str(original)}, is_upload=True)["sha256"]
    request = {"uri": uri, "path": str(copy), "artifact": [uri, sha256, "run", False]}
    assert run_copier(sys.executable, env, request, is_upload=False) == {"is_edited": False}
    assert copy.read_bytes() == original.read_bytes()
    assert "one connection" not in capfd.readouterr().err


@server
@pytest.mark.parametrize("kind", [azurite, full(fake_gcs)])
def test_a_reader_gets_exactly_the_artifact(kind, started, tokens, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    env, uri = started(kind).env | tokens.endpoints(), f"{started(kind).root}/tree"
    config = tmp_path / "ffd.toml"
    config.write_text(
        f'[python]\nindex_url = "{package_index(tmp_path / "i")}"\nenv = {{UV_PYTHON_DOWNLOADS = "never"}}\n'
    )
    run_copier(sys.executable, env, {"uri": f"{uri}/stale", "path": str(config)}, is_upload=True)
    tasks = {
        "write": {"run": "mkdir -p d/y; printf 3 >d/x; printf 4 >d/y/z", "artifacts": {"d": {"path": "d", "to": uri}}},
        "read": {
            "run": 'test "$(cat in/x in/y/z)" = 34; test ! -e in/stale; test -L in',
            "inputs": {"in": {"uri": "${{ tasks.write.artifacts.d.uri }}", "read_only": True}},
        },
    }
    daemon = RealDaemon(tmp_path / "state", "--config", "ffd.toml")
    anyio.run(daemon.start)
    try:
        run = ffd.connect(daemon.address).submit({"tasks": tasks, "defaults": {"env": env}}).wait(300, check=True)
        assert run["write"].outputs["d"]["uri"] == f"{uri}/"
    finally:
        daemon.stop()


@pytest.mark.ci_cases(2)
@server
@pytest.mark.parametrize(
    ("kind", "identity"), [(garage, "irsa"), (garage, "eks"), (azurite, "aks"), full(fake_gcs, "gke")]
)
def test_a_pod_copies_with_its_identity_after_the_first_tokens_have_expired(kind, identity, started, tokens, tmp_path):
    (tmp_path / "model").write_text("weights")
    with tokens.gateway(started(kind).relay) as address:
        env = started(kind).variables(address) | tokens.variables(identity)
        copy, check = (
            partial(run_copier, sys.executable, env, is_pod=True),
            {"uri": f"{started(kind).root}/{identity}.pt"},
        )
        upload, download = ({**check, "path": str(tmp_path / name)} for name in ("model", "copy"))
        assert "has no" in refusal(copy, upload, is_upload=True, is_pod=False).message and not tokens.issued
        copy(check, is_upload=False)
        tokens.expire()  # while the program runs
        copy(upload, is_upload=True)
        copy(download, is_upload=False)
        assert (tmp_path / "copy").read_text() == "weights"
        tokens.refusal = "the role was deleted"
        for request in (check, upload):
            message = refusal(copy, request, is_upload=request is upload).message
            assert tokens.refusal in message[:350] and "-token" not in message


@pytest.mark.slow
@pytest.mark.parametrize(("scheme", "identity"), [("s3", "irsa"), ("gs", "gke"), ("az", "aks")])
def test_a_public_input_is_readable_if_the_identity_is_refused(scheme, identity, tokens, tmp_path):
    public = 200, {"etag": '"0"', "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT"}, b"data"
    with http_server(lambda request: (403, {}, b"") if "Authorization" in request.headers else public) as address:
        env = dict.fromkeys(("AWS_ENDPOINT_URL", "GOOGLE_BASE_URL", "AZURE_STORAGE_ENDPOINT"), address)
        env |= {"AZURE_STORAGE_ACCOUNT_NAME": "account", **tokens.variables(identity)}
        request = {"uri": f"{scheme}://public/data", "path": str(tmp_path / "data")}
        run_copier(sys.executable, env, request, is_upload=False, is_pod=True)
    assert (tmp_path / "data").read_text() == "data" and len(tokens.issued) == 1


def test_a_pod_that_gke_refuses_does_not_ask_the_node(tokens):
    tokens.refusal = "the account was deleted"
    env = tokens.endpoints() | {"GOOGLE_BASE_URL": tokens.url}
    env["GCE_METADATA_IP"] += "/machine"
    error = refusal(run_copier, sys.executable, env, {"uri": "gs://bucket/a"}, is_upload=False, is_pod=True)
    assert tokens.refusal in error.message and not tokens.machine_requests


@pytest.mark.parametrize("service", [AMAZON, GOOGLE, AZURE], ids=lambda service: service.store)
def test_no_combination_of_variables_leads_to_the_identity_of_the_machine(service, tokens):
    tokens.server_name, names = "Metadata Server for VM", sorted(service.credential_settings)
    for is_pod, *are_set in itertools.product((False, True), repeat=len(names) + 1):
        given = set(itertools.compress(names, are_set))
        env = {
            "AZURE_STORAGE_ACCOUNT_NAME": "a",
            **tokens.endpoints(),
            **{service.variables[name][0]: "x" for name in given},
        }
        try:
            config, source = credentials.choose_access(service, env, is_pod=is_pod, is_upload=False)
        except Refusal:
            assert len(given & {"access_key_id", "secret_access_key"}) == 1
            continue
        groups = {"keys": service.keys, "pod": service.identities if is_pod else (), "": [()]}[source]
        assert config.keys() & names in map(set, groups)
        assert (source == "keys") == any(given.issuperset(group) for group in service.keys)
        assert ("skip_signature" in config) == bool(source)
