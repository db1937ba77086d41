"""Test each Kubernetes gang backend on the fake API server."""

import contextlib
import json
import os
from pathlib import Path

import anyio
import pytest
from aiohttp import web
from support.forked_cli import run_ffd
from support.kubernetes import kueue_checks
from support.kubernetes.daemon_runs import config_of
from support.kubernetes.fake_api import error_response, merged
from support.kubernetes.fake_kueue import ROOT, FakeKueue, group_of
from support.kubernetes.fake_podgroups import FakePodGroups
from support.kubernetes.gang_checks import GPUS, SAME_SIZE, Test, run
from support.kubernetes.kubernetes_world import KubernetesWorld, add_backend, with_settings
from support.kubernetes.sidecar_checks import a_gang_with_sidecars_runs
from support.waiting import eventually_async

from ffd.core.reports import LaunchFailed
from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.kubernetes.gangs.gang import BACKENDS
from ffd.plugins.runtime.kubernetes.gangs.gang_kueue import summarize_status
from ffd.testing.conformance.runtime import Wish, attempt_of, opened

pytestmark = pytest.mark.process

A = attempt_of("a")
PODS = "/api/v1/namespaces/ffd/pods"
EXTERNAL_BACKENDS = [name for name in BACKENDS if name != "ffd"]
SAME_SIZE.append(a_gang_with_sidecars_runs)


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("backend", EXTERNAL_BACKENDS)
@pytest.mark.parametrize("check", SAME_SIZE, ids=lambda check: check.__name__)
def test_conformance(check: Test, backend: str, tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld) -> None:
        add_backend(world)
        await check(world)

    run(scenario, tmp_path, backend)


@pytest.mark.parametrize("backend", BACKENDS)
def test_no_replica_starts_until_all_pods_exist(backend: str, tmp_path: Path) -> None:
    async def reject(request: web.Request) -> web.StreamResponse:
        return error_response(503, "ServiceUnavailable", "not now")

    async def scenario(world: KubernetesWorld) -> None:
        add_backend(world)
        world.api.on_request("POST", "/pods", reject)
        async with opened(world) as watched:
            launch = world.order(A, Wish(), 3)
            with pytest.raises(Unavailable, match="not now"):
                await watched.launch(launch)
            assert len(list(world.api.pods())) == 2 and not world.nodes.started
            await watched.launch(launch)
            await watched.exits(A, 3)
            assert [world.starts(A, rank) for rank in range(3)] == [1, 1, 1]
            await watched.runtime.forget([A])
            assert not [path for path in world.api.objects if A.task in path.rsplit("/", 1)[1].split("-")]

    run(scenario, tmp_path, backend)


@pytest.mark.parametrize("backend", EXTERNAL_BACKENDS)
def test_cluster_without_gang_backend_is_rejected(backend: str, tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld) -> None:
        async with opened(world) as watched:
            is_built_in = backend == "podgroup"
            reason = "the cluster does not support PodGroups" if is_built_in else f"{backend.title()} is not installed"
            with pytest.raises(PluginError, match=f"kubernetes.gang_backend is {backend}, but {reason}"):
                await watched.runtime.list()

    run(scenario, tmp_path, backend)


# -------------------------------------------------------------------------------------------------------------- kueue


def test_a_workload_that_kueue_creates_after_the_gang_ended_is_deleted(tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld) -> None:
        add_backend(world)
        kueue = world.api.controllers.pop()
        async with opened(world) as watched:
            await watched.launch(world.order(A, Wish(), 2))
            await watched.runtime.stop(A, 2, 0, "cancelled")
            await watched.exits(A, 2)
            await watched.runtime.forget([A])
            (name,) = {group_of(pod) for pod in world.api.pods()}  # Kueue's finalizer keeps the pods.
            world.api.controllers.append(kueue)
            path = f"{kueue_checks.WORKLOADS}/{name}"
            world.api.change(path, {"metadata": {"name": name, "namespace": "ffd", "uid": name}, "status": {}})

            async def is_clean() -> bool:
                return path not in world.api.objects and not list(world.api.pods())

            await eventually_async(is_clean)

    run(scenario, tmp_path, "kueue")


