"""Test the Volcano backend against a fake, and against the real scheduler with the permissions in config/kubernetes.

The queue `default` allows 16 of the cluster's 32 GPUs.
"""

import asyncio
import itertools
from collections.abc import Iterator
from pathlib import Path

import anyio
import msgspec
import pytest
from aiohttp import web
from support.kubernetes import kueue_checks
from support.kubernetes.control_plane import ControlPlane, NotInstalled
from support.kubernetes.fake_api import error_response
from support.kubernetes.fake_volcano import FakeVolcano
from support.kubernetes.gang_checks import GPUS, SAME_SIZE, Test, run
from support.kubernetes.gang_role_checks import QUEUE_CHECKS, launch, reinforcement_learning
from support.kubernetes.kubernetes_world import A, KubernetesWorld, real_world, with_settings
from support.kubernetes.kueue_checks import PODS, competing_pod_started, gang, names
from support.kubernetes.occupied_node import take_second_node
from support.kubernetes.plane_fixtures import CONFIG, kill_while_gangs_start
from support.kubernetes.real_volcano import open_queue, start_volcano
from support.waiting import eventually_async

from ffd.core.reports import LaunchFailed
from ffd.core.spec import Resources
from ffd.plugins.runtime.kubernetes.gangs.gang_volcano import ROOT
from ffd.plugins.runtime.kubernetes.runtime import KubernetesRuntime
from ffd.testing.conformance.runtime import Watched, Wish, attempt_of, opened

pytestmark = pytest.mark.process

NUMBERS = itertools.count()
GROUPS = f"{ROOT}/namespaces/ffd/podgroups"
FIRST = attempt_of("first")
NO_QUOTA = "waiting for quota in the Volcano queue default: the queue does not have enough free nvidia.com/gpu"


async def until_reason(world: KubernetesWorld, watched: Watched, reason: str) -> None:
    async def is_reported() -> bool:
        return bool(watched.runtime.obstacles(7).get(A) == reason)  # type: ignore[attr-defined]

    await eventually_async(is_reported)


async def queue_behind_another_task(world: KubernetesWorld, watched: Watched) -> None:
    """Take half the quota on a node that the gang does not use, and launch a gang that needs all of it."""
    first = world.order(FIRST, Wish(waits=True), 4)
    await watched.launch(msgspec.structs.replace(first, places=first.places[3:], resources=Resources(gpu_count=8)))
    await watched.started(FIRST)
    await watched.launch(gang(world, A, Wish(waits=True)))
    await until_reason(world, watched, NO_QUOTA)


async def gang_waits_for_quota(world: KubernetesWorld) -> None:
    """Check that the wait outlasts the limit for unschedulable pods and a restart, and that the pods stay pinned."""
    async with opened(world) as watched:
        await queue_behind_another_task(world, watched)
    with_settings(world, patience_ms=1, pending_ms=1)
    async with opened(world) as watched:
        await watched.launch(gang(world, A, Wish(waits=True)))
        await until_reason(world, watched, NO_QUOTA)
        with anyio.move_on_after(0.2):
            await watched.until(lambda reports: any(isinstance(report, LaunchFailed) for report in reports))
            pytest.fail("a gang in the queue must not time out")
    with_settings(world, patience_ms=60_000, pending_ms=60_000)
    async with opened(world) as watched:
        await watched.runtime.list()
        await world.nodes.finish(world.name(FIRST))
        await watched.started(A, 2)
        assert not watched.runtime.obstacles(7)  # type: ignore[attr-defined]
        for rank in range(2):
            pod = await world.nodes.call("GET", f"{PODS}/{world.name(A, rank)}")
            assert pod["spec"]["nodeName"] == f"node-{rank:04d}"


async def pending_gang_can_be_cancelled(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await queue_behind_another_task(world, watched)
        await watched.runtime.stop(A, 2, 0, "cancelled")
        assert {report.message for report in await watched.exits(A, 2)} == {"the replica was stopped before it started"}
        await watched.runtime.forget([A])
        assert await names(world, PODS) == [world.name(FIRST)] == list(world.nodes.started)
        assert world.name(A).removesuffix("-0") not in await names(world, GROUPS)


async def missing_queue_is_reported(world: KubernetesWorld) -> None:
    async def doctor() -> tuple[str, str]:
        findings = await KubernetesRuntime.checks(world.settings_table)
        return next((finding.verdict, finding.detail) for finding in findings if finding.check == "volcano")

    assert await doctor() == ("ok", "the Volcano queue default is open")
    with_settings(world, queue="research")
    assert await doctor() == ("fail", "the Volcano queue research does not exist")
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish()))
        await until_reason(world, watched, "the Volcano queue research does not exist")
        await world.nodes.call("DELETE", f"{GROUPS}/{world.name(A).removesuffix('-0')}")
        await watched.until(lambda reports: any(isinstance(report, LaunchFailed) for report in reports))
        assert watched.reports[-1].message == "the task's Volcano PodGroup was deleted"


