"""Test that a local replica that cannot be killed ends, and keeps only its own resources until it has gone."""

import os
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest
from support.conformance.runtime_worlds import A, LocalWorld, launch_of
from support.freezer import frozen, needs_freezer
from support.waiting import eventually_async

from ffd.core.cluster.node_capacity import NodeCapacity
from ffd.core.model import Place
from ffd.core.reports import AnyReport, InventoryReported
from ffd.core.spec import Resources
from ffd.plugins.runtime.local import stuck_replicas
from ffd.plugins.runtime.local.supervisor_client import SupervisorClient
from ffd.testing.conformance.runtime import Watched, opened

pytestmark = [pytest.mark.process, pytest.mark.anyio, pytest.mark.slow]

MAIN = 'echo $$ > "$PIDS.$FFD_RANK"; exec sleep 600'
CHILD = 'sleep 600 & echo $! > "$PIDS.$FFD_RANK"; wait'
# Like a process that hangs while it exits, this one cannot be found by its environment.
UNMARKED_CHILD = 'setsid env -i sh -c \'echo $$ > "$0"; exec sleep 600\' "$PIDS.$FFD_RANK" & wait'


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LocalWorld:
    monkeypatch.setattr(stuck_replicas, "CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr(stuck_replicas, "PATIENCE_S", 0.5)
    return LocalWorld(tmp_path, pretend="1x4:H100")


async def start(watched: Watched, world: LocalWorld, script: str, count: int) -> int:
    """Start a gang in which each rank has the GPU of its number, and return the PID that rank 0 has written."""
    (node,) = await watched.runtime.inventory()
    places = tuple(Place(node.name, (rank,)) for rank in range(count))
    env = {"PIDS": str(world.directory / "pid")}
    await watched.launch(launch_of(A, script=script, places=places, env=env, resources=Resources(gpu_count=1)))
    await watched.started(A, count)
    files = [world.directory / f"pid.{rank}" for rank in range(count)]
    await eventually_async(lambda: all(file.exists() and file.read_text() for file in files))
    return int(files[0].read_text())


def free_gpus(reports: list[AnyReport]) -> list[int]:
    nodes = [report.nodes[0] for report in reports if isinstance(report, InventoryReported)]
    return NodeCapacity(nodes[-1]).gpus if nodes else []


@needs_freezer
@pytest.mark.parametrize("script", [MAIN, CHILD, UNMARKED_CHILD], ids=["main", "child", "unmarked"])
async def test_a_frozen_process_keeps_its_gpu_across_a_restart(world: LocalWorld, script: str) -> None:
    with ExitStack() as freezer:
        async with opened(world) as watched:
            freezer.enter_context(frozen(await start(watched, world, script, 3)))
            await watched.runtime.stop(A, 3, 0, "error")
            assert {exited.kind for exited in await watched.exits(A, 3)} == {""}
            await watched.until(lambda reports: free_gpus(reports) == [1, 2, 3])
            await watched.runtime.forget([A])

        async with opened(world) as watched:
            assert await watched.runtime.list() == []
            (node,) = await watched.runtime.inventory()
            assert node.gpu_problem == "rank 0 of a stopped task cannot be killed, and holds GPU 0"
            assert node.name in watched.runtime.degraded()
            freezer.close()
            await watched.until(lambda reports: free_gpus(reports) == [0, 1, 2, 3])
            await watched.runtime.forget([A])
            assert not watched.runtime.degraded()
            assert not list((world.state_dir / "runs/live").iterdir())


@needs_freezer
async def test_a_success_with_a_frozen_leftover_stays_a_success(world: LocalWorld) -> None:
    script = CHILD.replace("wait", 'until test -e "$PIDS"; do sleep 0.05; done; echo n=1 > "$FFD_OUTPUT"')
    async with opened(world) as watched:
        with frozen(await start(watched, world, script, 1)):
            (world.directory / "pid").touch()
            (exited,) = await watched.exits(A)
            assert (exited.exit_code, exited.kind, exited.outputs) == (0, "", (("n", "1"),))
            assert free_gpus(watched.reports) == [1, 2, 3]
        await watched.until(lambda reports: free_gpus(reports) == [0, 1, 2, 3])


async def test_the_gpu_is_withheld_before_the_end_is_reported(world: LocalWorld, monkeypatch) -> None:
    monkeypatch.setattr(SupervisorClient, "signal", lambda *_: None)
    async with opened(world) as watched:
        pid = await start(watched, world, MAIN, 1)
        try:
            await watched.runtime.stop(A, 1, 10, "cancelled")
            (exited,) = await watched.exits(A)
            assert (exited.exit_code, exited.signal, exited.kind) == (-1, 0, "")
            assert free_gpus(watched.reports[: watched.reports.index(exited)]) == [1, 2, 3]
        finally:
            os.kill(pid, signal.SIGKILL)
        await watched.until(lambda reports: free_gpus(reports) == [0, 1, 2, 3])
