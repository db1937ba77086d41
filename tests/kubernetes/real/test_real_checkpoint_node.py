"""Test on real kubelets that the chart refuses to lose a checkpoint, and can keep it without a shared volume."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from support.doc_pages import ROOT
from support.kubernetes.control_plane import ControlPlane, NotInstalled
from support.kubernetes.ffd_image import IMAGE
from support.kubernetes.full_cluster import NODES, full_cluster, prepare
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.servers import helm

TASK = {
    "foreach": [1, 2],
    "volumes": [{"mount": "/work", "scratch": True}],
    "workdir": "/work",
    "checkpoint": {"path": "out-${{ item }}"},
    "retry": {"max": 1, "backoff": "1s"},
    "run": 'cd "out-${{ item }}"; [ -e step ] || { touch step; exit 1; }',  # It succeeds only if it can resume.
}


@pytest.mark.full
@pytest.mark.timeout(900)
def test_a_checkpoint_is_refused_or_survives(tmp_path_factory: pytest.TempPathFactory) -> None:
    directory = tmp_path_factory.mktemp("k8s")  # The paths of sockets must be short.
    helm.program()  # The namespaces have no network.
    try:
        prepare(directory)
    except NotInstalled as error:
        pytest.skip(str(error))
    run_in_namespaces(__file__, directory, limit_s=800)


def install(*values: str) -> None:
    command = [helm.program(), "upgrade", "--install", "ffd", ROOT / "config/helm/ffd", "--namespace=ffd"]
    options = [f"--set={each}" for each in (f"image={IMAGE}", *values)]
    subprocess.run([*command, *options, "--create-namespace", "--wait"], check=True)


def ffd(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a command in the daemon's pod, with the workflow on its standard input."""
    command = ["kubectl", "-n", "ffd", "exec", "-i", "service/ffd-daemon", "--", "ffd", *arguments]
    workflow = json.dumps({"name": "saves", "tasks": {"t": TASK}})
    return subprocess.run(command, input=workflow, capture_output=True, text=True, check=False)


def check(plane: ControlPlane) -> None:
    install()
    refused = ffd("submit", "-")
    assert refused.returncode and "with Helm, the value `checkpoints`" in refused.stderr, refused

    install("checkpoints.enabled=true", f"checkpoints.node={NODES[1]}")
    done = ffd("run", "-")
    assert done.returncode == 0 and "succeeded (attempt 2)" in done.stderr, done
    claim = json.loads(plane.kubectl("-n", "ffd", "get", "pvc/ffd-checkpoints", "-o", "json"))["spec"]
    volume = json.loads(plane.kubectl("get", "pv", claim["volumeName"], "-o", "json"))["spec"]
    (term,) = volume["nodeAffinity"]["required"]["nodeSelectorTerms"]
    assert (volume["accessModes"], term["matchExpressions"][0]["values"]) == (["ReadWriteOnce"], [NODES[1]])


if __name__ == "__main__":
    with full_cluster(Path(sys.argv[1])) as cluster:
        check(cluster)
