"""The Kubernetes environment for the runtime conformance suite: fake nodes on a fake or real API server."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec

from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Place
from ffd.core.reports import LaunchFailed, ReplicaExited
from ffd.plugins.logs.files import FileLogs
from ffd.plugins.ports import Found
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import key_of, name_of
from ffd.plugins.runtime.kubernetes.runtime import KubernetesRuntime
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.testing.conformance.runtime import Watched, Wish, attempt_of
from ffd.testing.polling import next_poll
from support.kubernetes.control_plane import TOKEN, ControlPlane
from support.kubernetes.fake_api import FakeApi
from support.kubernetes.fake_kueue import FakeKueue
from support.kubernetes.fake_nodes import FakeNodes, Life
from support.kubernetes.fake_podgroups import FakePodGroups
from support.kubernetes.fake_volcano import FakeVolcano

NODES_COUNT = 4
TEAM = "team/test"
A = attempt_of("a")
CLOSE_S = 40.0
DAEMON_HOST = "ffd.invalid"  # A pod that runs as a local process gets 127.0.0.1 instead.
TASK_ADDRESS = f"grpc://{DAEMON_HOST}:7443"  # for a daemon that no pod calls


def life_of(wish: Wish) -> Life:
    output = "".join(f"{name}={value}\n" for name, value in wish.outputs)
    fault = "StartError" if wish.cannot_start else ""
    return Life(wish.exit_code, wish.waits, wish.ignores_term, fault, output)


class TeamRuntime(KubernetesRuntime):
    """A runtime whose `stop` defaults to the test project, because the daemon always passes the project."""

    async def stop(self, attempt: AttemptId, ranks: int, grace_ms: int, reason: str, project: str = TEAM) -> None:
        await super().stop(attempt, ranks, grace_ms, reason, project)


class KubernetesWorld:
    """A test cluster.

    Attributes:
        lives: The scripted pod lifecycle for each attempt, or for each attempt and gang role.
        api: The fake API server. Not set when the cluster uses a real control plane.
    """

    def __init__(self, directory: Path, kubeconfig: Path, **settings: Any) -> None:
        self.directory = directory
        self.settings_table = KubernetesSettings(
            kubeconfig=str(kubeconfig), image="any", sidecar_image="ffd", **settings
        )
        self.lives: dict[AttemptId | tuple[AttemptId, str], Life] = {}
        self.nodes_count = NODES_COUNT
        self.nodes: FakeNodes
        self.api: FakeApi

    def behave(self, pod: dict[str, Any]) -> Life:
        key = key_of(pod["metadata"].get("annotations", {}))
        if key is None:
            return Life(waits=True)
        variables = {each["name"]: each.get("value") for each in pod["spec"]["containers"][0].get("env", ())}
        return self.lives.get((key[0], variables.get("FFD_ROLE"))) or self.lives.get(key[0], Life(waits=True))

    async def open(self) -> KubernetesRuntime:
        return TeamRuntime(self.directory / "state", FileLogs(self.directory / "state"), self.settings_table)

    def order(self, attempt: AttemptId, wish: Wish, replicas: int = 1) -> Launch:
        self.lives[(attempt, wish.role) if wish.role else attempt] = life_of(wish)
        placements = tuple(Place(f"node-{rank % NODES_COUNT:04d}") for rank in range(replicas))
        return Launch(attempt, "test.7", TEAM, placements, argv=("true",))

    async def ready(self, attempt: AttemptId, rank: int) -> None:
        """Return immediately, because a simulated program is ready as soon as it runs."""

    async def finish(self, found: Found) -> None:
        await self.nodes.finish(found.ref)

    def change_nodes(self) -> None:
        """Add a node."""
        self.nodes_count += 1
        self._adding = asyncio.create_task(self.nodes.add(1, first=self.nodes_count))

    def name(self, attempt: AttemptId, rank: int = 0) -> str:
        return name_of(self.settings_table, (attempt, rank))

    def starts(self, attempt: AttemptId, rank: int) -> int:
        return self.nodes.started.get(self.name(attempt, rank), 0)


@asynccontextmanager
async def fake_world(directory: Path, **settings: Any) -> AsyncIterator[KubernetesWorld]:
    """Create a test cluster on the fake API server."""
    async with FakeApi(directory) as api:
        world = KubernetesWorld(directory, api.kubeconfig, **settings)
        async with FakeNodes(api.server, world.behave) as nodes:
            world.api, world.nodes, api.read_log = api, nodes, nodes.read_log
            await nodes.add(NODES_COUNT)
            yield world


def in_cluster(test: Callable[[KubernetesWorld], Awaitable[None]]) -> Callable[[Path], None]:
    """Decorate an async test to run in an empty fake cluster with four nodes."""

    def wrapper(tmp_path: Path) -> None:
        async def scenario() -> None:
            async with fake_world(tmp_path) as world:
                await test(world)

        asyncio.run(scenario())

    wrapper.__name__, wrapper.__doc__ = test.__name__, test.__doc__
    return wrapper


async def final_report(watched: Watched, world: KubernetesWorld, life: Life) -> ReplicaExited | LaunchFailed:
    """Launch a replica with the given lifecycle and return its final report."""
    launch = world.order(A, Wish())
    world.lives[A] = life
    await watched.launch(launch)
    await watched.until(lambda reports: isinstance(reports[-1] if reports else None, ReplicaExited | LaunchFailed))
    last = watched.reports[-1]
    assert isinstance(last, ReplicaExited | LaunchFailed)
    return last


def add_backend(world: KubernetesWorld) -> None:
    """Install a fake for the configured gang backend, with effectively unlimited quota."""
    if world.settings_table.gang_backend == "kueue":
        FakeKueue(world.api, gpus=1_000)
    elif world.settings_table.gang_backend == "podgroup":
        FakePodGroups(world.api)
    elif world.settings_table.gang_backend == "volcano":
        FakeVolcano(world.api, gpus=1_000)


@asynccontextmanager
async def real_world(
    directory: Path, plane: ControlPlane, kubeconfig: Path, **settings: Any
) -> AsyncIterator[KubernetesWorld]:
    """Create a test cluster on a real control plane, and delete its nodes and pods afterward."""
    world = KubernetesWorld(directory, kubeconfig, **settings)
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
    """Keep the event loop running until all TLS connections have closed."""
    sockets = asyncio.get_running_loop()._selector.get_map()  # type: ignore[attr-defined]
    while len(sockets) > 1:  # The event loop always has one socket of its own.
        await next_poll()


def with_settings(world: KubernetesWorld, **changes: Any) -> None:
    """Change the settings for runtimes that are opened after this call."""
    world.settings_table = msgspec.structs.replace(world.settings_table, **changes)
