"""Test the launcher: per-attempt ordering, the concurrency limit, non-blocking retries and the lease check."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

import anyio
import anyio.lowlevel
from support.daemon.world import World, run

from ffd.core.effects import Launch, Settled, Stop
from ffd.core.model import AttemptId, Place
from ffd.daemon.execution.launcher import Launcher
from ffd.daemon.lease_guard import LeaseGuard
from ffd.daemon.telemetry import Metrics
from ffd.errors import Unavailable
from ffd.host.config.settings import Limits
from ffd.plugins.ports import Credentials, Lease
from ffd.plugins.runtime.virtual.runtime import VirtualRuntime


class Recorder(VirtualRuntime):
    """A virtual runtime that records its calls and can fail or block launches."""

    def __init__(self, world: World) -> None:
        super().__init__(world.cluster)
        self.calls: list[tuple[str, str]] = []
        self.env: dict[str, str] = {}
        self.is_unavailable: Callable[[str], bool] = lambda task: False
        self.error_code = ""
        self.gate: anyio.Event | None = None
        self.busy = 0
        self.max_busy = 0
        self.forgotten: list[str] = []

    async def launch(self, order: Launch, credentials: Credentials) -> None:
        self.busy += 1
        self.max_busy = max(self.busy, self.max_busy)
        try:
            if order.attempt.task == "bug":
                raise KeyError("injected runtime bug")
            if self.is_unavailable(order.attempt.task):
                raise Unavailable("too many requests", code=self.error_code)
            if self.gate is not None:
                await self.gate.wait()
            self.calls.append(("launch", order.attempt.task))
            self.env = credentials()
        finally:
            self.busy -= 1

    async def stop(self, attempt: AttemptId, ranks: int, grace_ms: int, reason: str) -> None:
        self.calls.append(("stop", attempt.task))

    async def forget(self, attempts: Sequence[AttemptId]) -> None:
        self.forgotten += [attempt.task for attempt in attempts]
        self.calls.append(("forget", str(len(attempts))))


class Harness:
    def __init__(self, workers: int) -> None:
        world = World()
        deps = world.deps(limits=Limits(launches_count=workers))
        self.runtime = Recorder(world)
        self.lease_guard = LeaseGuard(Lease(1, "one", 10_000), world.clock.monotonic_ms(), world.clock)
        self.clock = world.clock
        self.metrics = Metrics()
        self.launcher = Launcher(deps, self.runtime, self.lease_guard, self.metrics, "unix:/here")


@asynccontextmanager
async def running_launcher(workers: int = 4) -> AsyncIterator[Harness]:
    harness = Harness(workers)
    async with anyio.create_task_group() as group:
        for work in harness.launcher.tasks():
            group.start_soon(work)
        yield harness
        harness.launcher.close()
        group.cancel_scope.cancel()


def attempt_id(task: str) -> AttemptId:
    return AttemptId(1, task, 0, 1)


def launch(task: str) -> Launch:
    return Launch(attempt_id(task), "wf.1", "default", (Place("n0"),))


def stop(task: str) -> Stop:
    return Stop(attempt_id(task), 1, 1_000, "cancelled")


@run
async def test_task_receives_the_daemon_address_and_a_token() -> None:
    async with running_launcher() as harness:
        harness.launcher.perform(launch("a"))
        await anyio.sleep(0.001)
        assert harness.runtime.env == {"FFD_ADDRESS": "unix:/here", "FFD_TOKEN": "token of 1/a[0]#1"}


@run
async def test_a_stop_never_overtakes_its_launch() -> None:
    async with running_launcher() as harness:
        harness.runtime.gate = anyio.Event()
        harness.launcher.perform(launch("a"))
        harness.launcher.perform(stop("a"))
        harness.launcher.perform(Settled(attempt_id("a")))
        harness.launcher.perform(stop("b"))
        await anyio.sleep(5)
        assert harness.runtime.calls == [("stop", "b")]
        harness.runtime.gate.set()
        await anyio.sleep(1)
        assert harness.runtime.calls[1:] == [("launch", "a"), ("stop", "a"), ("forget", "1")]


@run
async def test_finalized_attempts_are_forgotten_in_one_batch() -> None:
    async with running_launcher() as harness:
        for name in ("a", "b", "c"):
            harness.launcher.perform(Settled(attempt_id(name)))
            await anyio.sleep(0.01)
        assert harness.runtime.calls == []
        await anyio.sleep(1)
        assert harness.runtime.calls == [("forget", "3")]


@run
async def test_concurrent_launches_are_limited() -> None:
    async with running_launcher(workers=3) as harness:
        harness.runtime.gate = anyio.Event()
        for number in range(10):
            harness.launcher.perform(launch(f"t{number}"))
        await anyio.sleep(1)
        assert harness.runtime.busy == 3 and len(harness.launcher) == 7
        harness.runtime.gate.set()
        await anyio.sleep(1)
        assert len(harness.runtime.calls) == 10 and harness.runtime.max_busy == 3


@run
async def test_failed_launch_is_retried_without_blocking_others() -> None:
    async with running_launcher(workers=1) as harness:
        tries = []

        def is_unavailable(task: str) -> bool:
            tries.append(task)
            return task == "bad" and tries.count("bad") < 4

        harness.runtime.is_unavailable = is_unavailable
        harness.launcher.perform(launch("bad"))
        harness.launcher.perform(launch("good"))
        await anyio.sleep(0.001)
        assert harness.runtime.calls == [("launch", "good")]
        await anyio.sleep(60)
        assert harness.runtime.calls == [("launch", "good"), ("launch", "bad")]
        assert tries.count("bad") == 4


@run
async def test_full_disk_is_reported_until_all_pending_launches_succeed() -> None:
    async with running_launcher() as harness:
        harness.runtime.is_unavailable, harness.runtime.error_code = lambda task: True, "storage_full"
        harness.launcher.perform(launch("a"))
        await anyio.sleep(1)
        assert harness.launcher.degraded == "storage full: task launches are paused"
        harness.runtime.is_unavailable = lambda task: False
        harness.launcher.perform(launch("b"))
        await anyio.sleep(0.001)
        assert (harness.runtime.calls, harness.launcher.degraded) == ([("launch", "b"), ("launch", "a")], "")


@run
async def test_stop_replaces_a_launch_that_is_being_retried() -> None:
    async with running_launcher() as harness:
        harness.runtime.is_unavailable = lambda task: True
        harness.launcher.perform(launch("a"))
        await anyio.sleep(0.01)
        harness.launcher.perform(stop("a"))
        await anyio.sleep(0.01)  # the stop must not wait for the retry delay
        assert harness.runtime.calls == [("stop", "a")]
        await anyio.sleep(600)
        assert harness.runtime.calls == [("stop", "a")]


@run
async def test_nothing_starts_on_an_expired_lease() -> None:
    async with running_launcher() as harness:
        await anyio.sleep(10)
        harness.launcher.perform(launch("a"))
        harness.launcher.perform(stop("b"))
        await anyio.sleep(10)
        assert harness.runtime.calls == []
        harness.lease_guard.renew(harness.clock.monotonic_ms())
        await anyio.sleep(0.001)
        assert sorted(harness.runtime.calls) == [("launch", "a"), ("stop", "b")]


@run
async def test_many_finalized_attempts_are_split_into_batches() -> None:
    async with running_launcher() as harness:
        for number in range(1_500):
            harness.launcher.perform(Settled(attempt_id(f"t{number}")))
        await anyio.sleep(1)
        assert harness.runtime.forgotten == [f"t{number}" for number in range(1_500)]
        assert len(harness.runtime.calls) == 2


@run
async def test_bug_in_one_launch_does_not_affect_others() -> None:
    """The launcher stops any replicas that may have started, so that the runtime reports how the attempt ended."""
    async with running_launcher(workers=1) as harness:
        harness.launcher.perform(launch("bug"))
        harness.launcher.perform(launch("good"))
        await anyio.sleep(1)
        assert harness.runtime.calls == [("stop", "bug"), ("launch", "good")]
