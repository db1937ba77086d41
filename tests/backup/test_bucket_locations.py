"""Back up to each kind of bucket while it throttles requests."""

import os
from itertools import count
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from support.backup.installation import Installation
from support.servers.cloud_storage import azurite, fake_gcs
from support.servers.s3 import minio_server
from support.servers.token_service import forward, http_server, token_service

from ffd.plugins.blobs.s3 import RETRIES


@pytest.mark.ci_cases(1)
@pytest.mark.server
@pytest.mark.parametrize("kind", [minio_server, azurite, pytest.param(fake_gcs, marks=pytest.mark.full)])
def test_a_backup_outlasts_throttling_and_restores(home: Path, monkeypatch, kind) -> None:
    puts, refused_count = count(), RETRIES["max_retries"] + 2

    def throttle(request):
        if request.command == "PUT" and next(puts) < refused_count:
            return 503, {}, b"<Error><Code>SlowDown</Code></Error>"
        return forward(request, endpoint.port)

    with kind(home) as server, token_service(home, None) as tokens, http_server(throttle) as proxy:
        table = server.settings("saved")
        url, endpoint = table.pop("url"), urlsplit(table["endpoint"])
        for name, value in (tokens.endpoints() | getattr(server, "env", {})).items():
            monkeypatch.setenv(name, value)
        with Installation(home, backup=table | {"endpoint": proxy + endpoint.path}) as site:
            site.start()
            site.run("first", "echo hello")
            site.stop()
            (site.state / "runs/1/data").write_bytes(data := os.urandom(1 << 20))
            site.ffd("backup", "create", url)
            assert next(puts) > refused_count
            assert site.json("backup", "create", url)["written_bytes"] < len(data)
            site.ffd("backup", "verify", url)
            site.ffd("restore", url, "--state", home / "restored")
    assert (home / "restored/runs/1/data").read_bytes() == data
    assert not tokens.machine_requests
