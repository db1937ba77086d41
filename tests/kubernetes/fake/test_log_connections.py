"""Test that the logs of a large gang do not set up all their connections at once."""

import asyncio
from pathlib import Path

import pytest
from support.kubernetes.fake_api import FakeApi
from support.waiting import eventually_async

from ffd.plugins.runtime.kubernetes.client.api import MAX_LOG_HANDSHAKES, MAX_OTHER_HANDSHAKES, Api
from ffd.plugins.runtime.kubernetes.client.kubeconfig import find_access

pytestmark = pytest.mark.process


def test_logs_and_other_requests_have_separate_limits_on_handshakes(tmp_path: Path) -> None:
    async def scenario() -> None:
        accepted: list[asyncio.StreamWriter] = []
        silent = await asyncio.start_server(lambda _, writer: accepted.append(writer), "127.0.0.1", 0)
        address = f"https://127.0.0.1:{silent.sockets[0].getsockname()[1]}"
        async with FakeApi(tmp_path) as fake:
            fake.kubeconfig.write_text(fake.kubeconfig.read_text().replace(fake.server, address))
        api = Api(await find_access(str(fake.kubeconfig), ""))

        async def read(path: str) -> None:
            async with api.stream(path, {}, 0):
                pass

        paths = ["/pods/a/log"] * 3 * MAX_LOG_HANDSHAKES + ["/pods"] * 3 * MAX_OTHER_HANDSHAKES
        reads = [asyncio.create_task(read(path)) for path in paths]
        try:
            await eventually_async(lambda: len(accepted) >= MAX_LOG_HANDSHAKES + MAX_OTHER_HANDSHAKES)
            assert len(accepted) == MAX_LOG_HANDSHAKES + MAX_OTHER_HANDSHAKES
        finally:
            for task in reads:
                task.cancel()
            await asyncio.wait(reads)
            for each in (silent, *accepted):
                each.close()
            await api.close()

    asyncio.run(scenario())
