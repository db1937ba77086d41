"""A real API server with its scheduler and controllers, on loopback, for as long as a test session.

    with ControlPlane(folder) as plane:
        plane.kubectl("get", "nodes")

Its programs are those of conda-forge, installed once with `micromamba` into the user's cache folder. There is no
kubelet and no container: `fake_nodes` runs the pods.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import socket
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ffd-tests"
PACKAGES = ("etcd=3.4.16", "kubernetes-client=1.34", "kubernetes-server=1.34")
INSTALL_S, START_S = 300.0, 120.0
TOKEN = "operator"  # who has it may do all; the server listens on loopback only
CONTROLLERS = (
    "endpointslice-controller", "garbage-collector-controller", "namespace-controller", "node-lifecycle-controller",
    "persistentvolume-binder-controller", "pod-garbage-collector-controller", "resourcequota-controller",
    "serviceaccount-controller", "taint-eviction-controller",
)  # fmt: skip
GATE = "--feature-gates=GenericWorkload=true"
POD_GROUPS = {  # the flags that turn them on
    "kube-apiserver": (GATE, "--runtime-config=scheduling.k8s.io/v1beta1=true"),
    "kube-controller-manager": (GATE, "--controllers=podgroup-protection-controller"),
    "kube-scheduler": (GATE,),
}


class NotInstalled(Exception):
    """Why there is no control plane here."""


def installed() -> Path:
    """The folder of the programs. One session installs, others wait for it."""
    folder = CACHE / "-".join(PACKAGES).replace("=", "-")
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            _install(folder)
    return folder / "bin"


def _install(folder: Path) -> None:
    micromamba = shutil.which("micromamba")
    if micromamba is None:
        raise NotInstalled("micromamba, which installs Kubernetes for this test, is not on the PATH")
    new = folder.with_suffix(".new")
    shutil.rmtree(new, ignore_errors=True)
    command = [micromamba, "create", "--yes", "--quiet", "--prefix", str(new), "--channel", "conda-forge", *PACKAGES]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_S)
    except subprocess.TimeoutExpired:
        raise NotInstalled(f"micromamba did not install Kubernetes within {INSTALL_S:.0f} s") from None
    if done.returncode:
        raise NotInstalled(f"micromamba cannot install Kubernetes: {(done.stderr or done.stdout).strip()[-500:]}")
    new.rename(folder)


def free_ports(count: int) -> list[int]:
    """Held until all are known, so that they differ."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [one.getsockname()[1] for one in sockets]


class ControlPlane:
    """`kubeconfig`: that of the operator. `certificate`: of the API server, with its key beside it."""

    def __init__(self, folder: Path) -> None:
        self._bin = Path(os.environ.get("FFD_KUBERNETES_BIN") or installed())
        version = subprocess.check_output([self._bin / "kube-apiserver", "--version"], text=True)
        self.has_pod_groups = int(version.split(".")[1]) >= 37
        self.folder = folder
        self._running: list[subprocess.Popen[bytes]] = []
        self.kubeconfig = folder / "kubeconfig"
        self.certificate = folder / "apiserver.crt"

    def __enter__(self) -> ControlPlane:
        try:
            self._start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        """Nothing here is worth a graceful end."""
        for process in reversed(self._running):
            process.kill()
            process.wait()

    def kubectl(self, *args: str, is_sure: bool = True) -> str:
        """What it prints. `is_sure`: it must not fail."""
        command = [self._bin / "kubectl", "--kubeconfig", self.kubeconfig, *args]
        done = subprocess.run(command, capture_output=True, text=True)
        assert done.returncode == 0 or not is_sure, f"kubectl {' '.join(args)}: {done.stderr}"
        return done.stdout

    def access_of_daemon(self, path: Path) -> Path:
        """A kubeconfig for the daemon, made as in the how-to."""
        path.write_text(self.kubectl("config", "view", "--minify", "--flatten"))
        token = self.kubectl("-n", "ffd", "create", "token", "ffd", "--duration", "720h").strip()
        self.kubectl("--kubeconfig", str(path), "config", "set-credentials", "ffd", "--token", token)
        self.kubectl("--kubeconfig", str(path), "config", "set-context", "--current", "--user=ffd", "--namespace=ffd")
        return path

    # ------------------------------------------------------------------------------------------------------ starting

    def _start(self) -> None:
        folder, (store, peer, port) = self.folder, free_ports(3)
        self.server = f"https://127.0.0.1:{port}"
        self._write_access()
        etcd, peers = f"http://127.0.0.1:{store}", f"http://127.0.0.1:{peer}"
        self._run(
            "etcd", "--data-dir=etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls={peers}", f"--initial-advertise-peer-urls={peers}",
            f"--initial-cluster=default={peers}", "--unsafe-no-fsync",
        )  # fmt: skip
        self._run(
            "kube-apiserver", f"--etcd-servers={etcd}", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            f"--secure-port={port}", f"--cert-dir={folder}", "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC", "--service-account-issuer=https://kubernetes.default.svc",
            "--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key",
            "--service-cluster-ip-range=10.0.0.0/24", "--endpoint-reconciler-type=none",
            "--kubelet-preferred-address-types=Hostname",
        )  # fmt: skip
        self._until_ready()
        # Fake nodes send no heartbeats: they are ready until a test says something else.
        self._run(
            "kube-controller-manager", "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0",
            f"--controllers={','.join(CONTROLLERS)}", "--node-monitor-grace-period=24h",
        )  # fmt: skip
        self._run("kube-scheduler", "--config=scheduler.json", "--secure-port=0")

    def _write_access(self) -> None:
        """Who may do what, and how the parts find each other."""
        key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
        )
        (self.folder / "accounts.key").write_bytes(key)
        (self.folder / "tokens.csv").write_text(f"{TOKEN},operator,operator,system:masters\n")
        self.kubeconfig.write_text(
            json.dumps(
                {
                    "apiVersion": "v1", "kind": "Config", "current-context": "test",
                    "clusters": [
                        {
                            "name": "test",
                            "cluster": {"server": self.server, "certificate-authority": str(self.certificate)},
                        }
                    ],
                    "users": [{"name": "operator", "user": {"token": TOKEN}}],
                    "contexts": [{"name": "test", "context": {"cluster": "test", "user": "operator"}}],
                }
            )
        )  # fmt: skip
        (self.folder / "scheduler.json").write_text(
            json.dumps(
                {
                    "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
                    "leaderElection": {"leaderElect": False},
                    "clientConnection": {"kubeconfig": "kubeconfig", "qps": 5000, "burst": 5000},
                }
            )
        )  # fmt: skip

    def _run(self, name: str, *args: str) -> None:
        more = POD_GROUPS.get(name, ()) if self.has_pod_groups else ()
        self.run(name, [str(self._bin / name), *args, *more], self.folder)

    def run(
        self, name: str, command: list[str], cwd: Path, env: dict[str, str] | None = None
    ) -> subprocess.Popen[bytes]:
        """A program that ends with the control plane. Its log is `<name>.log`."""
        with open(self.folder / f"{name}.log", "wb") as log:
            process = subprocess.Popen(command, cwd=cwd, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._running.append(process)
        return process

    def _until_ready(self) -> None:
        until_s = time.monotonic() + START_S
        while True:
            try:
                self.kubectl("get", "--raw", "/readyz")
                return
            except AssertionError as error:
                ended = [str(one.args) for one in self._running if one.poll() is not None]
                assert not ended and time.monotonic() < until_s, f"{error}; ended: {ended}; logs: {self.folder}"
