"""Test the runtime on a second profile of the real control plane, which resembles a cluster shared by many teams.

`shared_cluster` has the profile. No real autoscaler runs here: `add_nodes` stands in for one.
"""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.control_plane import ControlPlane, NotInstalled
from support.kubernetes.daemon_runs import config_of, until_empty, until_succeeded
from support.kubernetes.doctor_findings import findings_of
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import KubernetesWorld, real_world, with_settings
from support.kubernetes.node_pool import POOL
from support.kubernetes.plane_fixtures import CONFIG
from support.kubernetes.pod_settings import settings_of
from support.kubernetes.shared_cluster import apply, shared_profile
from support.kubernetes.volumes import ZONE, zonal_volume
from support.tiers import full_except

from ffd.client.client import Client
from ffd.testing.conformance.runtime import CHECKS, Check
from ffd.testing.polling import next_poll

LABELS = {"team": "{tenant}"}
PLACEHOLDERS = "/api/v1/namespaces/ffd-autoscaling/pods"
PATIENCE_S = 60
CASES = full_except({"a_gang_reports_each_rank", "a_failure_has_its_exit_code"}, CHECKS)


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    try:
        started = ControlPlane(tmp_path_factory.mktemp("plane"))
    except NotInstalled as error:
        pytest.skip(str(error))
    with started:
        for directory, namespace in ((CONFIG, "ffd"), (CONFIG / "autoscaling", "ffd-autoscaling")):
            started.kubectl("apply", "-k", str(directory))
            started.kubectl("wait", "--for=create", "--timeout=60s", "-n", namespace, "serviceaccount/default")
        with shared_profile(started):
            yield started


