"""Transfer blobs while the daemon is killed, and through a standby."""

from __future__ import annotations

import os
from functools import partial
from hashlib import sha256

import anyio
import pytest
from harness import RealDaemon

from ffd.sdk import blobs
from ffd.sdk.blob_client import BlobClient

pytestmark = pytest.mark.anyio


async def test_transfers_follow_the_leader_and_survive_its_death(tmp_path, monkeypatch):
    monkeypatch.setattr(blobs, "CHUNK_BYTES", 1 << 18)
    (tmp_path / "ffd.toml").write_text('[daemon]\nlease_ttl_ms = "3s"\n')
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
        stored = await anyio.to_thread.run_sync(blobs.upload, client, tmp_path / "model", kill_halfway)
        assert leader.process is None or leader.process.poll() is not None
        await anyio.to_thread.run_sync(partial(blobs.download, client, stored.digest, tmp_path / "copy"))
    finally:
        for daemon in (leader, standby):
            if daemon.process is not None and daemon.process.poll() is None:
                daemon.kill()
    assert (tmp_path / "copy").read_bytes() == data
    stored_files = list((tmp_path / "state/blobs/projects/default/_sha256").iterdir())
    assert len(stored_files) == 25 and all(sha256(path.read_bytes()).hexdigest() == path.name for path in stored_files)