@pytest.mark.parametrize("check", kueue_checks.CHECKS, ids=lambda check: check.__name__)
def test_kueue(check: Test, tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld) -> None:
        FakeKueue(world.api, GPUS)
        await check(world)

    run(scenario, tmp_path, "kueue")


def test_kueue_webhook_errors_are_retried(tmp_path: Path) -> None:
    """A webhook error while creating a pod or removing its scheduling gate does not fail the task."""

    async def reject(request: web.Request) -> web.StreamResponse:
        return error_response(500, "InternalError", 'failed calling webhook "mpod.kb.io"')

    async def scenario(world: KubernetesWorld) -> None:
        add_backend(world)
        async with opened(world) as watched:
            world.api.on_request("POST", "/pods", reject)
            world.api.on_request("PATCH", world.name(A), reject)
            launch = world.order(A, Wish())
            with pytest.raises(Unavailable, match="failed calling webhook"):
                await watched.launch(launch)
            # Depending on when Kueue admits the pod, the PATCH error is either raised here or retried later.
            with contextlib.suppress(Unavailable):
                await watched.launch(launch)
            await watched.launch(launch)
            await watched.exits(A)

    run(scenario, tmp_path, "kueue")


def test_pods_not_managed_by_kueue_stay_pending(tmp_path: Path) -> None:
    """Starting these pods would bypass Kueue's quota."""

    async def scenario(world: KubernetesWorld) -> None:
        add_backend(world)
        world.api.webhooks.clear()
        async with opened(world) as watched:
            await watched.launch(world.order(A, Wish()))
            assert "Kueue does not manage pods" in watched.runtime.obstacles(7)[A]  # type: ignore[attr-defined]
            assert not world.nodes.started

    run(scenario, tmp_path, "kueue")


def test_node_without_matching_resource_flavor_fails_launch(tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld) -> None:
        add_backend(world)
        path = "/api/v1/nodes/node-0000"
        world.api.change(
            path, merged(world.api.objects[path], {"metadata": {"labels": {"nvidia.com/gpu.product": None}}})
        )
        async with opened(world) as watched:
            await watched.launch(world.order(A, Wish()))
            await watched.until(lambda reports: any(isinstance(report, LaunchFailed) for report in reports))
        failed = next(report for report in watched.reports if isinstance(report, LaunchFailed))
        assert failed.kind == "launch" and failed.message.endswith(
            "no Kueue resource flavor matches node node-0000; "
            "Kueue requires a node with nvidia.com/gpu.product=NVIDIA-H100-80GB-HBM3"
        )

    run(scenario, tmp_path, "kueue", patience_ms=50)


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("couldn't assign flavors to pod set 1a: insufficient unused quota for nvidia.com/gpu in flavor h100, 16 more "
         "needed; couldn't assign flavors to pod set 1b: untolerated taint {slow true NoSchedule <nil>} in flavor a100",
         "16 more nvidia.com/gpu needed, the task does not tolerate taint slow of resource flavor a100"),
        ("couldn't assign flavors to pod set 1a: insufficient quota for cpu in flavor h100, previously considered "
         "podsets requests (0) + current podset request (24) > maximum capacity (16)",
         "the task requests 24 cpu, but the queue allows at most 16"),
        ("couldn't assign flavors to pod set 1a: resource memory unavailable in ClusterQueue",
         "the ClusterQueue does not list memory in its coveredResources"),
        ("LocalQueue research doesn't exist", "the queue does not exist in the task's namespace"),
        ("ClusterQueue gpus is inactive", "the queue is inactive"),
        ("something new", "something new"),
    ],
)  # fmt: skip
def test_kueue_status_messages_are_summarized(message: str, expected: str) -> None:
    assert summarize_status(message) == expected


