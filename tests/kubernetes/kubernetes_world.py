"""A cluster as the conformance suite wants one: fake nodes on some API server, which do as each replica is wished."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import anyio.lowlevel
import msgspec
from control_plane import TOKEN, ControlPlane
from fake_api import FakeApi
from fake_kueue import FakeKueue
from fake_nodes import FakeNodes, Life
from fake_podgroups import FakePodGroups

from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Place
from ffd.core.reports import LaunchFailed, ReplicaExited
from ffd.plugins.logs.files import FileLogs
from ffd.plugins.ports import Found
from ffd.plugins.runtime.kubernetes.pod_spec import key_of, name_of
from ffd.plugins.runtime.kubernetes.runtime import KubernetesRuntime
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.testing.conformance.runtime import Watched, Wish, attempt_of

NODES_COUNT = 4
TEAM = "team/test"
A = attempt_of("a")
CLOSE_S = 40.0


def life_of(wish: Wish) -> Life:
    output = "".join(f"{name}={value}\n" for name, value in wish.outputs)
    fault = "StartError" if wish.cannot_start else ""
    return Life(wish.exit_code, wish.waits, wish.ignores_term, fault, output)


class TeamRuntime(KubernetesRuntime):
    """As the daemon calls it: a stop says whose attempt it is."""

    async def stop(self, attempt: AttemptId, ranks: int, grace_ms: int, reason: str, project: str = TEAM) -> None:
        await super().stop(attempt, ranks, grace_ms, reason, project)


class KubernetesWorld:
    """`lives` of attempts; `api` when the server is a fake."""

    def __init__(self, folder: Path, kubeconfig: Path, **settings: Any) -> None:
        self.folder = folder
        self.settings_table = KubernetesSettings(kubeconfig=str(kubeconfig), image="any", **settings)
        self.lives: dict[AttemptId, Life] = {}
        self.nodes_count = NODES_COUNT
        self.nodes: FakeNodes
        self.api: FakeApi

    def behave(self, pod: dict[str, Any]) -> Life:
        key = key_of(pod["metadata"].get("annotations", {}))
        return self.lives.get(key[0], Life(waits=True)) if key else Life(waits=True)

    async def open(self) -> KubernetesRuntime:
        return TeamRuntime(self.folder / "state", FileLogs(self.folder / "state"), self.settings_table)

    def order(self, attempt: AttemptId, wish: Wish, replicas: int = 1) -> Launch:
        self.lives[attempt] = life_of(wish)
        places = tuple(Place(f"node-{rank % NODES_COUNT:04d}") for rank in range(replicas))
        return Launch(attempt, "test.7", TEAM, places, argv=("true",))

    async def ready(self, attempt: AttemptId, rank: int) -> None:
        """A fake program is ready when it runs."""

    async def finish(self, found: Found) -> None:
        await self.nodes.finish(found.ref)

    def change_nodes(self) -> None:
        """One more."""
        self.nodes_count += 1
        self._adding = asyncio.create_task(self.nodes.add(1, first=self.nodes_count))

    def name(self, attempt: AttemptId, rank: int = 0) -> str:
        return name_of(self.settings_table, (attempt, rank))

    def starts(self, attempt: AttemptId, rank: int) -> int:
        return self.nodes.started.get(self.name(attempt, rank), 0)


@asynccontextmanager
async def fake_world(folder: Path, **settings: Any) -> AsyncIterator[KubernetesWorld]:
    """On the fake API server."""
    async with FakeApi(folder) as api:
        world = KubernetesWorld(folder, api.kubeconfig, **settings)
        async with FakeNodes(api.server, world.behave) as nodes:
            world.api, world.nodes, api.read_log = api, nodes, nodes.read_log
            await nodes.add(NODES_COUNT)
            yield world


def in_cluster(test: Callable[[KubernetesWorld], Awaitable[None]]) -> Callable[[Path], None]:
    """A test of an empty cluster with four nodes."""

    def plain(tmp_path: Path) -> None:
        async def whole() -> None:
            async with fake_world(tmp_path) as world:
                await test(world)

        asyncio.run(whole())

    plain.__name__, plain.__doc__ = test.__name__, test.__doc__
    return plain


async def end_of(watched: Watched, world: KubernetesWorld, life: Life) -> ReplicaExited | LaunchFailed:
    """How a replica that lives so is reported."""
    order = world.order(A, Wish())
    world.lives[A] = life
    await watched.launch(order)
    await watched.until(lambda told: isinstance(told[-1] if told else None, ReplicaExited | LaunchFailed))
    last = watched.reports[-1]
    assert isinstance(last, ReplicaExited | LaunchFailed)
    return last


def add_backend(world: KubernetesWorld) -> None:
    """What the cluster needs for the gangs of these settings; without a limit."""
    if world.settings_table.gang_backend == "kueue":
        FakeKueue(world.api, gpus=1_000)
    elif world.settings_table.gang_backend == "podgroup":
        FakePodGroups(world.api)


@asynccontextmanager
async def real_world(
    folder: Path, plane: ControlPlane, kubeconfig: Path, **settings: Any
) -> AsyncIterator[KubernetesWorld]:
    """On a real control plane, which is left as it was found."""
    world = KubernetesWorld(folder, kubeconfig, **settings)
    async with FakeNodes(plane.server, world.behave, TOKEN, plane.certificate) as nodes:
        world.nodes = nodes
        await nodes.add(NODES_COUNT)
        try:
            yield world
        finally:
            await nodes.clear()
    async with asyncio.timeout(CLOSE_S):
        await _all_closed()


async def _all_closed() -> None:
    """Connections with TLS take a moment, in which their event loop must go on."""
    known = asyncio.get_running_loop()._selector.get_map()  # type: ignore[attr-defined]
    while len(known) > 1:  # the loop's own
        await anyio.lowlevel.checkpoint()


def with_settings(world: KubernetesWorld, **changes: Any) -> None:
    """For the runtimes that are opened from now on."""
    world.settings_table = msgspec.structs.replace(world.settings_table, **changes)
