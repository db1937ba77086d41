"""Count the bytes that a pod of the README's gang writes to etcd, with the Helm chart on real kubelets."""

import base64
import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from urllib.request import urlopen

import pytest
from support.kubernetes.control_plane import NotInstalled
from support.kubernetes.ffd_image import IMAGE, REPOSITORY
from support.kubernetes.full_cluster import full_cluster, prepare
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.servers import helm

MAX_WRITE_BYTES = 7_000  # on average; the number of writes, usually ten, depends on the kubelet's timing
RANKS_COUNT = 2
WAIT_S = 300
PODS = "/registry/pods/ffd/"
RUN = """
eval "$(kubectl -n ffd get secret ffd-credentials -o go-template='{{.data.env | base64decode}}')"
kubectl -n ffd port-forward service/ffd-daemon 7443 >/dev/null 2>&1 &
until ffd nodes; do sleep 1; done
ffd run train.yaml
"""


@pytest.mark.full
@pytest.mark.timeout(1500)
def test_a_pod_of_the_readme_is_light(tmp_path):
    helm.program()
    try:
        prepare(tmp_path)
    except NotInstalled as error:
        pytest.skip(str(error))
    run_in_namespaces(__file__, tmp_path, limit_s=900)
    writes = json.loads((tmp_path / "writes.json").read_text())
    assert len(writes) == RANKS_COUNT
    for sizes in writes.values():
        print(f"{len(sizes)} writes, {sum(sizes)} bytes")
        assert sum(sizes) <= MAX_WRITE_BYTES * len(sizes)


def main(directory):
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    project = directory / "project"
    project.mkdir()
    for name, text in re.findall(r"```\w+ file=(\S+)\n(.*?)```", (REPOSITORY / "README.md").read_text(), re.DOTALL):
        (project / name).write_text(text)
    with full_cluster(directory) as plane:
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        env = {"HOME": str(directory), "PATH": path, "KUBECONFIG": str(plane.kubeconfig)}
        options = f"--namespace ffd --create-namespace --set image={IMAGE} --wait".split()
        subprocess.run(
            [helm.program(), "install", "ffd", REPOSITORY / "config/helm/ffd", *options], env=env, check=True
        )
        keys = {"key": PODS, "range_end": f"{PODS}~"}
        request = {"create_request": {name: base64.b64encode(key.encode()).decode() for name, key in keys.items()}}
        with urlopen(f"{plane.etcd}/v3/watch", json.dumps(request).encode(), WAIT_S) as watch:
            subprocess.run(["bash", "-ec", RUN], cwd=project, env=env, check=True, timeout=WAIT_S)
            (directory / "writes.json").write_text(json.dumps(sizes_until_deleted(watch)))


def sizes_until_deleted(watch):
    """Return the size of each write of each of the gang's pods."""
    sizes, deleted = defaultdict(list), {}
    events = (event for line in watch for event in json.loads(line)["result"].get("events", ()))
    while len(deleted) < RANKS_COUNT:
        event = next(events)
        key = base64.b64decode(event["kv"]["key"]).decode()
        if event.get("type") != "DELETE":
            sizes[key].append(len(base64.b64decode(event["kv"]["value"])))
        elif "train" in key:
            deleted[key] = sizes[key]
    return deleted


if __name__ == "__main__":
    main(Path(sys.argv[1]))