@pytest.mark.full
def test_doctor_checks_kueue_queue_and_permissions(tmp_path: Path) -> None:
    async def doctor(world: KubernetesWorld) -> dict[str, tuple[str, str]]:
        command = ["doctor", "-o", "json", "--config", config_of(world)]
        env = {**os.environ, "FFD_STATE": str(tmp_path / "d")}
        result = await anyio.to_thread.run_sync(lambda: run_ffd(*command, env=env))
        return {finding["check"]: (finding["verdict"], finding["detail"]) for finding in json.loads(result.stdout)}

    async def scenario(world: KubernetesWorld) -> None:
        assert (await doctor(world))["kueue"][0] == "fail"
        FakeKueue(world.api, GPUS)
        assert (await doctor(world))["kueue"] == ("ok", "the queue default in namespace ffd is active")
        with_settings(world, queue="research")
        assert (await doctor(world))["kueue"] == ("fail", "the namespace ffd has no queue research")
        world.api.denied_resources = {"workloads"}
        expected = (
            "ffd lacks permission to delete workloads.kueue.x-k8s.io, list workloads.kueue.x-k8s.io, "
            "watch workloads.kueue.x-k8s.io"
        )
        assert (await doctor(world))["rights"] == ("fail", expected)

    run(scenario, tmp_path, "kueue")


def test_doctor_reports_stopped_queue(tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld) -> None:
        add_backend(world)
        path = f"{ROOT}/namespaces/ffd/localqueues/default"
        stopped = {"type": "Active", "status": "False", "message": "ClusterQueue is stopped"}
        world.api.change(path, merged(world.api.objects[path], {"status": {"conditions": [stopped]}}))
        async with opened(world) as watched:
            findings = await type(watched.runtime).checks(world.settings_table)  # type: ignore[attr-defined]
        expected = "the queue default is inactive: ClusterQueue is stopped"
        assert [(finding.verdict, finding.detail) for finding in findings if finding.check == "kueue"] == [
            ("fail", expected)
        ]

    run(scenario, tmp_path, "kueue")


# ---------------------------------------------------------------------------------------------------------- podgroup


def test_unschedulable_pod_group_times_out_without_starting_pods(tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld) -> None:
        FakePodGroups(world.api).is_full = True
        async with opened(world) as watched:
            await watched.launch(world.order(A, Wish(), 2))
            await watched.until(lambda reports: len(reports) == 2)
            for report in watched.reports:
                assert isinstance(report, LaunchFailed) and report.kind == "launch"
                assert report.message == "the gang does not currently fit on its assigned nodes: only 1 of 2 pods fit"
            await watched.runtime.forget([A])
        assert not world.nodes.started and not [path for path in world.api.objects if "/podgroups/" in path]

    run(scenario, tmp_path, "podgroup", patience_ms=50)


def test_pending_pod_group_can_be_cancelled(tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld) -> None:
        FakePodGroups(world.api).is_full = True
        async with opened(world) as watched:
            await watched.launch(world.order(A, Wish(), 2))
            await watched.runtime.stop(A, 2, 0, "cancelled")
            assert [report.message for report in await watched.exits(A, 2)] == [
                "the replica was stopped before it started"
            ] * 2
            await watched.runtime.forget([A])
        assert not world.nodes.started and not [path for path in world.api.objects if "/pod" in path]

    run(scenario, tmp_path, "podgroup")


def test_server_that_ignores_scheduling_group_is_rejected(tmp_path: Path) -> None:
    """No pod may start without the rest of its gang."""

    async def scenario(world: KubernetesWorld) -> None:
        FakePodGroups(world.api, has_gate=False)
        async with opened(world) as watched:
            await watched.launch(world.order(A, Wish(), 2))
            await watched.until(lambda reports: len(reports) == 2)
            assert all("ignored the pod's schedulingGroup field" in report.message for report in watched.reports)
        assert not world.nodes.started

    run(scenario, tmp_path, "podgroup")
