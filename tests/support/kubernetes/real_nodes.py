"""Run a complete local cluster: a control plane, nodes that run real containers, and cluster DNS.

The cluster must be started in its own Linux namespaces:

    unshare --net --mount --pid --fork --kill-child --mount-proc python ...

The namespaces isolate the cluster's mounts and network from the host, and all its processes exit with the first one.
containerd, runc and the other node tools are unpacked from Debian packages without being installed. CoreDNS comes from
conda-forge.
"""

import fcntl
import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from support.kubernetes import ffd_image
from support.kubernetes.control_plane import GO_SETTINGS, INSTALL_S, ControlPlane, NotInstalled, installed
from support.kubernetes.images import BUSYBOX, make_images, make_sidecar_image
from support.timeouts import timeout_paused
from support.waiting import eventually

PACKAGES = ("busybox-static", "containerd", "containernetworking-plugins", "runc")
COREDNS = "coredns=1.8.4"
NAMESPACES = ("--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
GATEWAY = "10.99.0.1"  # The address at which pods reach the host.
READY_S = 360  # A busy machine can take minutes to import the image of ffd.
LOG_BYTES = "1Mi"  # Maximum size of a log file, one tenth of the Kubernetes default.
NODE = """set -eu
mount --make-rshared /
mount -t tmpfs tmpfs /run
mkdir var work kubelet /run/kubelet
mount --bind kubelet /run/kubelet  # The paths of the kubelet's sockets must be short.
mount -t overlay overlay -o "lowerdir=/var,upperdir=$PWD/var,workdir=$PWD/work" /var
# The kubelet requires three sysctl values. It only reads them, so bind-mounted files can supply them.
want() { echo "$2" > "${1##*/}"; mount --bind "$PWD/${1##*/}" "/proc/sys/$1"; }
want vm/overcommit_memory 1; want kernel/panic 10; want kernel/panic_on_oops 1
containerd --config containerd.toml > containerd.log 2>&1 &
until ctr version > /dev/null 2>&1; do kill -0 $!; sleep 0.1; done
for image in ../*.tar; do ctr --namespace k8s.io images import "$image"; done
exec kubelet --config kubelet.json --kubeconfig "$KUBECONFIG" --root-dir /run/kubelet "$@" --hostname-override "$NODE"
"""


def programs() -> Path:
    """Install the node tools and the sidecar's image if necessary. Return their directory, or raise NotInstalled."""
    directory = installed().parents[1] / "node"
    with timeout_paused(), open(f"{directory}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            _install(directory)
        if not (directory / "sidecar.tar").exists():
            make_sidecar_image(directory / "sidecar.tar", ffd_image.archive())
    return directory


def _install(directory: Path) -> None:
    staging = directory.with_suffix(".new")
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir()
    if shutil.which("apt-get") is None:
        raise NotInstalled("apt-get is required to download containerd, but it is not on the PATH")
    _call(staging, "apt-get", "download", *PACKAGES)
    for package in staging.glob("*.deb"):
        _call(staging, "dpkg", "-x", package.name, ".")
        package.unlink()
    prefix = ("--prefix", str(staging / "dns"), "--channel", "conda-forge")
    _call(staging, "micromamba", "create", "--yes", "--quiet", *prefix, COREDNS)
    staging.rename(directory)


def _call(directory: Path, *command: str) -> None:
    try:
        subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=INSTALL_S, check=True)
    except FileNotFoundError:
        raise NotInstalled(f"{command[0]}, which installs the node tools, is not on the PATH") from None
    except subprocess.TimeoutExpired:
        raise NotInstalled(f"{command[0]} did not finish within {INSTALL_S:.0f} s") from None
    except subprocess.CalledProcessError as error:
        raise NotInstalled(f"{' '.join(command)}: {error.stderr.strip()[-500:]}") from None


@contextmanager
def real_cluster(
    directory: Path,
    nodes_count: int,
    gpus_count: int = 8,
    system_buses: dict[str, str] | None = None,
    *,
    control_plane: Callable[[Path], ControlPlane] = ControlPlane,
    with_python: bool = True,
    has_node_addresses: bool = False,
) -> Iterator[ControlPlane]:
    """Start a cluster whose nodes are named after their addresses: 127.0.0.1, 127.0.0.2 and so on.

    Each node advertises `gpus_count` GPUs and imports every `.tar` image in `directory`. A node that has a D-Bus
    address in `system_buses` stops its pods when that bus announces a shutdown, and reports its status every second.
    `with_python` adds the image `images.PYTHON`. Pods with host networking need `has_node_addresses`, because a
    Service's endpoint cannot be a loopback address.
    """
    tools = programs()
    os.environ["PATH"] = (
        f"{tools}/bin:{tools}/usr/bin:{tools}/usr/sbin:{tools}/dns/bin:{installed()}:{os.environ['PATH']}"
    )
    for command in ("ip link set lo up", f"ip address add {GATEWAY}/32 dev lo"):
        subprocess.run(command.split(), check=True)
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")  # Route traffic between pods on different nodes.
    make_images(directory, tools / "bin" / "busybox", with_python)
    (directory / "sidecar.tar").symlink_to(tools / "sidecar.tar")
    (directory / "plane").mkdir()
    with control_plane(directory / "plane") as plane:
        started = [_start_dns(plane, directory)]
        for k in range(nodes_count):
            started.append(_start_node(plane, directory, k + 1, system_buses or {}, has_node_addresses))
        try:
            for k in range(nodes_count):
                _until_ready(plane, f"127.0.0.{k + 1}", gpus_count)
            yield plane
        finally:
            for process in started:
                process.kill()
                process.wait()


def remove_cgroups(directory: Path) -> None:
    """Remove the cgroups of a stopped cluster's containers, which outlive their processes."""
    kinds = [f"node-*/containerd/io.containerd.grpc.v1.cri/{kind}/*" for kind in ("containers", "sandboxes")]
    names = {container.name for pattern in kinds for container in directory.glob(pattern)}

    def remove_all() -> bool:
        # Unlike `glob`, `os.walk` ignores the cgroups that another test's cluster removes meanwhile.
        groups = [Path(parent, name) for parent, found, _ in os.walk("/sys/fs/cgroup") for name in names & set(found)]
        for group in groups:
            with suppress(OSError):  # its last process may still be exiting
                group.rmdir()
        return not groups

    eventually(remove_all)


def kubelet_pid(node: str) -> int:
    """Return the PID of a node's kubelet. Only this cluster's processes are visible in its PID namespace."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "cmdline").read_bytes().endswith(f"\0--hostname-override\0{node}\0".encode()):
                return int(process.name)
    raise AssertionError(f"the kubelet of {node} is not running")


def _start_dns(plane: ControlPlane, directory: Path) -> subprocess.Popen[bytes]:
    (directory / "Corefile").write_text(
        f"""cluster.local in-addr.arpa {{
    bind {GATEWAY}
    kubernetes {{
        kubeconfig {plane.kubeconfig} test
    }}
}}
"""
    )
    return _run("coredns", ["coredns", "-conf", "Corefile"], directory)


def _start_node(
    plane: ControlPlane, directory: Path, number: int, buses: dict[str, str], has_address: bool
) -> subprocess.Popen[bytes]:
    """Start a node in separate Linux namespaces, so that it has its own /run and /var."""
    name, node_dir = f"127.0.0.{number}", directory / f"node-{number}"
    (node_dir / "cni").mkdir(parents=True)
    ranges = [[{"subnet": f"10.99.{number}.0/24"}]]
    bridge = {
        "type": "bridge", "bridge": f"pods{number}", "isGateway": True,
        "ipam": {"type": "host-local", "ranges": ranges, "routes": [{"dst": "0.0.0.0/0"}]},
    }  # fmt: skip
    network = {"cniVersion": "0.4.0", "name": f"pods-{number}", "plugins": [bridge]}
    (node_dir / "cni" / "pods.conflist").write_text(json.dumps(network))
    (node_dir / "containerd.toml").write_text(
        f"""version = 2
root = "{node_dir}/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{BUSYBOX}"
restrict_oom_score_adj = true
disable_apparmor = true
stream_server_address = "{name}"
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{programs()}/usr/lib/cni"
conf_dir = "{node_dir}/cni"
"""
    )
    settings = _settings(plane, node_dir, name)
    env = {**os.environ, **GO_SETTINGS, "NODE": name, "KUBECONFIG": str(plane.kubeconfig)}
    if name in buses:
        settings |= {"shutdownGracePeriod": "60s", "nodeStatusUpdateFrequency": "1s"}
        env["DBUS_SYSTEM_BUS_ADDRESS"] = buses[name]
    (node_dir / "kubelet.json").write_text(json.dumps(settings))
    flags = []
    if has_address:
        address = f"10.99.0.{10 + number}"
        subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
        flags.append(f"--node-ip={address}")
    return _run("node", ["unshare", *NAMESPACES[1:], "sh", "-c", NODE, "sh", *flags], node_dir, env)


def _settings(plane: ControlPlane, directory: Path, name: str) -> dict[str, object]:
    thresholds = dict.fromkeys(("memory.available", "nodefs.available", "nodefs.inodesFree", "imagefs.available"), "0%")
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "address": name,
        "healthzPort": 0, "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"}, "clusterDNS": [GATEWAY], "clusterDomain": "cluster.local",
        "tlsCertFile": str(plane.certificate), "tlsPrivateKeyFile": str(plane.certificate.with_suffix(".key")),
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock", "podLogsDir": f"{directory}/logs",
        "volumePluginDir": f"{directory}/plugins", "cgroupDriver": "cgroupfs", "cgroupsPerQOS": False,
        "enforceNodeAllocatable": [], "failCgroupV1": False, "failSwapOn": False, "protectKernelDefaults": True,
        "oomScoreAdj": 0, "evictionHard": thresholds, "imageGCHighThresholdPercent": 100,
        "containerLogMaxSize": LOG_BYTES, "containerLogMonitorInterval": "3s",
    }  # fmt: skip


def _until_ready(plane: ControlPlane, node: str, gpus_count: int) -> None:
    for condition in ("create", "condition=Ready"):
        plane.kubectl("wait", f"--for={condition}", f"--timeout={READY_S}s", f"node/{node}")
    gpus = {"nvidia.com/gpu": str(gpus_count)}
    change = json.dumps({"status": {"capacity": gpus, "allocatable": gpus}})
    plane.kubectl("patch", "node", node, "--subresource=status", "--type=merge", "--patch", change)


def _run(name: str, command: list[str], directory: Path, env: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
    """Start a process that logs to `<name>.log`."""
    with open(directory / f"{name}.log", "wb") as log:
        return subprocess.Popen(command, cwd=directory, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
