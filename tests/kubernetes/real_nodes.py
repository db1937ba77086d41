"""A whole cluster on this machine: a control plane, nodes that really run containers, and the names that services give
to pods.

    unshare --net --mount --pid --fork --kill-child --mount-proc python ...

It must be opened in such a place: there it changes nothing of the machine, nothing can leave, and with the first
process all others end. containerd, runc and the rest are Debian's packages, unpacked and not installed; CoreDNS is
conda-forge's.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from control_plane import INSTALL_S, ControlPlane, NotInstalled, installed
from images import BUSYBOX, make_images

PACKAGES = ("busybox-static", "containerd", "containernetworking-plugins", "runc")
COREDNS = "coredns=1.8.4"
NAMESPACES = ("--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
GATEWAY = "10.99.0.1"  # this machine, as pods see it
READY_S = 180
LOG_BYTES = "1Mi"  # of one file: Kubernetes' own default is ten times as much
NODE = """set -eu
mount --make-rshared /
mount -t tmpfs tmpfs /run
mkdir var work
mount -t overlay overlay -o "lowerdir=/var,upperdir=$PWD/var,workdir=$PWD/work" /var
# The kubelet insists on three settings of the kernel. It only reads them, and finds them in these files.
want() { echo "$2" > "${1##*/}"; mount --bind "$PWD/${1##*/}" "/proc/sys/$1"; }
want vm/overcommit_memory 1; want kernel/panic 10; want kernel/panic_on_oops 1
containerd --config containerd.toml > containerd.log 2>&1 &
until ctr version > /dev/null 2>&1; do kill -0 $!; sleep 0.1; done
for image in ../*.tar; do ctr --namespace k8s.io images import "$image"; done
exec kubelet --config kubelet.json --kubeconfig "$KUBECONFIG" --root-dir "$PWD/kubelet" --hostname-override "$NODE"
"""


def programs() -> Path:
    """The folder in which all of them are. NotInstalled: why they are not."""
    folder = installed().parents[1] / "node"
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            _install(folder)
    return folder


def _install(folder: Path) -> None:
    new = folder.with_suffix(".new")
    shutil.rmtree(new, ignore_errors=True)
    new.mkdir()
    if shutil.which("apt-get") is None:
        raise NotInstalled("containerd comes from Debian's packages, and there is no apt-get here")
    _call(new, "apt-get", "download", *PACKAGES)
    for package in new.glob("*.deb"):
        _call(new, "dpkg", "-x", package.name, ".")
        package.unlink()
    prefix = ("--prefix", str(new / "dns"), "--channel", "conda-forge")
    _call(new, "micromamba", "create", "--yes", "--quiet", *prefix, COREDNS)
    new.rename(folder)


def _call(folder: Path, *command: str) -> None:
    try:
        subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=INSTALL_S, check=True)
    except subprocess.TimeoutExpired:
        raise NotInstalled(f"{command[0]} did not end within {INSTALL_S:.0f} s") from None
    except subprocess.CalledProcessError as error:
        raise NotInstalled(f"{' '.join(command)}: {error.stderr.strip()[-500:]}") from None


@contextmanager
def real_cluster(folder: Path, nodes_count: int) -> Iterator[ControlPlane]:
    """Its nodes are called 127.0.0.1 and so on, which is their address as well. Each has eight GPUs, as it says, and
    every image that is a `.tar` in the folder."""
    found = programs()
    os.environ["PATH"] = (
        f"{found}/bin:{found}/usr/bin:{found}/usr/sbin:{found}/dns/bin:{installed()}:{os.environ['PATH']}"
    )
    for command in ("ip link set lo up", f"ip address add {GATEWAY}/32 dev lo"):
        subprocess.run(command.split(), check=True)
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")  # between the nodes' pods
    make_images(folder, found / "bin" / "busybox")
    (folder / "plane").mkdir()
    with ControlPlane(folder / "plane") as plane:
        started = [_start_dns(plane, folder), *[_start_node(plane, folder, k + 1) for k in range(nodes_count)]]
        try:
            for k in range(nodes_count):
                _until_ready(plane, f"127.0.0.{k + 1}")
            yield plane
        finally:
            for process in started:
                process.kill()
                process.wait()


def _start_dns(plane: ControlPlane, folder: Path) -> subprocess.Popen[bytes]:
    (folder / "Corefile").write_text(
        f"""cluster.local in-addr.arpa {{
    bind {GATEWAY}
    kubernetes {{
        kubeconfig {plane.kubeconfig} test
    }}
}}
"""
    )
    return _run("coredns", ["coredns", "-conf", "Corefile"], folder)


def _start_node(plane: ControlPlane, folder: Path, number: int) -> subprocess.Popen[bytes]:
    """In namespaces of its own: each has its /run and /var."""
    name, own = f"127.0.0.{number}", folder / f"node-{number}"
    (own / "cni").mkdir(parents=True)
    ranges = [[{"subnet": f"10.99.{number}.0/24"}]]
    bridge = {
        "type": "bridge", "bridge": f"pods{number}", "isGateway": True,
        "ipam": {"type": "host-local", "ranges": ranges, "routes": [{"dst": "0.0.0.0/0"}]},
    }  # fmt: skip
    network = {"cniVersion": "0.4.0", "name": f"pods-{number}", "plugins": [bridge]}
    (own / "cni" / "pods.conflist").write_text(json.dumps(network))
    (own / "containerd.toml").write_text(
        f"""version = 2
root = "{own}/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{BUSYBOX}"
restrict_oom_score_adj = true
disable_apparmor = true
stream_server_address = "{name}"
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{programs()}/usr/lib/cni"
conf_dir = "{own}/cni"
"""
    )
    (own / "kubelet.json").write_text(json.dumps(_settings(plane, own, name)))
    env = {**os.environ, "NODE": name, "KUBECONFIG": str(plane.kubeconfig)}
    return _run("node", ["unshare", *NAMESPACES[1:], "sh", "-c", NODE], own, env)


def _settings(plane: ControlPlane, folder: Path, name: str) -> dict[str, object]:
    nothing = dict.fromkeys(("memory.available", "nodefs.available", "nodefs.inodesFree", "imagefs.available"), "0%")
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "address": name,
        "healthzPort": 0, "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"}, "clusterDNS": [GATEWAY], "clusterDomain": "cluster.local",
        "tlsCertFile": str(plane.certificate), "tlsPrivateKeyFile": str(plane.certificate.with_suffix(".key")),
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock", "podLogsDir": f"{folder}/logs",
        "volumePluginDir": f"{folder}/plugins", "cgroupDriver": "cgroupfs", "cgroupsPerQOS": False,
        "enforceNodeAllocatable": [], "failCgroupV1": False, "failSwapOn": False, "protectKernelDefaults": True,
        "oomScoreAdj": 0, "evictionHard": nothing, "imageGCHighThresholdPercent": 100,
        "containerLogMaxSize": LOG_BYTES, "containerLogMonitorInterval": "3s",
    }  # fmt: skip


def _until_ready(plane: ControlPlane, node: str) -> None:
    for what in ("create", "condition=Ready"):
        plane.kubectl("wait", f"--for={what}", f"--timeout={READY_S}s", f"node/{node}")
    gpus = {"nvidia.com/gpu": "8"}
    change = json.dumps({"status": {"capacity": gpus, "allocatable": gpus}})
    plane.kubectl("patch", "node", node, "--subresource=status", "--type=merge", "--patch", change)


def _run(name: str, command: list[str], folder: Path, env: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
    """Its log is `<name>.log`."""
    with open(folder / f"{name}.log", "wb") as log:
        return subprocess.Popen(command, cwd=folder, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