@pytest.fixture(scope="module")
def kubeconfig(plane: ControlPlane, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return plane.write_daemon_kubeconfig(tmp_path_factory.mktemp("daemon") / "kubeconfig")


@asynccontextmanager
async def running_daemon(world: KubernetesWorld, settings: str) -> AsyncIterator[Client]:
    config = Path(config_of(world))
    config.write_text(f'{config.read_text()}labels = {{team = "{{tenant}}"}}\ncpu_limit_percent = 100\n{settings}')
    daemon = RealDaemon(world.directory / "d", "--config", str(config))
    await daemon.start()
    try:
        async with daemon.client() as client:
            yield client
    finally:
        await asyncio.to_thread(daemon.stop)


async def submit(client: Client, **task: Any) -> str:
    accepted = await client.submit(json.dumps({"tasks": {"t": {"command": ["x"], **task}}}).encode())
    return str(accepted.workflow)


@pytest.mark.full
@pytest.mark.parametrize("check", CASES, ids=lambda check: check.__name__)
def test_conformance(check: Check, plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig, labels=LABELS) as world:
            await check(world)

    asyncio.run(scenario())


@pytest.mark.full
def test_doctor_reports_the_profile(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            assert "'team' in object.metadata.labels" in (await findings_of(world))["pods"].detail
            with_settings(world, labels=LABELS, pools=settings_of(POOL).pools, run_claim="runs")
            found = await findings_of(world)
            assert {name for name, finding in found.items() if finding.verdict != "ok"} == {"cpu-limit", "memory-limit"}
            assert found["admission"].detail == "in ffd, admission adds the containers proxy"

    asyncio.run(scenario())


@pytest.mark.full
def test_a_large_task_runs_in_the_zone_of_its_volume(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    """The task asks for more CPUs than the LimitRange's default limit."""
    volume, common = zonal_volume("ffd", "zonal", "b"), {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    volume["spec"] |= {**common, "capacity": {"storage": "1Gi"}, "csi": {"driver": "example.com", "volumeHandle": "x"}}
    claim = {
        "metadata": {"name": "zonal", "namespace": "ffd"},
        "spec": {**common, "resources": {"requests": {"storage": "1Gi"}}},
    }
    apply(
        plane, {"apiVersion": "v1", "kind": "PersistentVolume", **volume},
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", **claim},
    )  # fmt: skip
    plane.kubectl("-n", "ffd", "wait", "--for=jsonpath={.status.phase}=Bound", "--timeout=60s", "pvc/zonal")
    used = []

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            world.nodes.behave = lambda pod: used.append(pod["spec"]["nodeName"]) or Life()
            await world.nodes.add(1, first=4, **{ZONE: "b"})
            async with running_daemon(world, 'claims = ["zonal"]') as client:
                volumes = [{"claim": "zonal", "mount": "/d"}]
                name = await submit(client, foreach=[1, 2], resources={"gpus": 8, "cpus": 4}, volumes=volumes)
                await until_succeeded(client, name)
                await until_empty(world)

    asyncio.run(scenario())
    assert used == ["node-0004"] * 2


async def add_nodes(world: KubernetesWorld, first: int, count: int) -> None:
    """Act as an autoscaler: add one node for each unschedulable pod that selects the pool, `count` times."""
    for number in range(first, first + count):
        while not any(map(is_unschedulable, (await world.nodes.call("GET", PLACEHOLDERS))["items"])):
            await next_poll()
        await world.nodes.add(1, first=number, pool="h100")
        while not (await world.nodes.call("GET", f"/api/v1/pods?fieldSelector=spec.nodeName=node-{number:04d}"))[
            "items"
        ]:
            await next_poll()


def is_unschedulable(pod: dict[str, Any]) -> bool:
    reasons = [condition.get("reason") for condition in pod["status"].get("conditions", ())]
    return (
        pod["spec"]["nodeSelector"] == {"pool": "h100"}
        and pod["spec"]["priority"] >= -10
        and "Unschedulable" in reasons
    )


@pytest.mark.full
def test_a_pool_grows_from_zero_for_a_whole_gang(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    """The pool may have four nodes, so only one of the two gangs of three gets nodes, and both run there in turn."""
    started: list[dict[str, Any]] = []

    def behave(pod: dict[str, Any]) -> Life:
        is_placeholder = pod["metadata"]["namespace"] == "ffd-autoscaling"
        started.extend(() if is_placeholder else [pod])
        return Life(waits=is_placeholder)

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            world.nodes.behave = behave
            await world.nodes.clear()
            async with running_daemon(world, POOL) as client:
                name = await submit(client, foreach=[1, 2], gang=3, resources={"gpus": 8})
                with anyio.fail_after(PATIENCE_S):
                    await add_nodes(world, first=0, count=2)
                assert "requested 3 nodes from the node pool h100" in (await client.why(name)).headline
                held = [
                    pod["spec"].get("nodeName", "") for pod in (await world.nodes.call("GET", PLACEHOLDERS))["items"]
                ]
                assert sorted(held) == ["", "node-0000", "node-0001"] and not started
                await world.nodes.add(1, first=2, pool="h100")
                await until_succeeded(client, name)
                await until_empty(world)

    asyncio.run(scenario())
    assert len(started) == 6
    assert all(pod["metadata"]["annotations"]["karpenter.sh/do-not-disrupt"] == "true" for pod in started)


@pytest.mark.full
def test_a_budget_counts_only_the_time_in_which_pods_ran(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    """The nodes fit three gangs, but the ResourceQuota admits one at a time."""
    ran_s: list[float] = []

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world, anyio.create_task_group() as pods:

            async def run_pod(name: str) -> None:
                started_s = time.monotonic()
                await anyio.sleep(40)
                ran_s.append(time.monotonic() - started_s)
                await world.nodes.finish(name)

            def behave(pod: dict[str, Any]) -> Life:
                pods.start_soon(run_pod, pod["metadata"]["name"])
                return Life(waits=True)

            world.nodes.behave = behave
            await world.nodes.add(20, first=4)
            async with running_daemon(world, "") as client:
                await client.set_quota("default", {"gpu-hours/month": 12})
                names = []
                for _ in range(3):
                    names.append(await submit(client, gang=8, resources={"gpus": 8}))
                    while len(world.nodes.started) < 8:
                        await next_poll()
                while len(ran_s) < 24:
                    await anyio.sleep(1)
                for name in names:
                    await until_succeeded(client, name)
                (budget,) = [page for page in await client.quotas() if page.period_end_at_ms]
                held_hours = sum(row.gpu_hours for row in (await client.usage()).rows)
                pod_hours = 8 * sum(ran_s) / 3_600
                print(f"GPU-hours: pods {pod_hours:.3f}, budget {budget.used}, usage {held_hours:.3f}")
                assert budget.used == pytest.approx(pod_hours, rel=0.05) and held_hours > 1.5 * pod_hours
                await until_empty(world)

    asyncio.run(scenario())
