"""Test that a training run survives many failures on real kubelets (see `training_scenario`)."""

import asyncio
import contextlib
import json
import os
import shutil
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import numpy
import pytest
from support.e2e.training_scenario import CAUSES, KINDS, SCHEDULING, LocalMachine, check_training
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.fake_logind import FakeLogind
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import GATEWAY, kubelet_pid, real_cluster

pytestmark = pytest.mark.safety

FAULTS = {"each-once": list(CAUSES), "all": KINDS}
NODES = ("127.0.0.1", "127.0.0.2")
SETTINGS = f'image = "{PYTHON}"\nclaims = ["runs"]\ncheckpoint_claim = "runs"\nlost_ms = "4s"\n{SCHEDULING}'


class Kubelets(LocalMachine):
    host = GATEWAY

    def __init__(self, plane: ControlPlane, directory: Path, loginds: dict[str, FakeLogind]) -> None:
        super().__init__(configure_daemon(plane, directory, SETTINGS), "python3", len(NODES))
        self._plane, self._loginds = plane, loginds
        for package in Path(numpy.__file__).parents[1].glob("numpy*"):  # The image has no packages.
            shutil.copytree(package, directory / "runs" / "site" / package.name)
        self.task_fields = {"volumes": [{"claim": "runs", "mount": "/runs"}], "env": {"PYTHONPATH": "/runs/site"}}

    @contextlib.asynccontextmanager
    async def shut_down(self, node: str, pid: int) -> AsyncIterator[None]:
        self._loginds[node].announce_shutdown(True)
        yield
        self._loginds[node].announce_shutdown(False)

    @contextlib.asynccontextmanager
    async def silence(self, node: str, pid: int) -> AsyncIterator[None]:
        os.kill(kubelet_pid(node), signal.SIGSTOP)
        os.kill(pid, signal.SIGKILL)
        yield
        os.kill(kubelet_pid(node), signal.SIGCONT)

    def notice_silence(self, node: str) -> None:
        """Mark a node as the node controller would. A short grace period would also mark nodes that are merely slow."""
        change = {"status": {"conditions": [{"type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown"}]}}
        self._plane.kubectl("patch", "node", node, "--subresource=status", "--patch", json.dumps(change))


@pytest.mark.full
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("faults", ["each-once", "all"])
def test_a_disturbed_run_ends_with_the_same_weights(
    faults: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FAULTS", faults)
    run_in_namespaces(__file__, tmp_path, limit_s=900)


def main(directory: Path) -> None:
    loginds = {node: FakeLogind(f"logind-{node}") for node in NODES}
    buses = {node: logind.address for node, logind in loginds.items()}
    with real_cluster(directory, len(NODES), gpus_count=1, system_buses=buses) as plane:
        site, kinds = Kubelets(plane, directory, loginds), FAULTS[os.environ["FAULTS"]]
        asyncio.run(check_training(site, "train_numpy.py", directory / "project", seed=1, kinds=kinds))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
