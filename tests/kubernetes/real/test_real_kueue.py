"""Test the Kubernetes runtime against a real Kueue, with the permissions in config/kubernetes/kueue."""

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest
import yaml
from support.kubernetes import kueue_checks
from support.kubernetes.control_plane import ControlPlane, NotInstalled
from support.kubernetes.gang_checks import GPUS, SAME_SIZE
from support.kubernetes.gang_role_checks import KUEUE_CHECKS
from support.kubernetes.kubernetes_world import KubernetesWorld, real_world
from support.kubernetes.plane_fixtures import CONFIG, kill_while_gangs_start
from support.kubernetes.real_kueue import apply, start_kueue
from support.waiting import eventually_async

from ffd.errors import Unavailable
from ffd.testing.conformance.runtime import Wish, attempt_of, launched_waiting, opened

pytestmark = [pytest.mark.full, pytest.mark.timeout(600)]
NUMBERS = itertools.count()
CASES = (*SAME_SIZE, *kueue_checks.CHECKS, *KUEUE_CHECKS, kill_while_gangs_start)
QUEUES = f"""
apiVersion: kueue.x-k8s.io/v1beta2
kind: ResourceFlavor
metadata: {{name: h100}}
spec: {{nodeLabels: {{nvidia.com/gpu.product: NVIDIA-H100-80GB-HBM3}}}}
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: ClusterQueue
metadata: {{name: gpus}}
spec:
  namespaceSelector: {{}}
  preemption: {{withinClusterQueue: LowerPriority}}
  resourceGroups:
    - coveredResources: [nvidia.com/gpu, cpu, memory]
      flavors:
        - name: h100
          resources:
            - {{name: nvidia.com/gpu, nominalQuota: {GPUS}}}
            - {{name: cpu, nominalQuota: 1000}}
            - {{name: memory, nominalQuota: 1000Gi}}
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: LocalQueue
metadata: {{name: default, namespace: ffd}}
spec: {{clusterQueue: gpus}}
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: WorkloadPriorityClass
metadata: {{name: high}}
value: 1000
"""


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """Start a separate control plane, because Kueue's webhooks intercept every pod."""
    try:
        with ControlPlane(tmp_path_factory.mktemp("plane")) as started:
            for directory in (CONFIG, CONFIG / "kueue"):
                started.kubectl("apply", "-k", str(directory))
            started.kubectl("wait", "--for=create", "--timeout=60s", "-n", "ffd", "serviceaccount/default")
            start_kueue(started)
            apply(started, *yaml.safe_load_all(QUEUES))
            yield started
    except NotInstalled as error:
        pytest.skip(str(error))


@pytest.mark.parametrize("check", CASES, ids=lambda check: check.__name__)
def test_conformance(check: Callable[[KubernetesWorld], Awaitable[None]], plane: ControlPlane, tmp_path: Path) -> None:
    """Each check uses unique pod names, because Kueue may still track a gang from the previous check."""
    kubeconfig = plane.write_daemon_kubeconfig(tmp_path / "kubeconfig")
    name = f"ffd-{next(NUMBERS)}"

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig, gang_backend="kueue", name=name) as world:
            await check(world)

    asyncio.run(scenario())


def test_gang_gives_its_pods_back_to_a_resource_quota(plane: ControlPlane, tmp_path: Path) -> None:
    """Kueue adds its own finalizer to the pods, which must not keep them from being created again."""
    kubeconfig, first = plane.write_daemon_kubeconfig(tmp_path / "kubeconfig"), attempt_of("first")

    async def scenario() -> None:
        settings = {"gang_backend": "kueue", "name": f"ffd-{next(NUMBERS)}"}
        async with real_world(tmp_path, plane, kubeconfig, **settings) as world, opened(world) as watched:
            await launched_waiting(watched, world, first)
            gang = world.order(kueue_checks.A, Wish(), 3)
            with pytest.raises(Unavailable, match="resource quota is exhausted"):
                await watched.launch(gang)
            await world.nodes.finish(world.name(first))

            async def is_launched() -> bool:
                with contextlib.suppress(Unavailable):
                    await watched.launch(gang)
                    return True
                return False

            await eventually_async(is_launched)
            assert [report.exit_code for report in await watched.exits(gang.attempt, 3)] == [0, 0, 0]

    plane.kubectl("-n", "ffd", "create", "quota", "few", "--hard=pods=3")
    try:
        plane.kubectl("-n", "ffd", "wait", "--for=jsonpath={.status.hard.pods}", "resourcequota/few")
        asyncio.run(scenario())
    finally:
        plane.kubectl("-n", "ffd", "delete", "quota", "few")
