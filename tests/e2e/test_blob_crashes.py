"""Transfer blobs while the daemon is killed, and through a standby."""

import os
from contextlib import nullcontext
from functools import partial
from hashlib import sha256

import anyio
import obstore
import pytest
from support.e2e.harness import RealDaemon
from support.servers.s3 import garage_server

from ffd.sdk.blob_store import batches, transfer
from ffd.sdk.blob_store.client import BlobClient

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.safety]


@pytest.fixture(params=["directory", pytest.param("bucket", marks=pytest.mark.server)])
def bucket(request, tmp_path):
    with garage_server(tmp_path) if request.param == "bucket" else nullcontext() as server:
        yield server


@pytest.mark.ci_cases(1)
async def test_transfers_follow_the_leader_and_survive_its_death(tmp_path, monkeypatch, bucket):
    monkeypatch.setattr(batches, "BATCH_COUNT", 4)
    monkeypatch.setattr(batches, "BUCKET_COUNT", 4)
    monkeypatch.setattr(transfer, "CHUNK_BYTES", 1 << 18)
    table = "".join(f'{name} = "{value}"\n' for name, value in (bucket.settings() if bucket else {}).items())
    (tmp_path / "ffd.toml").write_text(f'[daemon]\nlease_ttl_ms = "3s"\n[blobs]\nproject_bytes = "6200KiB"\n{table}')
    leader, standby = (RealDaemon(tmp_path / "state", "--config", str(tmp_path / "ffd.toml")) for _ in range(2))
    standby.address += "2"
    data = os.urandom(6 << 20)
    (tmp_path / "model").write_bytes(data)

    def kill_halfway(done, total):
        if done == total // 2:
            leader.kill()

    try:
        await leader.start()
        await standby.stand_by()
        client = BlobClient(standby.address, "", "default", patience_s=120)
        stored = await anyio.to_thread.run_sync(transfer.upload, client, tmp_path / "model", kill_halfway)
        assert leader.process is None or leader.process.poll() is not None
        await anyio.to_thread.run_sync(partial(transfer.download, client, stored.digest, tmp_path / "copy"))
    finally:
        for daemon in (leader, standby):
            if daemon.process is not None and daemon.process.poll() is None:
                daemon.kill()
    assert (tmp_path / "copy").read_bytes() == data
    if bucket:
        keys = [entry["path"] for entry in obstore.list(bucket.client(), "blobs/projects/default/_sha256").collect()]
        contents = {key[-64:]: obstore.get(bucket.client(), key).bytes() for key in keys}
    else:
        contents = {
            path.name: path.read_bytes() for path in (tmp_path / "state/blobs/projects/default/_sha256").iterdir()
        }
    assert len(contents) == 25 and all(sha256(content).hexdigest() == name for name, content in contents.items())
