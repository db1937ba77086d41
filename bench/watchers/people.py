"""The people who wait and watch, as the requests that their clients send.

Each person can read one of the 30 projects, so few of them can share an answer. The clients of 0.9.0 ask for complete
answers, and its `ffd run` asks five times as often.
"""

import itertools
import random
import sys
import time
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import anyio
import msgspec

from bench.watchers.workload import PROJECTS
from ffd.cli.running import live, progress
from ffd.client.client import Client
from ffd.core.pages import WorkflowPage
from ffd.display.formatting import may_wait
from ffd.tui.screens import live_list
from ffd.tui.screens.runs import MAX_WHY_REQUESTS, POLL_INTERVAL_S

TERMINALS_COUNT, LISTS_COUNT, WEB_LISTS_COUNT, CLUSTER_PAGES_COUNT = 100, 20, 20, 20
ARRIVAL_S = 10  # People arrive within this time, which is the longest interval between two polls.
OLD_REASON_S = 2
SCREEN_ROWS_COUNT = 40
WEB_LIST_S, WEB_REASONS_S, WEB_REASONS_COUNT, CLUSTER_PAGE_S = 5, 15, 10, 10  # as in runs.js and cluster.js


class Site(msgspec.Struct):
    port: int
    admin_token: str
    tokens: dict[str, str]  # by project

    @property
    def address(self) -> str:
        return f"grpc://127.0.0.1:{self.port}"

    async def connect(self, token: str) -> Client:
        return await Client.connect(self.address, token=token)


def browser(site: Site, token: str) -> aiohttp.ClientSession:
    headers = {"Authorization": f"Bearer {token}"}
    return aiohttp.ClientSession(f"http://127.0.0.1:{site.port}", headers=headers, raise_for_status=True)


class Crowd(msgspec.Struct):
    """One in `divisor` of the people. With `is_old`, they have the clients of 0.9.0."""

    site: Site
    divisor: int
    is_old: bool

    def encode(self) -> bytes:
        return msgspec.json.encode(self) + b"\n"

    async def run(self) -> None:
        kinds = (
            [self._terminal] * (TERMINALS_COUNT // self.divisor)
            + [self._dashboard_list] * (LISTS_COUNT // self.divisor)
            + [self._web_list] * (WEB_LISTS_COUNT // self.divisor)
            + [self._cluster_page] * (CLUSTER_PAGES_COUNT // self.divisor)
        )
        people = list(zip(kinds, itertools.cycle(PROJECTS)))
        random.Random(1).shuffle(people)
        async with anyio.create_task_group() as group:
            for person, project in people:
                group.start_soon(person, self.site.tokens[project])
                await anyio.sleep(ARRIVAL_S / len(people))
            print("arrived", flush=True)

    async def _terminal(self, token: str) -> None:
        """Wait like `ffd run` for one of the project's newest runs."""
        async with await self.site.connect(token) as client, anyio.create_task_group() as group:
            ref = str(random.choice(await client.list(states=["waiting"], limit=5)).id)
            group.start_soon(_drain, client.events(ref, token=progress.START))
            group.start_soon(_drain, client.follow_log(ref))
            group.start_soon(_poll_status, client)
            while True:
                await client.why(ref, "train", brief=not self.is_old)
                await anyio.sleep(OLD_REASON_S if self.is_old else live.REDRAW_SECONDS * live.REDRAWS_PER_REASON)

    async def _dashboard_list(self, token: str) -> None:
        rows: list[WorkflowPage] = []

        async def follow(client: Client) -> None:
            async for page in client.live(WorkflowPage, limit=live_list.PAGE_SIZE):
                rows[:] = page.rows[:SCREEN_ROWS_COUNT]

        async with await self.site.connect(token) as client, anyio.create_task_group() as group:
            group.start_soon(follow, client)
            while True:
                waiting = list(filter(may_wait, rows))[:MAX_WHY_REQUESTS]
                for run in waiting:
                    await client.why(str(run.id), brief=not self.is_old)
                await anyio.sleep(POLL_INTERVAL_S if waiting else 1)

    async def _web_list(self, token: str) -> None:
        asked: list[int] = []
        asked_s = 0.0
        async with browser(self.site, token) as session:
            while True:
                listed = await self._get(session, "workflows?outputs=true&limit=50")
                runs = msgspec.convert(listed["workflows"], list[WorkflowPage])
                waiting = [run.id for run in runs if may_wait(run)][:WEB_REASONS_COUNT]
                if waiting != asked or time.monotonic() - asked_s > WEB_REASONS_S:
                    for run_id in waiting:
                        await self._get(session, f"workflows/{run_id}/why", prefer="brief")
                    asked, asked_s = waiting, time.monotonic()
                await anyio.sleep(WEB_LIST_S)

    async def _cluster_page(self, token: str) -> None:
        async with browser(self.site, token) as session:
            while True:
                await self._get(session, "overview", prefer="shared")
                await self._get(session, "racks", prefer="shared")
                await anyio.sleep(CLUSTER_PAGE_S)

    async def _get(self, session: aiohttp.ClientSession, path: str, prefer: str = "") -> Any:
        headers = {"Prefer": prefer} if prefer and not self.is_old else {}
        async with session.get(f"/api/v1/{path}", headers=headers) as response:
            return msgspec.json.decode(await response.read())


async def _drain(stream: AsyncIterator[object]) -> None:
    async for _ in stream:
        pass


async def _poll_status(client: Client) -> None:
    while True:
        await anyio.sleep(progress.STORAGE_POLL_SECONDS)
        await client.status()


def main() -> None:
    anyio.run(msgspec.json.decode(sys.stdin.readline(), type=Crowd).run)
