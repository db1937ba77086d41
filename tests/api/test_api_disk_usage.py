"""The projects that a request for the disk usage of `*` covers."""

import asyncio
from unittest.mock import AsyncMock

import pytest
from support.api.scripted import FixedAuth, served

from ffd.plugins.ports import Principal
from ffd.protocol.disk_shapes import DiskUsage, StoredDirectory


@pytest.mark.process
@pytest.mark.parametrize(("projects", "scopes"), [(("*",), [""]), (("a", "a/b", "c"), ["a/", "c/"]), ((), [])])
def test_only_readable_projects_are_measured(tmp_path, projects, scopes):
    async def scenario():
        auth = FixedAuth(Principal("user", projects=projects, permissions=("read",)))
        async with served(tmp_path, auth=auth) as daemon, daemon.client() as client:
            daemon.engine.disk_usage = AsyncMock(return_value=DiskUsage(size_bytes=5))
            daemon.engine.stored_directories = AsyncMock(return_value=[StoredDirectory("earlier", "/a/.ffd/earlier")])
            usage = await client.disk_usage(project="*")
            assert usage.size_bytes == 5 * len(scopes)
            assert len(usage.directories) == (1 if "*" in projects else 0)
            assert [call.kwargs["project"] for call in daemon.engine.disk_usage.await_args_list] == scopes

    asyncio.run(scenario())
