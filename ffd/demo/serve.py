"""The demo's daemon, put together and kept going: nodes, their past, and people who submit more all the time.

    async with cluster(folder, Asked()) as daemon: ...       # daemon.address: where any client finds it

Called by `ffd demo`. Never here: the terminal.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import count
from pathlib import Path

import anyio
import msgspec
from msgspec.structs import replace

from ffd.api.engine import Engine
from ffd.core.commands import Accepted
from ffd.core.effects import Launch
from ffd.core.policy import Policy
from ffd.core.reports import AnyReport, ReplicaExited
from ffd.daemon.bootstrap import Running, running
from ffd.daemon.clock import Clock, SystemClock
from ffd.daemon.dependencies import Dependencies
from ffd.demo.cluster import Runtime, Ticks
from ffd.demo.history import Past
from ffd.demo.logs import Logs
from ffd.demo.work import Work
from ffd.errors import FfdError
from ffd.plugins.pretend import parse_pretend
from ffd.plugins.runtime.virtual.runtime import VirtualCluster
from ffd.plugins.simulated_task import Behaviour
from ffd.protocol.address import state_address
from ffd.settings import DaemonSettings, Retention, Scheduling, Settings, Telemetry

# Times of the workload, all `speed` times as short on the clock:
START_MS = 30_000  # from the order to start a task until it runs: an image is fetched, processes find each other
KEPT_MS = 5 * 3_600_000  # ended workflows stay so long
LOST_EVERY_MS, LOST_MS = 2 * 3_600_000, 1_200_000  # a node is lost so often, for so long
LOST_STEP = 389  # from one node that is lost to the next

HOURS = 3  # of submits that are drawn at once
PATIENT_COUNT = 1_000  # people submit no more while so many tasks wait


class Asked(msgspec.Struct, frozen=True, kw_only=True):
    """Flags of `ffd demo`."""

    speed: float = 60
    nodes_count: int = 1_000
    seed: int = 1


class Demo:
    """What is simulated around a daemon: `prepare` its parts, then `run` beside it."""

    def __init__(self, asked: Asked, clock: Clock) -> None:
        self.nodes = parse_pretend(f"{asked.nodes_count}x8:H100")
        self.work = Work(asked.speed, asked.seed, asked.nodes_count)
        self.logs = Logs(clock.wall_ms, lambda workflow: self.work.tags.pop(workflow, None))
        self.ticks = Ticks(clock)
        self.cluster = VirtualCluster(self.nodes, clock=self.ticks)
        self.cluster.listeners.append(self._hear)
        self._speed = asked.speed
        self._clock = clock
        self._begin_ms = 0

    def settings(self, folder: Path) -> Settings:
        """Of its daemon; what counts time in them is as fast as the rest."""
        kept_ms = round(KEPT_MS / self._speed)
        return Settings(
            daemon=DaemonSettings(
                state_dir=str(folder), listen=(state_address(str(folder)),), runtime="virtual", store="memory"
            ),
            scheduling=Scheduling(patience_ms=max(1, round(Policy().patience_ms / self._speed))),
            retention=Retention(success_ms=kept_ms, failure_ms=kept_ms),
            telemetry=Telemetry(log_level="error"),
        )

    async def prepare(self, parts: Dependencies) -> Dependencies:
        """The parts of a daemon that has led for a day."""
        self._begin_ms = self._clock.wall_ms()
        past = Past(self.work, self.nodes, parts.settings, self.logs, self._begin_ms)
        living = past.run()
        await past.store(parts.store)
        behaviours = {found.order.attempt: found.rest(self._begin_ms) for found in living}
        self.cluster.behave = lambda order, rank: behaviours[order.attempt]
        for found in living:
            for rank in range(len(found.order.places)):
                self.cluster.start(found.order, rank)
        self.cluster.behave = self._behave
        start_ms = START_MS / self._speed
        return replace(parts, logs=self.logs, make_runtime=lambda: Runtime(self.cluster, start_ms))

    def _behave(self, order: Launch, rank: int) -> Behaviour:
        found = self.work.behave(order, rank)
        if not rank:
            self.logs.began(order, found, self._clock.wall_ms())
        return found

    def _hear(self, report: AnyReport) -> None:
        if isinstance(report, ReplicaExited) and not report.rank:
            self.logs.ended(report.attempt, report.at_ms)

    async def run(self, engine: Engine) -> None:
        """Until cancelled: time passes on the nodes, people submit, a node is lost now and then."""
        async with anyio.create_task_group() as group:
            group.start_soon(self.ticks.run)
            group.start_soon(self._submit, engine)
            group.start_soon(self._lose_nodes)

    async def _submit(self, engine: Engine) -> None:
        for number in count():
            for drawn in self.work.submits(number, HOURS):
                await self._clock.sleep_ms(self._begin_ms + drawn.at_ms - self._clock.wall_ms())
                if (await engine.status()).ready_count >= PATIENT_COUNT:
                    continue
                with suppress(FfdError):  # whoever looks at the demo may have disabled the tenant
                    answer = await engine.ask(drawn.command)
                    assert isinstance(answer, Accepted)
                    self.work.tags[answer.workflow] = drawn.tag

    async def _lose_nodes(self) -> None:
        for number in count(1):
            await self._clock.sleep_ms(LOST_EVERY_MS / self._speed)
            node = self.nodes[number * LOST_STEP % len(self.nodes)]
            self.cluster.lose_node(node.name)
            await self._clock.sleep_ms(LOST_MS / self._speed)
            self.cluster.add_node(node)


@asynccontextmanager
async def cluster(folder: Path, asked: Asked) -> AsyncIterator[Running]:
    """For as long as the block. All that it needs on disk is in `folder`."""
    demo = Demo(asked, SystemClock())
    async with running(demo.settings(folder), demo.prepare) as daemon, anyio.create_task_group() as group:
        group.start_soon(demo.run, daemon.engine)
        yield daemon
        group.cancel_scope.cancel()