async def no_pod_starts_while_one_node_is_taken(world: KubernetesWorld) -> None:
    await take_second_node(world)
    await eventually_async(lambda: competing_pod_started(world))
    async with opened(world) as watched:
        await watched.launch(gang(world, A, Wish(waits=True)))
        reason = "the pod cannot be scheduled on its assigned node: the node does not have enough free nvidia.com/gpu"
        await until_reason(world, watched, reason)
        assert list(world.nodes.started) == ["other"]
        await world.nodes.finish("other")
        await watched.started(A, 2)


async def no_role_starts_while_one_node_is_taken(world: KubernetesWorld) -> None:
    """Volcano binds a pod without requests in a separate step, which must also wait for the rest of the gang."""
    await take_second_node(world)
    await eventually_async(lambda: competing_pod_started(world))
    async with opened(world) as watched:
        await launch(watched, reinforcement_learning())

        async def is_unschedulable() -> bool:
            return "cannot be scheduled" in watched.runtime.obstacles(7).get(A, "")  # type: ignore[attr-defined]

        await eventually_async(is_unschedulable)
        assert list(world.nodes.started) == ["other"]
        await world.nodes.finish("other")
        await watched.started(A, 5)


async def unschedulable_gang_times_out(world: KubernetesWorld) -> None:
    with_settings(world, patience_ms=100)
    await take_second_node(world)
    await eventually_async(lambda: competing_pod_started(world))
    async with opened(world) as watched:
        await watched.launch(gang(world, A, Wish(waits=True)))
        await watched.until(lambda reports: any(isinstance(report, LaunchFailed) for report in reports))
        assert watched.reports[-1].kind == "launch" and list(world.nodes.started) == ["other"]


async def preemption_is_reported(world: KubernetesWorld) -> None:
    """The cluster preempts one pod, and the core is responsible for stopping the rest."""
    async with opened(world) as watched:
        await watched.launch(gang(world, A, Wish(waits=True)))
        await watched.started(A, 2)
        await take_second_node(world)
        assert [(report.rank, report.kind) for report in await watched.exits(A)] == [(1, "preempted")]


CHECKS = (
    kueue_checks.gang_larger_than_quota_fails,
    gang_waits_for_quota,
    pending_gang_can_be_cancelled,
    missing_queue_is_reported,
)
REAL_CHECKS = (
    *SAME_SIZE, *CHECKS, no_pod_starts_while_one_node_is_taken, unschedulable_gang_times_out, preemption_is_reported,
    kill_while_gangs_start, *QUEUE_CHECKS, no_role_starts_while_one_node_is_taken,
)  # fmt: skip


@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_fake_volcano(check: Test, tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld) -> None:
        FakeVolcano(world.api, GPUS)
        await check(world)

    run(scenario, tmp_path, "volcano")


def test_doctor_detects_the_webhook_of_old_versions(tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld) -> None:
        async def validate(request: web.Request) -> web.Response | None:
            pod = await request.json()
            group = pod["metadata"]["annotations"].get("scheduling.k8s.io/group-name")
            if pod["spec"].get("schedulerName") != "volcano" or not group:
                return None
            denial = 'admission webhook "validatepod.volcano.sh" denied the request: failed to get PodGroup for pod'
            return error_response(400, "", f'{denial} <ffd/a>: podgroups.scheduling.volcano.sh "{group}" not found')

        async def failures() -> list[str]:
            findings = await KubernetesRuntime.checks(world.settings_table)
            return [finding.hint for finding in findings if finding.verdict == "fail"]

        FakeVolcano(world.api, GPUS)
        assert await failures() == []
        world.api.on_request("POST", "pods?dryRun", validate)
        assert await failures() == ["upgrade Volcano to 1.12 or newer, or disable its /pods/validate webhook"]

    run(scenario, tmp_path, "volcano")


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    try:
        with ControlPlane(tmp_path_factory.mktemp("plane")) as started:
            for directory in (CONFIG, CONFIG / "volcano"):
                started.kubectl("apply", "-k", str(directory))
            for namespace in ("ffd", "default"):
                started.kubectl("wait", "--for=create", "--timeout=60s", "-n", namespace, "serviceaccount/default")
            start_volcano(started)
            open_queue(started, "default", {"nvidia.com/gpu": str(GPUS)})
            yield started
    except NotInstalled as error:
        pytest.skip(str(error))


@pytest.mark.timeout(600)
@pytest.mark.full
@pytest.mark.parametrize("check", REAL_CHECKS, ids=lambda check: check.__name__)
def test_real_volcano(check: Test, plane: ControlPlane, tmp_path: Path) -> None:
    """Each check uses unique pod names, because Volcano may still track a gang from the previous check."""
    kubeconfig, name = plane.write_daemon_kubeconfig(tmp_path / "kubeconfig"), f"ffd-{next(NUMBERS)}"

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig, gang_backend="volcano", name=name) as world:
            await check(world)

    try:
        asyncio.run(scenario())
    finally:
        plane.kubectl("-n", "ffd", "delete", "podgroups.scheduling.volcano.sh", "--all")
