"""On a real kubelet, a gang's claims are prepared by the node's DRA plugin, and released when the gang ends."""

import json
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes import dra_objects as dra
from support.kubernetes.daemon_runs import until_succeeded
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.kubernetes.shared_cluster import apply
from support.waiting import eventually

pytestmark = pytest.mark.full

TASKS = {
    "train": {"run": 'test "$FFD_GPU_COUNT" = 2', "gang": 2, "resources": {"gpus": 2, "gpu_type": "A100"}},
    "infer": {"run": "true", "resources": {"mig": {"profile": "1g.5gb"}}},
}


@pytest.mark.timeout(900)
def test_kubelet_prepares_and_releases_claims(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path)


def main(directory: Path) -> None:
    with real_cluster(directory, 1, gpus_count=0, with_python=False) as plane:
        daemon = configure_daemon(plane, directory, f'image = "{BUSYBOX}"\n')
        script, log = Path(__file__).parents[2] / "support/kubernetes/dra_plugin.py", plane.directory / "dra.log"
        plane.run("dra", [sys.executable, str(script), dra.NVIDIA, str(directory / "node-1" / "kubelet")], directory)
        eventually(lambda: "registered" in log.read_text())  # The kubelet deletes the slices of unregistered drivers.
        devices = dra.gpus(4, dra.A100, "40Gi") + dra.mig_devices(2)
        apply(plane, *dra.device_classes(), dra.resource_slice("127.0.0.1", dra.NVIDIA, devices))
        anyio.run(run_tasks, daemon)

        def claims(action: str) -> set[str]:
            return {line.split()[1] for line in log.read_text().splitlines() if line.startswith(action)}

        eventually(lambda: not plane.kubectl("get", "resourceclaims", "--all-namespaces", "-o", "name"))
        assert len(claims("prepare")) == 3 and claims("unprepare") == claims("prepare"), log.read_text()


async def run_tasks(daemon: RealDaemon) -> None:
    await daemon.start()
    async with daemon.client() as client:
        await until_succeeded(client, str((await client.submit(json.dumps({"tasks": TASKS}).encode())).workflow))
    daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
