"""An HTTP client for the route and stream tests."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp

from support.api.scripted import Served, served

W = "/api/v1/workflows"
YAML = {"Content-Type": "application/yaml"}


class Http:
    """An HTTP client bound to one test server."""

    def __init__(self, daemon: Served, session: aiohttp.ClientSession) -> None:
        self.daemon = daemon
        self.session = session

    async def request(self, method: str, path: str, status: int = 200, **kwargs: Any) -> Any:
        """Send a request, check the response status and return the decoded body."""
        async with self.session.request(method, self.daemon.http + path, **kwargs) as reply:
            body = await reply.read()
            assert reply.status == status, body
            self.headers = reply.headers
            return json.loads(body or b"null") if "json" in reply.content_type else body

    async def expect_error(self, status: int, method: str, path: str, **kwargs: Any) -> Any:
        """Send a request that must fail, and return the problem details from the response."""
        problem = await self.request(method, path, status, **kwargs)
        assert self.headers["Content-Type"] == "application/problem+json"
        assert problem["status"] == status and problem["title"] and problem["detail"] and problem["type"]
        return problem


@asynccontextmanager
async def http(tmp_path: Path, **kwargs: Any) -> AsyncIterator[Http]:
    async with served(tmp_path, **kwargs) as daemon, aiohttp.ClientSession() as session:
        yield Http(daemon, session)
