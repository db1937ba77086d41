"""Measure the extra daemon CPU use caused by 50 open dashboards at 1,000 events per second.

In three scenarios, all dashboards show the same list, each shows a different workflow, and all show the overview.
"""

import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing
from typing import Any

import anyio

from bench.daemon import Daemon, daemon, document
from bench.table import show, verdict
from ffd.client.client import Client
from ffd.client.live_client import LivePage
from ffd.core.overview_pages import OverviewPage, PlacementPage, RackPage, RunPage
from ffd.core.pages import TaskPage, WorkflowPage

WATCHERS = 50
PARALLEL = 4  # Concurrent one-second tasks per workflow. With 50 workflows, this gives 200 tasks per second.
EVENTS_COUNT = 5  # Events per task, from admission to completion.
SECONDS = 15.0
TASKS_COUNT = 700  # Tasks per workflow, enough to last for all rounds.


class UpdateRecorder:
    """A recorder for the delivery latency of dashboard updates."""

    def __init__(self) -> None:
        self.ages_ms: list[float] = []

    async def watch(self, client: Client, handle: str) -> None:
        """Watch the tasks of the workflow `handle`, or the workflow list if `handle` is empty."""
        await self._record(client.live(TaskPage, handle) if handle else client.live(WorkflowPage, order="oldest"))

    async def watch_overview(self, client: Client, handle: str) -> None:
        """Watch the lists of the overview screen, with the workflow `handle` selected."""
        async with anyio.create_task_group() as group:
            group.start_soon(self._record, client.live(OverviewPage))
            group.start_soon(self._record, client.live(RackPage))
            group.start_soon(self._record, client.live(PlacementPage, handle))
            group.start_soon(self._record, client.live(RunPage))
            group.start_soon(self._record, client.live(WorkflowPage, states=("failed",)))

    async def _record(self, pages: AsyncIterator[LivePage[Any]]) -> None:
        async with aclosing(pages) as stream:  # type: ignore[type-var]
            async for page in stream:
                self.ages_ms.append(time.time() * 1000 - page.at_ms)


async def ended_count(client: Client) -> int:
    return sum(page.counts.get("succeeded", 0) for page in await client.list(limit=WATCHERS))


async def cost(
    server: Daemon, clients: list[Client], handles: list[str], is_overview: bool = False
) -> tuple[float, float, UpdateRecorder]:
    """Measure the daemon's load while `clients` watch it. Pass no clients to measure the baseline.

    Returns (CPU use in percent of a core, events per second, recorded updates).
    """
    updates = UpdateRecorder()
    async with server.client() as client, anyio.create_task_group() as group:
        for watcher, handle in zip(clients, handles, strict=False):
            group.start_soon(updates.watch_overview if is_overview else updates.watch, watcher, handle)
        await anyio.sleep(3)
        updates.ages_ms.clear()
        ended, cpu_s, start = await ended_count(client), server.cpu_s(), time.perf_counter()
        await anyio.sleep(SECONDS)
        took_s, cpu_s = time.perf_counter() - start, server.cpu_s() - cpu_s
        events = EVENTS_COUNT * (await ended_count(client) - ended)
        group.cancel_scope.cancel()
    return 100 * cpu_s / took_s, events / took_s, updates


async def measure() -> list[tuple[str, str, str]]:
    task = {"command": ["true"], "foreach": list(range(TASKS_COUNT)), "env": {"VIRTUAL_DURATION": "1s"}}
    source = document("busy", {"work": task}, max_parallel=PARALLEL)
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(daemon("--runtime", "virtual", "--pretend", "64x8:H100"))
        clients = [await stack.enter_async_context(server.client()) for _ in range(WATCHERS)]
        handles = [(await clients[0].submit(source)).handle for _ in range(WATCHERS)]
        before, events, _ = await cost(server, [], [])
        shared, _, shared_updates = await cost(server, clients, [""] * WATCHERS)
        # The machine's speed drifts, so measure a baseline before and after each scenario.
        between, _, _ = await cost(server, [], [])
        separate, _, separate_updates = await cost(server, clients, handles)
        after, _, _ = await cost(server, [], [])
        overview, _, overview_updates = await cost(server, clients, handles, is_overview=True)
        last, _, _ = await cost(server, [], [])
    return [
        (
            "the daemon without dashboards",
            f"{before:.1f}, {between:.1f}, {after:.1f} % of a core",
            f"at {events:,.0f} events/s",
        ),
        *rows("50 dashboards that show the same list", shared - (before + between) / 2, shared_updates),
        *rows("50 dashboards that show different workflows", separate - (between + after) / 2, separate_updates),
        *rows("50 dashboards that show the overview", overview - (after + last) / 2, overview_updates),
    ]


def rows(label: str, percent: float, updates: UpdateRecorder) -> list[tuple[str, str, str]]:
    ages_ms = sorted(updates.ages_ms)
    rate = len(ages_ms) / SECONDS / WATCHERS
    latency = f"p50 {ages_ms[len(ages_ms) // 2]:.0f} ms, p99 {ages_ms[len(ages_ms) * 99 // 100]:.0f} ms"
    return [
        (label, f"{percent:.1f} % of a core", verdict(percent, 10, 5, less=True)),
        (f"  {rate:.1f} updates/s each", latency, ""),
    ]


def main() -> None:
    show(anyio.run(measure))
