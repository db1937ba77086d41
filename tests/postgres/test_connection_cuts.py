"""Cut a real daemon's Postgres connection at each message of each kind of transaction.

The proxy cuts the connection the first time that it sees a message, and loses the reply the second time. Each retry
therefore gets one message further. The workload repeats until it produces no new message.
"""

import json
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import Any

import anyio
import msgspec
import pytest
from support import effort
from support.postgres.wire_proxy import ANSWERED, Action, Message, WireProxy

from ffd.client import connection
from ffd.client.client import Client
from ffd.core.effects import Launch
from ffd.core.model import Node
from ffd.daemon import bootstrap
from ffd.daemon.clock import SystemClock
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.offline import fsck
from ffd.errors import Unavailable
from ffd.host.config import settings
from ffd.plugins.runtime.virtual.runtime import VirtualCluster, VirtualRuntime
from ffd.plugins.store.postgres import retention, schema
from ffd.plugins.store.postgres.settings import PostgresSettings
from ffd.plugins.store.postgres.store import PostgresStore
from ffd.testing.postgres import new_database, server

pytestmark = pytest.mark.postgres

SETTINGS = """
[daemon]
store = "postgres"
runtime = "virtual"
state_dir = "{state}"
listen = ["unix:{state}/s"]
[postgres]
dsn = "{dsn}"
[retention]
success_ms = "1d"
failure_ms = "1d"
[telemetry]
log_level = "error"
"""
TASKS = {
    "many": {"run": "true", "foreach": [0, 1, 2]},
    "gang": {"run": "true", "gang": 2, "needs": ["many"]},
    "last": {"run": "false", "needs": ["gang"], "env": {"VIRTUAL_EXIT": "1"}},
}
# Each replica starts once, except that `ffd retry` repeats the task that failed.
STARTS = {
    ("many", 0, 0): 1,
    ("many", 1, 0): 1,
    ("many", 2, 0): 1,
    ("gang", 0, 0): 1,
    ("gang", 0, 1): 1,
    ("last", 0, 0): 2,
}
# One statement from each kind of transaction: lease, renewal, load, commit, retry, partitions and retention.
KINDS = (
    "UPDATE ffd.fence SET epoch", "UPDATE ffd.lease SET renewals", "SELECT name, row FROM ffd.meta", "WITH fence AS",
    "SELECT id FROM ffd.workflows", "CREATE TABLE ffd.story_w", "WITH gone AS", "DROP TABLE ffd.story_w",
    "DELETE FROM ffd.leaving", "DELETE FROM ffd.commits",
)  # fmt: skip


class HastyClock(SystemClock):
    """A clock that shortens backoffs and intervals, and that the test can move to a later week."""

    weeks = 0

    def wall_ms(self) -> int:
        return super().wall_ms() + self.weeks * schema.WEEK_MS

    async def sleep_ms(self, duration_ms: float) -> None:
        await super().sleep_ms(min(duration_ms / 20, 10))


class Cutter:
    """The proxy's policy: fail each new message in both ways, and a random few of the others.

    Seed 0 is quicker, because it cuts only at the last message of each statement.
    """

    def __init__(self, seed: int) -> None:
        self.cuts: set[tuple[Message, Action]] = set()
        self._seed = seed
        self._random = Random(seed)
        self._chance = self._random.choice((0.001, 0.003, 0.006))

    def __call__(self, message: Message) -> Action:
        if not self._seed and message.kind not in ("startup", "Q", "S"):
            return ""
        actions: tuple[Action, ...] = ("cut", "cut reply") if message.kind in ANSWERED else ("cut",)
        for action in actions:
            if (message, action) not in self.cuts:
                self.cuts.add((message, action))
                return action
        return self._random.choice(actions) if self._random.random() < self._chance else ""


class SweepWatcher:
    """An observer of retention. A workflow leaves the list first, and cut sweeps delete its rows some time later."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._finished_count = 0
        self._delete = retention.delete
        monkeypatch.setattr(retention, "delete", self._observe)

    async def _observe(self, *arguments: Any) -> list[int]:
        workflows = await self._delete(*arguments)
        self._finished_count += not workflows  # a sweep that marked workflows returns them even if it was cut
        return workflows

    async def wait_until_finished(self) -> None:
        """Wait for a sweep that marks no workflow and runs to its end."""
        count = self._finished_count
        while self._finished_count == count:
            await HastyClock().sleep_ms(1_000)


@effort.each_seed([0], fresh=1)
def test_every_task_runs_exactly_once_whichever_message_is_cut(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(connection, "FIRST_PAUSE_S", 0.01)
    monkeypatch.setattr(connection, "LONGEST_PAUSE_S", 0.02)
    new_database("cuts")
    anyio.run(run_with_cuts, tmp_path, Cutter(seed), SweepWatcher(monkeypatch))


async def run_with_cuts(state: Path, cutter: Cutter, sweeps: SweepWatcher) -> None:
    clock, starts = HastyClock(), Counter[tuple[int, str, int, int]]()
    cluster = VirtualCluster((Node("n0", cpu_millis=64_000, slot_count=100),))

    def count_start(launch: Launch, rank: int) -> None:
        starts[launch.attempt.workflow, launch.attempt.task, launch.attempt.item, rank] += 1

    async def instrument(deps: Dependencies) -> Dependencies:
        proxy.decide, cluster.on_start = cutter, count_start
        return msgspec.structs.replace(deps, clock=clock, make_runtime=lambda: VirtualRuntime(cluster))

    async with WireProxy(server()) as proxy:
        configured = settings.load(SETTINGS.format(state=state, dsn=proxy.dsn("cuts")), "ffd.toml")
        async with bootstrap.running(configured, instrument) as running:
            await running.daemon.entered.wait()
            workflows, cuts_count = [], 0
            async with await Client.connect(running.address) as client:
                while cuts_count < (cuts_count := len(cutter.cuts)):
                    workflows.append(await run_workflow(client, f"key-{clock.weeks}"))
                    clock.weeks += 1
                    while await retried(client.list):  # until retention has marked the workflow for deletion
                        await clock.sleep_ms(1_000)
                    await sweeps.wait_until_finished()
            assert not running.daemon.stopping.is_set()
    assert starts == {(workflow, *replica): count for workflow in workflows for replica, count in STARTS.items()}
    for kind in KINDS:
        assert any(message.sql.startswith(kind) for message, _ in cutter.cuts), kind
    async with PostgresStore(PostgresSettings(dsn=server().dsn("cuts")), state) as store:
        assert (await store.verify()).faults == ()
        assert not await fsck.check(store)


async def run_workflow(client: Client, key: str) -> int:
    """Run a workflow until it fails, and then retry it once."""
    source = json.dumps({"name": "cuts", "tasks": TASKS}).encode()
    workflow: int = (await retried(lambda: client.submit(source, key=key))).workflow
    for is_retry in (False, True):
        if is_retry:
            await retried(lambda: client.retry(str(workflow), key=f"{key}-retry"))
        while (await retried(lambda: client.get(str(workflow)))).state != "failed":
            await HastyClock().sleep_ms(1_000)
    return workflow


async def retried(call: Callable[[], Awaitable[Any]]) -> Any:
    while True:
        try:
            return await call()
        except Unavailable:
            await HastyClock().sleep_ms(1_000)
