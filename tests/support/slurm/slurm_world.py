"""Run the runtime conformance suite against the test cluster. This is a script for its login node.

It prints one JSON object, which maps each check's name to its traceback, or to "" if it passed. With the argument
`sbatch`, the replicas are `sbatch` tasks.
"""

import asyncio
import json
import os
import sys
import traceback
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from ffd.core.effects import BatchWaiting, Launch
from ffd.core.model import AttemptId, Place
from ffd.core.spec import Gang, Resources
from ffd.plugins.logs.files import FileLogs
from ffd.plugins.ports import Credentials, Found, StoreIdentity
from ffd.plugins.runtime.slurm.runtime import SlurmRuntime
from ffd.plugins.runtime.slurm.settings import SlurmSettings
from ffd.testing.conformance import runtime as suite
from ffd.testing.conformance.runtime import CHECKS, PATIENCE_S, Check, Wish
from ffd.testing.polling import next_poll
from support.conformance.runtime_worlds import LocalWorld

PARALLEL_COUNT = 3
# A job script has one rank, Slurm decides its signals, its failures always have a cause, and a new daemon follows it
# only once the core has repeated its launch. The other checks assume otherwise.
SBATCH_CHECKS = (
    suite.a_replica_starts_and_then_exits,
    suite.outputs_come_with_the_exit,
    suite.concurrent_exits_are_all_reported,
    suite.launching_twice_starts_once,
    suite.an_attempt_that_never_started_can_be_stopped,
    suite.an_exited_replica_can_be_stopped,
    suite.report_only_launch_resends_status_after_a_restart,
)


class PlacingRuntime(SlurmRuntime):
    """Places each replica on `node`, as the core would. A check may build its orders before there is a node."""

    node = ""

    def is_open(self, node: str) -> bool:
        return self._workers[node].is_open

    async def launch(self, order: Launch, credentials: Credentials) -> None:
        await super().launch(replace(order, places=(Place(self.node),) * len(order.places)), credentials)


class SlurmWorld(LocalWorld):
    """The local world's shell scripts, in an allocation of one node. Its named pipes work across the test cluster."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.settings_table = SlurmSettings(work_dir=str(directory / "work"), idle_ms=600_000)
        self._store = StoreIdentity(os.urandom(8).hex(), 1)

    async def open(self) -> SlurmRuntime:
        runtime = PlacingRuntime(self.state_dir, FileLogs(self.state_dir), settings=self.settings_table)
        runtime.set_store(self._store)
        await runtime.list()
        pool = runtime.batch_pools().pools[0]
        waiting = BatchWaiting(Resources(cpu_millis=1000), Gang(), 1, 60_000, pool.name, node_kind=pool.node.name)
        async with asyncio.timeout(2 * PATIENCE_S):
            while not (names := [each.name for each in await runtime.inventory() if runtime.is_open(each.name)]):
                # A worker that has replicas only needs time to reconnect.
                await runtime.demand(() if await runtime.list() else (waiting,))
                await next_poll()
        await runtime.demand(())
        runtime.node = names[0]
        return runtime

    async def finish(self, found: Found) -> None:
        """Let a replica exit. `found.ref` names its node, so look for its process, which the login node can see."""
        marks = {f"FFD_RANK={found.rank}", f"REPLICA_PREFIX={self._path_prefix(found.attempt)}"}
        assert any(marks <= each for each in environments()), f"{found} has no process"
        pipe = os.open(self.pipe(found.attempt, found.rank, "end"), os.O_RDWR)
        try:
            os.write(pipe, b"\n")
            async with asyncio.timeout(PATIENCE_S):
                while any(marks <= each for each in environments()):
                    await next_poll()
        finally:
            os.close(pipe)

    def order(self, attempt: AttemptId, wish: Wish, replicas: int = 1) -> Launch:
        launch = super().order(attempt, wish, replicas)
        return replace(launch, env={"REPLICA_PREFIX": str(self._path_prefix(attempt))})


class SbatchWorld(SlurmWorld):
    """The same scripts, each as a Slurm job of its own."""

    async def open(self) -> SlurmRuntime:
        settings = replace(self.settings_table, poll_ms=1_000)
        runtime = SlurmRuntime(self.state_dir, FileLogs(self.state_dir), settings=settings)
        runtime.set_store(self._store)
        await runtime.list()
        return runtime

    def order(self, attempt: AttemptId, wish: Wish, replicas: int = 1) -> Launch:
        launch = super().order(attempt, wish, replicas)
        arguments = "--mem=100M", "--export=ALL,FFD_RANK=0", "--wrap", launch.script
        return replace(launch, is_sbatch=True, script="", argv=arguments)


def environments() -> Iterator[set[str]]:
    for path in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):
            yield set(os.fsdecode(path.read_bytes()).split("\0"))


async def run_check(check: Check, world: type[SlurmWorld], slots: asyncio.Semaphore) -> str:
    directory = Path.home() / str(CHECKS.index(check))
    directory.mkdir()
    async with slots:
        try:
            await check(world(directory))
        except Exception:  # noqa: BLE001
            return traceback.format_exc()
    return ""


async def main() -> None:
    world, checks = SlurmWorld, CHECKS
    if sys.argv[1:] == ["sbatch"]:
        world, checks = SbatchWorld, SBATCH_CHECKS
    slots = asyncio.Semaphore(PARALLEL_COUNT)
    failures = await asyncio.gather(*(run_check(check, world, slots) for check in checks))
    print(json.dumps({check.__name__: failure for check, failure in zip(checks, failures, strict=True)}))


if __name__ == "__main__":
    asyncio.run(main())
