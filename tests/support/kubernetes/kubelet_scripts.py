"""Run a test's script on a cluster with real kubelets."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from support.kubernetes.control_plane import NotInstalled
from support.kubernetes.real_nodes import GATEWAY, NAMESPACES, programs, remove_cgroups

CONFIG = Path(__file__).parents[3] / "config" / "kubernetes"
LIMIT_S = 400  # The test normally takes about a minute.
DAEMON = f"grpcs://{GATEWAY}:7443"
VOLUMES = [{"claim": "runs", "mount": "/runs"}]


def run_in_namespaces(script: str, tmp_path: Path, limit_s: float = LIMIT_S) -> None:
    """Run a script that starts a cluster in new Linux namespaces. Skip the test if this machine cannot do that."""
    if os.geteuid() or shutil.which("unshare") is None:
        pytest.skip("real nodes require root and the unshare command from util-linux")
    probe = subprocess.run(["unshare", *NAMESPACES, "ip", "link", "add", "type", "bridge"], capture_output=True)
    if probe.returncode:
        pytest.skip(f"nodes need namespaces and a bridge: {probe.stderr.decode().strip()}")
    try:
        programs()
    except NotInstalled as error:
        pytest.skip(str(error))
    command = ["unshare", *NAMESPACES, sys.executable, script, str(tmp_path)]
    env = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, Path(__file__).parents[2:4]))}  # tests and the checkout
    try:
        result = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=limit_s)
    finally:
        remove_cgroups(tmp_path)
    print(result.stdout, end="")
    assert result.returncode == 0, result.stderr


def volume(directory: Path, name: str = "runs") -> list[dict[str, Any]]:
    """Return a PersistentVolume and its claim for a directory that both nodes share."""
    (directory / name).mkdir(mode=0o777)
    (directory / name).chmod(0o777)
    spec = {"accessModes": ["ReadWriteMany"], "storageClassName": ""}
    shared = {"capacity": {"storage": "1Gi"}, "hostPath": {"path": str(directory / name)}}
    claim = {"resources": {"requests": {"storage": "1Gi"}}, "volumeName": name}
    return [
        {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {**spec, **shared}},
        {
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": "ffd"},
            "spec": {**spec, **claim},
        },
    ]  # fmt: skip
