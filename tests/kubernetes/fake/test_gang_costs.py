"""Count the requests, events and bytes that a gang costs for each replica. None of them may grow with its size."""

import asyncio
import json
import re
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path

import msgspec
import pytest
from aiohttp import web
from support.kubernetes.fake_api import TOKEN, error_response
from support.kubernetes.kubernetes_world import NODES_COUNT, KubernetesWorld, fake_world
from support.kubernetes.outages import REQUESTS, running_daemon, short_delays
from support.waiting import eventually_async

from ffd.core.model import AttemptId
from ffd.daemon.write_path import gang_batches
from ffd.plugins.ports import Batch

pytestmark = [
    pytest.mark.full,
    pytest.mark.process,
    pytest.mark.timeout(600),
    pytest.mark.parametrize("size", [32, pytest.param(256, marks=pytest.mark.full)]),
]

__all__ = ["short_delays"]  # fixtures

PATIENCE_S = 120.0
POD_BYTES = 8_000
RESTART = {"pod_writes": 6, "replica_events": 2, "sent_bytes": 8_000, "committed_bytes": 2_000}
OTHER_EVENTS_COUNT = 30  # per restart, whatever the gang's size


@pytest.fixture(autouse=True)
def endless_hold(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the batches independent of the machine's speed. If a deciding report were held, the gang would hang."""
    monkeypatch.setattr(gang_batches, "HOLD_PER_REPLICA_MS", 1e9)
    monkeypatch.setattr(gang_batches, "MAX_HOLD_MS", 1e9)


class MeteredGang:
    """A gang on a daemon that can be replaced, and what it has cost.

    Attributes:
        is_flaky: Whether one in a hundred writes to its pods fails.
        last_request: A pattern for the request that the daemon is sending when it is replaced, or "".
    """

    def __init__(self, world: KubernetesWorld, size: int) -> None:
        self.world = world
        self.size = size
        self.counts: Counter[str] = Counter()
        self.is_flaky = False
        self.last_request = ""
        self.daemon_stack = AsyncExitStack()
        self._matched_count = 0
        self._handle = world.api.handle
        world.api.handle = self._answer

    async def _answer(self, request: web.Request) -> web.StreamResponse:
        line = f"{request.method} {request.path_qs} {(await request.read()).decode(errors='replace')}"
        if request.headers["Authorization"] != f"Bearer {TOKEN}" or "-train-" not in line:
            return await self._handle(request)
        if self.last_request and re.match(self.last_request, line):
            self._matched_count += 1
            if self._matched_count > self.size // 2:
                await asyncio.Event().wait()
        self.counts.update(requests=1, sent_bytes=len(await request.read()))
        if request.method != "GET" and "/pods" in request.path:
            self.counts["pod_writes"] += 1
            if self.is_flaky and self.counts["pod_writes"] % 100 == 1:
                return error_response(500, "InternalError", "etcdserver: leader changed")
        return await self._handle(request)

    def _on_commit(self, batch: Batch) -> None:
        if not (batch.events or batch.rows.items):  # The daemon also commits records of its own.
            return
        self.counts.update(commits=1, committed_bytes=len(msgspec.msgpack.encode((batch.events, batch.rows))))
        self.counts.update("replica_events" if hasattr(event, "rank") else "other_events" for event in batch.events)

    @contextmanager
    def costs_at_most(self, event: str, **limits: float) -> Iterator[None]:
        self.counts.clear()
        yield
        costs = {name: self.counts[name] / self.size for name in limits}
        assert all(costs[name] <= limit for name, limit in limits.items()), f"{event}: {costs}"
        assert self.counts["other_events"] <= OTHER_EVENTS_COUNT

    async def start_daemon(self) -> None:
        running, self.client = await self.daemon_stack.enter_async_context(running_daemon(self.world))
        self.engine = running.daemon.engine
        self.engine.require_leader().commit_listeners.append(self._on_commit)

    @asynccontextmanager
    async def takeover_during(self, request: str) -> AsyncIterator[None]:
        """Replace the daemon after the block, once half of the pods have had this kind of request."""
        self.last_request = REQUESTS[request]
        self._matched_count = 0
        yield
        await eventually_async(lambda: self._matched_count > self.size // 2, timeout_s=PATIENCE_S)
        await self.daemon_stack.aclose()
        self.last_request = ""
        await self.start_daemon()

    async def submit(self) -> None:
        task = {"command": ["serve"], "gang": self.size, "resources": {"gpus": 8}, "retry": {"max": 9, "backoff": "0s"}}
        accepted = await self.client.submit(json.dumps({"tasks": {"train": task}}).encode())
        self.ref = str(accepted.workflow)
        self.attempt = AttemptId(accepted.workflow, "train", 0, 0)

    def exit(self, rank: int, code: int) -> None:
        self.world.nodes.pod(self.world.name(self.attempt, rank)).end.set_result(code)

    async def until_next_attempt(self) -> None:
        """Wait until the next attempt runs, and the pods of the previous one are gone."""
        self.attempt = msgspec.structs.replace(self.attempt, attempt=self.attempt.attempt + 1)
        term = self.engine.require_leader()

        def is_running() -> bool:
            current = term.state.current(self.attempt)
            return current is not None and current[2].state == "running"

        await eventually_async(is_running, timeout_s=PATIENCE_S)
        await term.commits.wait_durable()
        await self.until_pods(self.size)

    async def until_pods(self, count: int) -> None:
        await eventually_async(lambda: len(list(self.world.api.pods())) == count, timeout_s=PATIENCE_S)


def run(scenario: Callable[[MeteredGang], Awaitable[None]], directory: Path, size: int) -> None:
    """Run a scenario on a cluster with one spare node."""

    async def main() -> None:
        async with fake_world(directory) as world:
            await world.nodes.add(size + 1 - NODES_COUNT, first=NODES_COUNT)
            gang = MeteredGang(world, size)
            async with gang.daemon_stack:
                await gang.start_daemon()
                await scenario(gang)

    asyncio.run(main())


def test_a_run_with_every_kind_of_restart(tmp_path: Path, size: int) -> None:
    async def scenario(gang: MeteredGang) -> None:
        api = gang.world.api
        with gang.costs_at_most("start", pod_writes=2):
            await gang.submit()
            await gang.until_next_attempt()
        assert max(len(msgspec.json.encode(pod)) for pod in api.pods()) <= POD_BYTES

        with gang.costs_at_most("running", requests=0, commits=0):
            for rank in range(size):
                await gang.engine.progress(gang.attempt, rank, {"loss": 1.0})
                await gang.engine.heartbeat(gang.attempt, rank)
            await asyncio.gather(*[gang.engine.barrier(gang.attempt, rank, "epoch") for rank in range(size)])
            await gang.client.why(gang.ref, "train")
            await gang.client.read_log(gang.ref, "train")

        with gang.costs_at_most("crash", **RESTART):
            gang.exit(3, code=1)
            await gang.until_next_attempt()
        with gang.costs_at_most("ffd restart", **RESTART):
            await gang.client.restart(gang.ref, "train")
            await gang.until_next_attempt()
        with gang.costs_at_most("lost node", **RESTART):
            api.delete(f"/api/v1/nodes/{next(api.pods())['spec']['nodeName']}")
            await gang.until_next_attempt()
        with gang.costs_at_most("preemption", **RESTART):
            urgent = {"priority": 900, "tasks": {"urgent": {"command": ["true"], "resources": {"gpus": 8}}}}
            await gang.client.submit(json.dumps(urgent).encode())
            await gang.until_next_attempt()

        with gang.costs_at_most("normal end", pod_writes=2, committed_bytes=RESTART["committed_bytes"]):
            for rank in range(size):
                gang.exit(rank, code=0)
            await gang.until_pods(0)

    run(scenario, tmp_path, size)


def test_a_takeover_in_each_phase_of_a_restart(tmp_path: Path, size: int) -> None:
    async def scenario(gang: MeteredGang) -> None:
        await gang.submit()
        await gang.until_next_attempt()
        for request in ("stop pod", "remove finalizer", "create pod", "remove gate"):
            with gang.costs_at_most(f"takeover during {request}", pod_writes=RESTART["pod_writes"] + 2):
                async with gang.takeover_during(request):
                    gang.exit(3, code=1)
                await gang.until_next_attempt()
        with gang.costs_at_most("cancel", pod_writes=3):
            await gang.client.cancel(gang.ref)
            await gang.until_pods(0)

    run(scenario, tmp_path, size)


def test_cleanup_with_errors_and_a_takeover(tmp_path: Path, size: int) -> None:
    async def scenario(gang: MeteredGang) -> None:
        await gang.submit()
        await gang.until_next_attempt()
        gang.is_flaky = True
        with gang.costs_at_most("cleanup", pod_writes=2.2):
            async with gang.takeover_during("delete pod"):
                for rank in range(size):
                    gang.exit(rank, code=0)
            await gang.until_pods(0)

    run(scenario, tmp_path, size)
