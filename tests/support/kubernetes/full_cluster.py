"""Run a cluster on which ffd can be installed: two real nodes with ffd's image, workloads, Services and volumes.

This adds to `real_nodes` what a Helm chart expects of a cluster:

* the controllers for Deployments, StatefulSets, Jobs and disruption budgets, and access to the API server from pods,
* kube-proxy, of which one serves both nodes because they share a network namespace,
* a default StorageClass with `local` volumes.

Pods reach the servers that listen on 127.0.0.1, such as those of `support.servers`, at the address HOST. The names of
Services resolve only in pods, as on a real cluster.

To try something by hand, run `PYTHONPATH=tests python -m support.kubernetes.full_cluster DIRECTORY` as root.
It prints how to run commands in the cluster's network, and stops the cluster on SIGINT or SIGTERM.
"""

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from support.kubernetes import ffd_image
from support.kubernetes.control_plane import SERVICE_RANGE, ControlPlane, NotInstalled
from support.kubernetes.real_nodes import GATEWAY, NAMESPACES, real_cluster, remove_cgroups
from support.kubernetes.shared_cluster import apply
from support.servers import helm
from support.servers.lifecycle import installed, run

HOST = "10.99.0.2"
NODES = ("127.0.0.1", "127.0.0.2")
CONTROLLERS = (
    "deployment-controller", "disruption-controller", "job-controller", "persistentvolume-protection-controller",
    "persistentvolumeclaim-protection-controller", "replicaset-controller",
    "root-ca-certificate-publisher-controller", "statefulset-controller",
)  # fmt: skip
VOLUMES_COUNT = 4  # For each node, and for both together. A volume is not reused after its claim is deleted.
NFTABLES = ("nftables", "libnftables1", "libnftnl11", "libedit2", "libjansson4", "libmnl0", "libxtables12")
TO_LOOPBACK = f"""
table ip host {{
    chain from_pods {{ type nat hook prerouting priority -100; ip daddr {HOST} dnat to 127.0.0.1; }}
    chain from_host {{ type nat hook output priority -100; ip daddr {HOST} dnat to 127.0.0.1; }}
    chain as_local {{ type nat hook input priority 100; ct original ip daddr {HOST} snat to 127.0.0.1; }}
}}
"""


def nft() -> Path:
    """Install `nft`, with which kube-proxy routes Services, if necessary, and return its path."""

    def install(directory: Path) -> None:
        (directory / "wrapper").mkdir(parents=True)
        run("apt-get", "download", *NFTABLES, cwd=directory)
        for package in directory.glob("*.deb"):
            run("dpkg", "-x", package, directory)
        libraries = ":".join(map(str, directory.glob("**/lib/*-linux-gnu")))
        wrapper = directory / "wrapper/nft"
        wrapper.write_text(f'#!/bin/sh\nLD_LIBRARY_PATH="{libraries}" exec "{directory}/usr/sbin/nft" "$@"\n')
        wrapper.chmod(0o755)

    return installed("nftables", "wrapper/nft", install) / "wrapper/nft"


def prepare(directory: Path) -> None:
    """Download and build what `full_cluster` needs. Call this outside the namespaces, which have no network."""
    command = ["unshare", "--net", nft(), "--file", "-"]
    probe = subprocess.run(command, input=TO_LOOPBACK, capture_output=True, text=True)
    if probe.returncode:
        raise NotInstalled(f"kube-proxy needs root and a kernel with nftables: {probe.stderr.strip()}")
    (directory / "ffd.tar").symlink_to(ffd_image.archive())


@contextmanager
def full_cluster(directory: Path) -> Iterator[ControlPlane]:
    """Start the cluster, and point `kubectl` and `helm` at it. The process must be in its own Linux namespaces."""
    control_plane = partial(ControlPlane, address=GATEWAY, controllers=CONTROLLERS)
    with real_cluster(directory, len(NODES), control_plane=control_plane, with_python=False) as plane:
        os.environ |= {"KUBECONFIG": str(plane.kubeconfig), "PATH": f"{nft().parent}:{os.environ['PATH']}"}
        _start_network(plane)
        _add_volumes(plane, directory / "volumes")
        yield plane


def _start_network(plane: ControlPlane) -> None:
    for command in (f"ip address add {HOST}/32 dev lo", f"ip route add {SERVICE_RANGE} dev lo src {GATEWAY}"):
        subprocess.run(command.split(), check=True)
    Path("/proc/sys/net/ipv4/conf/all/route_localnet").write_text("1")
    subprocess.run(["nft", "--file", "-"], input=TO_LOOPBACK, text=True, check=True)
    command = [
        "kube-proxy", f"--kubeconfig={plane.kubeconfig}", "--proxy-mode=nftables", f"--hostname-override={NODES[0]}",
        f"--bind-address={GATEWAY}", "--oom-score-adj=0",
        "--conntrack-max-per-core=0",  # Any other value changes a limit of the whole machine.
    ]  # fmt: skip
    plane.run("kube-proxy", command, plane.directory)


def _add_volumes(plane: ControlPlane, directory: Path) -> None:
    storage_class = {
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer",
    }  # fmt: skip
    volumes = []
    for number, nodes in enumerate([NODES[:1], NODES[1:], NODES] * VOLUMES_COUNT):
        path = directory / f"local-{number}"
        path.mkdir(parents=True)
        on_nodes = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [*nodes]}]}
        spec = {
            "storageClassName": "local", "capacity": {"storage": "1Ti"}, "local": {"path": str(path)},
            "accessModes": ["ReadWriteMany" if len(nodes) > 1 else "ReadWriteOnce"],
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_nodes]}},
        }  # fmt: skip
        volumes.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec})
    apply(plane, storage_class, *volumes)


def main(directory: Path) -> None:
    """Run the cluster in new Linux namespaces until this process is interrupted."""
    directory.mkdir()
    prepare(directory)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    command = ["unshare", *NAMESPACES, sys.executable, __file__, directory]
    path = f"{helm.program().parent}:{os.environ['PATH']}"
    env = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2]), "PATH": path}
    # The cluster exits when its input ends.
    with subprocess.Popen(command, stdin=subprocess.PIPE, cwd=directory, env=env, start_new_session=True) as cluster:
        (directory / "pid").write_text(str(cluster.pid))
        try:
            cluster.wait()
        except KeyboardInterrupt:
            cluster.communicate()
    remove_cgroups(directory)


def serve(directory: Path) -> None:
    with full_cluster(directory):
        variables = (f"{name}={os.environ[name]}" for name in ("KUBECONFIG", "PATH"))
        enter = ["nsenter", "--net", "--target", (directory / "pid").read_text(), "env", *variables]
        (directory / "enter").write_text(f'#!/bin/sh\nexec {shlex.join(enter)} "$@"\n')
        (directory / "enter").chmod(0o755)
        print(f"The cluster is ready. Try: {directory}/enter kubectl get nodes", flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    (serve if os.getpid() == 1 else main)(Path(sys.argv[1]).resolve())
