"""Run the conformance suite against every blob store, and test what is specific to each."""

import asyncio
import os
import shutil

import pytest
from support.servers.lifecycle import free_ports
from support.servers.s3 import s3_server

from ffd.cli.admin.doctor_blobs import check_blobs
from ffd.errors import PluginError, Refusal, Unavailable, WrongSettings
from ffd.host.config import settings
from ffd.plugins.blobs import open_blob_store
from ffd.plugins.blobs.directory import INCOMING, DirectoryBlobStore
from ffd.plugins.blobs.memory import MemoryBlobStore
from ffd.plugins.blobs.settings import BlobSettings
from ffd.testing.conformance.blobs import CHECKS

pytestmark = [pytest.mark.process, pytest.mark.safety]

every_check = pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with s3_server(tmp_path_factory.mktemp("server")) as server:
        yield server


@every_check
def test_memory_conforms(check):
    asyncio.run(check(MemoryBlobStore()))


@every_check
def test_directory_conforms(check, tmp_path):
    asyncio.run(check(DirectoryBlobStore(tmp_path / "blobs")))
    assert not list(tmp_path.glob(f"blobs/{INCOMING}/*"))


@pytest.mark.server
@every_check
def test_s3_conforms(check, s3, tmp_path):
    asyncio.run(check(open_blob_store(BlobSettings(**s3.settings(f"x/{check.__name__}")), tmp_path)))


@pytest.mark.server
def test_s3_tells_wrong_credentials_from_an_outage(s3, tmp_path):
    wrong = {**s3.settings(), "secret_access_key": "not-the-secret"}
    away = {**s3.settings(), "endpoint": f"http://127.0.0.1:{free_ports(1)[0]}"}
    for table, kind in ((wrong, PluginError), (away, Unavailable)):
        store = open_blob_store(BlobSettings(**table), tmp_path)
        for call in (store.put("a/b", b"x"), store.head("a/b")):
            with pytest.raises(kind) as raised:
                asyncio.run(call)
            assert "not-the-secret" not in raised.value.message
    verdicts = [check_blobs(settings.build({"blobs": table}, "test"))[0].verdict for table in (s3.settings(), wrong)]
    assert verdicts == ["ok", "fail"]


def test_a_nearly_full_disk_refuses_writes_and_keeps_the_old_object(tmp_path, monkeypatch):
    store, usage = DirectoryBlobStore(tmp_path), shutil.disk_usage(tmp_path)
    asyncio.run(store.put("a/b", b"old"))
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage._replace(free=1 << 20))
    with pytest.raises(Refusal, match="disk is full") as raised:
        asyncio.run(store.put("a/b", b"new"))
    assert raised.value.code == "storage_full"
    assert asyncio.run(store.get("a/b")) == b"old"
    assert not list((tmp_path / INCOMING).iterdir())


def test_only_abandoned_incoming_files_are_removed(tmp_path):
    (tmp_path / INCOMING).mkdir()
    for name in ("abandoned", "of-another-daemon"):
        (tmp_path / INCOMING / name).touch()
    os.utime(tmp_path / INCOMING / "abandoned", (0, 0))
    asyncio.run(DirectoryBlobStore(tmp_path).put("a/b", b"x"))
    assert os.listdir(tmp_path / INCOMING) == ["of-another-daemon"]


def test_a_configured_directory_must_exist(tmp_path):
    with pytest.raises(WrongSettings, match="does not exist"):
        open_blob_store(BlobSettings(url=f"file://{tmp_path}/unmounted"), tmp_path)


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ({"url": "/data/blobs"}, "blobs.url: expected file:///"),
        ({"url": "s3://key:secret@bucket"}, "blobs.url: expected"),
        ({"endpoint": "http://127.0.0.1:1"}, "blobs.endpoint: applies only"),
        ({"url": "s3://b", "access_key_id": "k"}, "together with secret_access_key"),
    ],
)
def test_invalid_settings_are_explained(table, message):
    with pytest.raises(Refusal, match=message) as raised:
        settings.build({"blobs": table}, "test")
    assert "key:secret" not in raised.value.message


def test_doctor_warns_if_head_nodes_share_a_store_but_not_blobs(tmp_path):
    def verdicts(store, **blobs):
        tables = {"daemon": {"store": store, "runtime": "kubernetes"}, "blobs": blobs}
        return [finding.verdict for finding in check_blobs(settings.build(tables, "test"))]

    assert verdicts("postgres") == ["warn"]
    assert verdicts("sqlite") == []
    assert verdicts("postgres", url=f"file://{tmp_path}") == ["ok"]
