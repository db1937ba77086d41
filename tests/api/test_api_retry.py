"""Test continued tasks and code-only retries through the client and the HTTP API."""

from pathlib import Path

import aiohttp
import pytest
from support.api.local_daemon import daemon, ended

from ffd.client.code_client import with_snapshot
from ffd.protocol.shapes import Submission

pytestmark = [pytest.mark.anyio, pytest.mark.process, pytest.mark.slow]

SOURCE = b"{name: w, tasks: {t: {run: sh t.sh, checkpoint: {path: out}, outputs: {saved: string}}}}"


@pytest.mark.full
async def test_a_task_continues_with_the_same_and_with_new_code(tmp_path: Path) -> None:
    async def snapshot(mark: str) -> Submission:
        directory = tmp_path / mark
        directory.mkdir()
        (directory / "t.sh").write_text(f'printf {mark} >> out/f; echo saved=$(cat out/f) >> "$FFD_OUTPUT"')
        return (await with_snapshot(client, Submission(source=SOURCE), str(directory)))[0]

    connector = aiohttp.UnixConnector(f"{tmp_path}/s")
    async with daemon(tmp_path) as client, aiohttp.ClientSession(connector=connector) as http:
        await client.submit_one(await snapshot("a"))
        await ended(client, "w")
        for is_repeated in (False, True):
            done = await client.retry("w", continue_tasks=["t", "t"], may_lose=True, key="once")
            assert done.duplicate == is_repeated
        assert (await ended(client, "w")).outputs == {"saved": "aa"}

        url = "http://localhost/api/v1/workflows/1"
        body = {"continue_tasks": ["t"], "code": (await snapshot("b")).code, "may_lose": True}
        assert (await (await http.post(f"{url}:preview_retry", json=body)).json())["continued"] == ["t"]
        for wrong in ({"params": {"p": 1}}, {"code": "x"}, {"code": "0" * 64}, {"continue_tasks": ["t"] * 51}):
            assert 400 <= (await http.post(f"{url}:retry", json=body | wrong)).status < 500
        assert (await http.post(f"{url}:retry", json=body)).ok
        assert (await ended(client, "w")).outputs == {"saved": "aab"}
