"""Fixtures and scenarios for a real API server."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from support.kubernetes.control_plane import ControlPlane, NotInstalled
from support.kubernetes.daemon_runs import run_kills
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import KubernetesWorld

CONFIG = Path(__file__).parents[3] / "config" / "kubernetes"


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """Start a control plane and apply the manifests as described in docs/how-to/kubernetes.md."""
    try:
        started = ControlPlane(tmp_path_factory.mktemp("plane"))
    except NotInstalled as error:
        pytest.skip(str(error))
    with started:
        started.kubectl("apply", "-k", str(CONFIG))
        started.kubectl("wait", "--for=create", "--timeout=60s", "-n", "ffd", "serviceaccount/default")
        yield started


@pytest.fixture(scope="module")
def kubeconfig(plane: ControlPlane, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return plane.write_daemon_kubeconfig(tmp_path_factory.mktemp("daemon") / "kubeconfig")


async def kill_while_gangs_start(world: KubernetesWorld) -> None:
    """Kill the daemon as soon as a gang's first pod runs, while its other pods may still have scheduling gates."""

    def on_first_pod(kill: Callable[[], None]) -> None:
        def behave(pod: dict[str, Any]) -> Life:
            kill()
            world.nodes.behave = lambda pod: Life()
            return Life()

        world.nodes.behave = behave

    await run_kills(world, on_first_pod)
