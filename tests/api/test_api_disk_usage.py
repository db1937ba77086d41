"""The projects that a request for the disk usage of `*` covers."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from support.api.scripted import FixedAuth, served

from ffd.plugins.ports import Principal
from ffd.protocol.disk_shapes import DiskUsage


@pytest.mark.process
@pytest.mark.parametrize(("projects", "scopes"), [(("*",), [""]), (("a", "a/b", "c"), ["a/", "c/"]), ((), [])])
def test_only_readable_projects_are_measured(tmp_path, projects, scopes):
    async def scenario():
        auth = FixedAuth(Principal("user", projects=projects, permissions=("read",)))
        async with served(tmp_path, auth=auth) as daemon, daemon.client() as client:
            daemon.engine.disk_usage = AsyncMock(return_value=DiskUsage(size_bytes=5))
            assert (await client.disk_usage(project="*")).size_bytes == 5 * len(scopes)
            assert [call.kwargs["project"] for call in daemon.engine.disk_usage.await_args_list] == scopes

    asyncio.run(scenario())
