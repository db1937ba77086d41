"""Test that `after` reaches the daemon through both APIs."""

from pathlib import Path

import aiohttp
import pytest
from support.api.scripted import served

from ffd.protocol.shapes import Submission

pytestmark = [pytest.mark.process, pytest.mark.anyio, pytest.mark.slow]

PLAIN = b"tasks: {t: {run: echo}}"
WAITING = b"after: file.1\n" + PLAIN


async def test_both_apis_and_the_file_name_the_run(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, daemon.client() as client, aiohttp.ClientSession(daemon.http) as session:
        await client.submit(WAITING)
        await client.submit(WAITING, after="grpc.1")
        await client.submit_many([PLAIN, Submission(source=PLAIN, after="batch.1"), PLAIN])
        path = "/api/v1/workflows"
        await session.post(path + "?after=query.1", data=PLAIN, headers={"Content-Type": "application/yaml"})
        await session.post(path, json={"source": PLAIN.decode(), "after": "body.1"})
        expected = ["file.1", "grpc.1", "", "batch.1", "", "query.1", "body.1"]
        assert [command.after for command in daemon.engine.commands] == expected
