"""On real kubelets, the GPUs of a pod outside ffd are counted apart, also on a cordoned node."""

import json
import os
import sys
from pathlib import Path

import anyio
import pytest
from support.forked_cli import run_ffd
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.waiting import eventually

pytestmark = [pytest.mark.full, pytest.mark.server]

CLASSES = ("outside", "down", "free")
RESTRICTED = {  # what the namespace's Pod Security level requires
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "runAsNonRoot": True,
    "runAsUser": 1000,
    "seccompProfile": {"type": "RuntimeDefault"},
}


@pytest.mark.timeout(900)
def test_a_pod_outside_ffd_is_counted_apart(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=240)


def outside_pod(node: str, gpus: int) -> dict:
    container = {
        "name": "main",
        "image": BUSYBOX,
        "command": ["sleep", "900"],
        "resources": {"limits": {"nvidia.com/gpu": str(gpus)}},
        "securityContext": RESTRICTED,
    }
    spec = {"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "notebook", "namespace": "ffd"}, "spec": spec}


def main(directory: Path) -> None:
    def read(*arguments: str):
        result = run_ffd(*arguments, "-o", "json", env=os.environ | {"FFD_ADDRESS": daemon.address})
        assert result.returncode == 0, result
        return json.loads(result.stdout)

    def growth() -> dict[str, int]:
        """Return how many of the 8 GPUs each class had between two reports."""
        before, after = (read("usage").get("cluster", {}) for _ in range(2))
        added = {name: hours - before.get(name, 0) for name, hours in after.items()}
        total = added.get("total_gpu_hours") or 1
        return {name: round(8 * added.get(f"{name}_gpu_hours", 0) / total) for name in CLASSES}

    def expect(**gpus: int) -> None:
        eventually(lambda: growth() == dict.fromkeys(CLASSES, 0) | gpus, timeout_s=40, what=str(gpus))

    with real_cluster(directory, 2, gpus_count=4, with_python=False) as plane:
        daemon = configure_daemon(plane, directory, f'image = "{BUSYBOX}"\n')
        anyio.run(daemon.start)
        try:
            expect(free=8)
            node = read("nodes")[0]["name"]
            manifest = directory / "notebook.json"
            manifest.write_text(json.dumps(outside_pod(node, 3)))
            plane.kubectl("apply", "-f", str(manifest))
            expect(outside=3, free=5)
            plane.kubectl("cordon", node)
            expect(outside=3, down=1, free=4)
            plane.kubectl("delete", "-f", str(manifest))
            expect(down=4, free=4)
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
