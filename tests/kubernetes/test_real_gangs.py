"""Gangs of the backends `ffd` and `podgroup` against a real scheduler, where pods of others compete for the nodes.

The same cases with Kueue are in `kueue_checks`. PodGroups need a newer Kubernetes: see CONTRIBUTING.md.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest
from control_plane import ControlPlane, NotInstalled
from kubernetes_world import A, KubernetesWorld, real_world, with_settings
from kueue_checks import PODS, gang, names, other_runs, until
from test_control_plane import CONFIG, kill_while_gangs_start

from ffd.core.reports import LaunchFailed
from ffd.testing.conformance.runtime import Watched, Wish, opened

NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    try:
        with ControlPlane(tmp_path_factory.mktemp("plane")) as started:
            for folder in (CONFIG, CONFIG / "podgroup"):
                started.kubectl("apply", "-k", str(folder))
            for namespace in ("ffd", "default"):
                started.kubectl("wait", "--for=create", "--timeout=60s", "-n", namespace, "serviceaccount/default")
            yield started
    except NotInstalled as why:
        pytest.skip(str(why))


async def take_second_node(world: KubernetesWorld) -> None:
    """A foreign pod of higher priority takes all GPUs of the node of rank 1."""
    spec = {
        "nodeSelector": {"kubernetes.io/hostname": "node-0001"}, "priorityClassName": "system-node-critical",
        "containers": [{"name": "other", "image": "any", "resources": {"limits": {"nvidia.com/gpu": "8"}}}],
    }  # fmt: skip
    await world.nodes.call("POST", "/api/v1/namespaces/default/pods", {"metadata": {"name": "other"}, "spec": spec})


async def launch_without_room(world: KubernetesWorld, watched: Watched) -> None:
    await take_second_node(world)
    await until(world, lambda: other_runs(world))
    await watched.launch(gang(world, A, Wish(waits=True)))


async def until_it_says_why(world: KubernetesWorld, watched: Watched) -> None:
    async def says_why() -> bool:
        return "cannot take" in watched.runtime.obstacles(7).get(A, "")

    await until(world, says_why)
    assert not world.starts(A, 1)
    assert world.settings_table.gang_backend == "ffd" or not world.starts(A, 0), "a PodGroup binds all or none"


async def a_gang_starts_when_room_comes(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await launch_without_room(world, watched)
        await until_it_says_why(world, watched)
        await world.nodes.finish("other")
        await watched.started(A, 2)
        assert world.starts(A, 0) == world.starts(A, 1) == 1


async def a_gang_without_room_is_given_up(world: KubernetesWorld) -> None:
    with_settings(world, patience_ms=100)
    async with opened(world) as watched:
        await launch_without_room(world, watched)
        await watched.until(lambda told: any(isinstance(one, LaunchFailed) for one in told))
        failed = next(one for one in watched.reports if isinstance(one, LaunchFailed))
        assert failed.kind == "launch" and "cannot take" in failed.message


async def a_waiting_gang_is_cancelled(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await launch_without_room(world, watched)
        await until_it_says_why(world, watched)
        await watched.runtime.stop(A, 2, 0, "cancelled")
        await watched.exits(A, 2)
        await watched.runtime.forget([A])
        assert not await names(world, PODS) and not world.starts(A, 1)


async def a_gang_is_preempted_half_way(world: KubernetesWorld) -> None:
    """Kubernetes takes all of a PodGroup; else it takes one pod, and the core stops the rest."""
    ranks = [0, 1] if world.settings_table.gang_backend == "podgroup" else [1]
    async with opened(world) as watched:
        await watched.launch(gang(world, A, Wish(waits=True)))
        await watched.started(A, 2)
        await take_second_node(world)
        exits = await watched.exits(A, len(ranks))
        assert {one.rank: one.kind for one in exits} == dict.fromkeys(ranks, "preempted")
        await until(world, lambda: other_runs(world))


CHECKS = (
    a_gang_starts_when_room_comes, a_gang_without_room_is_given_up, a_waiting_gang_is_cancelled,
    a_gang_is_preempted_half_way, kill_while_gangs_start,
)  # fmt: skip


@pytest.mark.parametrize("backend", ["ffd", "podgroup"])
@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_gangs(
    check: Callable[[KubernetesWorld], Awaitable[None]], backend: str, plane: ControlPlane, tmp_path: Path
) -> None:
    if backend == "podgroup" and not plane.has_pod_groups:
        pytest.skip("PodGroups are tested on Kubernetes 1.37 or newer: set FFD_KUBERNETES_BIN")
    kubeconfig, name = plane.access_of_daemon(tmp_path / "kubeconfig"), f"ffd-{next(NUMBERS)}"

    async def whole() -> None:
        async with real_world(tmp_path, plane, kubeconfig, gang_backend=backend, name=name) as world:
            await check(world)

    asyncio.run(whole())
