"""Test harness for daemons that share a virtual clock, a virtual cluster and an in-memory database.

Tests run in `ffd.testing.simloop`, which advances the clock only when every coroutine is blocked. Sleeping therefore
takes no real time.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, cast

import anyio
import structlog

from ffd.core.commands import Accepted, Submit
from ffd.core.effects import Launch
from ffd.core.model import Node
from ffd.core.spec import Need, Spec, Task
from ffd.daemon.app import Daemon
from ffd.daemon.clock import Alarm
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.failpoints import Failpoints
from ffd.daemon.running_term import RunningTerm
from ffd.host.config.settings import DaemonSettings, Limits, Scheduling, Settings
from ffd.plugins.logs.memory import MemoryLogs
from ffd.plugins.ports import Batch, Head, Store
from ffd.plugins.runtime.virtual.runtime import VirtualCluster, VirtualRuntime
from ffd.plugins.store.memory import MemoryDatabase, MemoryStore
from ffd.protocol.shapes import WatchPage
from ffd.testing.simloop import SimLoop, simulate

TTL_MS = 10_000


class SimClock:
    """A clock that reads the virtual time of the running SimLoop.

    Attributes:
        wall_shift_ms: An offset added to the wall clock to simulate a clock jump.
    """

    def __init__(self) -> None:
        self.wall_shift_ms = 0

    def wall_ms(self) -> int:
        return _loop().now_ms() + self.wall_shift_ms

    def monotonic_ms(self) -> float:
        return round(_loop().time() * 1000, 6)  # without rounding, float error makes timers busy-loop

    def call_at(self, monotonic_ms: float, call: Callable[[], None]) -> Alarm:
        return _loop().call_at(monotonic_ms / 1000, call)

    async def sleep_ms(self, duration_ms: float) -> None:
        await anyio.sleep(duration_ms / 1000)


def _loop() -> SimLoop:
    import asyncio

    return cast(SimLoop, asyncio.get_running_loop())


class SimEntropy:
    """An entropy source that always returns zeros."""

    def random_bytes(self, count: int) -> bytes:
        return bytes(count)


class FaultyStore(MemoryStore):
    """A memory store that calls a hook before each commit. The hook can delay the commit, or raise to fail it."""

    def __init__(self, database: MemoryDatabase) -> None:
        super().__init__(database)
        self.before_commit: Callable[[Batch], Awaitable[None]] | None = None
        self.commits: list[Batch] = []

    async def commit(self, batch: Batch) -> Head:
        if self.before_commit is not None:
            await self.before_commit(batch)
        head = await super().commit(batch)
        self.commits.append(batch)
        return head


class World:
    """A database and a cluster shared by any number of daemons."""

    def __init__(self, node_slots: int = 1_000, gpu_count: int = 0) -> None:
        self.clock = SimClock()
        self.database = MemoryDatabase()
        self.cluster = VirtualCluster((Node("n0", cpu_millis=64_000, slot_count=node_slots, gpu_count=gpu_count),))
        self.cluster.on_start = self._on_start
        self.started_count = 0  # total number of replicas started
        self.logs = MemoryLogs()
        self.log = structlog.testing.CapturingLogger()

    def _on_start(self, launch: Launch, rank: int) -> None:
        self.started_count += 1

    def deps(
        self,
        store: Store | None = None,
        limits: Limits | None = None,
        owner: str = "one",
        scheduling: Scheduling | None = None,
    ) -> Dependencies:
        daemon = DaemonSettings(lease_ttl_ms=TTL_MS)
        return Dependencies(
            settings=Settings(daemon=daemon, limits=limits or Limits(), scheduling=scheduling or Scheduling()),
            store=store or MemoryStore(self.database),
            make_runtime=lambda: VirtualRuntime(self.cluster),
            logs=self.logs,
            clock=self.clock,
            entropy=SimEntropy(),
            failpoints=Failpoints(),
            mint=lambda attempt: f"token of {attempt.label()}",
            owner=owner,
            log=self.log,
        )

    @asynccontextmanager
    async def daemon(self, deps: Dependencies | None = None, **kwargs: Any) -> AsyncIterator[Daemon]:
        """Start a daemon, yield it once it is the leader or a standby, and stop it on exit."""
        daemon = Daemon(deps or self.deps(**kwargs))
        async with anyio.create_task_group() as group:
            group.start_soon(daemon.run)
            await daemon.settled.wait()
            yield daemon
            daemon.stop()

    def messages(self) -> list[str]:
        """Return the messages that the daemons logged."""
        return [call.args[0] for call in self.log.calls]


def run(test: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    """Wrap an async test in a synchronous one that runs in virtual time, with a timeout of one virtual day."""

    def wrapper() -> None:
        async def bounded() -> None:
            with anyio.fail_after(86_400):
                await test()

        simulate(bounded())

    wrapper.__name__, wrapper.__doc__ = test.__name__, test.__doc__
    return wrapper


# ------------------------------------------------------------------------------------------------------- workflows


def task(name: str, *needs: str, **kwargs: Any) -> Task:
    return Task(name=name, kind="command", argv=("true",), needs=tuple(Need(need) for need in needs), **kwargs)


def lasting(name: str, duration: str, *needs: str, **kwargs: Any) -> Task:
    return task(name, *needs, env={"VIRTUAL_DURATION": duration}, **kwargs)


def failing(name: str, *needs: str) -> Task:
    return task(name, *needs, env={"VIRTUAL_EXIT": "3"})


def submit_of(*tasks: Task, name: str = "wf", digest: str = "", ttl_success_ms: int = 0, **kwargs: Any) -> Submit:
    spec = Spec(name=name, tasks=tasks or (task("a"), task("b", "a")), ttl_success_ms=ttl_success_ms)
    return Submit(spec=spec, spec_digest=digest or repr(spec), **kwargs)


async def submit(daemon: Daemon, *tasks: Task, **kwargs: Any) -> Accepted:
    accepted = await daemon.engine.ask(submit_of(*tasks, **kwargs))
    assert isinstance(accepted, Accepted)
    return accepted


async def ended(daemon: Daemon, workflow: int) -> str:
    """Wait for the workflow to end and return its final state."""
    async for _ in daemon.engine.watch(workflow, "0.0"):
        pass
    return (await daemon.engine.workflow(workflow)).state


async def pages(stream: AsyncIterator[WatchPage], kind: str) -> list[WatchPage]:
    """Collect pages up to and including the first one that contains an event of `kind`."""
    collected = []
    async for page in stream:
        collected.append(page)
        if any(event.kind == kind for event in page.events):
            break
    return collected


def leader_term(daemon: Daemon) -> RunningTerm:
    assert isinstance(daemon.engine.term, RunningTerm)
    return daemon.engine.term
