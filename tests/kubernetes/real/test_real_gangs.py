"""Test the `ffd` and `podgroup` gang backends against a real scheduler, with other pods competing for nodes.

`kueue_checks` covers the same cases for Kueue. PodGroups need a newer Kubernetes version (see CONTRIBUTING.md).
"""

import asyncio
import itertools
import re
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest
from support.kubernetes.control_plane import ControlPlane, NotInstalled
from support.kubernetes.gang_role_checks import unequal_pods_start_together_and_leave_nothing
from support.kubernetes.kubernetes_world import A, KubernetesWorld, real_world, with_settings
from support.kubernetes.kueue_checks import PODS, competing_pod_started, gang, names
from support.kubernetes.occupied_node import take_second_node
from support.kubernetes.plane_fixtures import CONFIG, kill_while_gangs_start
from support.tiers import full_except
from support.waiting import eventually_async

from ffd.core.reports import LaunchFailed
from ffd.testing.conformance.runtime import Watched, Wish, opened

NUMBERS = itertools.count()
# The reason is either the pod's or, with the `podgroup` backend, the whole group's.
DOES_NOT_FIT = re.compile("(the pod cannot be scheduled|the gang does not currently fit) on its assigned node")


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    try:
        with ControlPlane(tmp_path_factory.mktemp("plane")) as started:
            for directory in (CONFIG, CONFIG / "podgroup"):
                started.kubectl("apply", "-k", str(directory))
            for namespace in ("ffd", "default"):
                started.kubectl("wait", "--for=create", "--timeout=60s", "-n", namespace, "serviceaccount/default")
            yield started
    except NotInstalled as error:
        pytest.skip(str(error))


async def launch_without_capacity(world: KubernetesWorld, watched: Watched) -> None:
    await take_second_node(world)
    await eventually_async(lambda: competing_pod_started(world))
    await watched.launch(gang(world, A, Wish(waits=True)))


async def until_unschedulable(world: KubernetesWorld, watched: Watched) -> None:
    async def has_reason() -> bool:
        return bool(DOES_NOT_FIT.search(watched.runtime.obstacles(7).get(A, "")))

    await eventually_async(has_reason)
    assert not world.starts(A, 1)
    assert world.settings_table.gang_backend == "ffd" or not world.starts(A, 0), "a PodGroup must bind all pods or none"


async def gang_starts_when_capacity_is_freed(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await launch_without_capacity(world, watched)
        await until_unschedulable(world, watched)
        await world.nodes.finish("other")
        await watched.started(A, 2)
        assert world.starts(A, 0) == world.starts(A, 1) == 1


async def unschedulable_gang_times_out(world: KubernetesWorld) -> None:
    with_settings(world, patience_ms=100)
    async with opened(world) as watched:
        await launch_without_capacity(world, watched)
        await watched.until(lambda reports: any(isinstance(report, LaunchFailed) for report in reports))
        failed = next(report for report in watched.reports if isinstance(report, LaunchFailed))
        assert failed.kind == "launch" and DOES_NOT_FIT.search(failed.message)


async def pending_gang_can_be_cancelled(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await launch_without_capacity(world, watched)
        await until_unschedulable(world, watched)
        await watched.runtime.stop(A, 2, 0, "cancelled")
        await watched.exits(A, 2)
        await watched.runtime.forget([A])
        assert not await names(world, PODS) and not world.starts(A, 1)


async def preemption_on_one_node_is_reported(world: KubernetesWorld) -> None:
    """Check that Kubernetes preempts all pods in a PodGroup.

    With the `ffd` backend, Kubernetes preempts only one pod, and the core is responsible for stopping the rest.
    """
    ranks = [0, 1] if world.settings_table.gang_backend == "podgroup" else [1]
    async with opened(world) as watched:
        await watched.launch(gang(world, A, Wish(waits=True)))
        await watched.started(A, 2)
        await take_second_node(world)
        exits = await watched.exits(A, len(ranks))
        assert {report.rank: report.kind for report in exits} == dict.fromkeys(ranks, "preempted")
        await eventually_async(lambda: competing_pod_started(world))


CHECKS = (
    gang_starts_when_capacity_is_freed, unschedulable_gang_times_out, pending_gang_can_be_cancelled,
    preemption_on_one_node_is_reported, kill_while_gangs_start, unequal_pods_start_together_and_leave_nothing,
)  # fmt: skip


IN_CI = {"gang_starts_when_capacity_is_freed", "unschedulable_gang_times_out"}


@pytest.mark.full
@pytest.mark.parametrize("backend", ["ffd", "podgroup"])
@pytest.mark.parametrize("check", full_except(IN_CI, CHECKS), ids=lambda check: check.__name__)
def test_gangs(
    check: Callable[[KubernetesWorld], Awaitable[None]], backend: str, plane: ControlPlane, tmp_path: Path
) -> None:
    if backend == "podgroup" and not plane.has_pod_groups:
        pytest.skip("PodGroups are tested on Kubernetes 1.37 or newer: set FFD_KUBERNETES_BIN")
    kubeconfig, name = plane.write_daemon_kubeconfig(tmp_path / "kubeconfig"), f"ffd-{next(NUMBERS)}"

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig, gang_backend=backend, name=name) as world:
            await check(world)

    asyncio.run(scenario())
