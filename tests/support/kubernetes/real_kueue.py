"""Run a real Kueue controller against the test control plane, on the loopback interface.

Kueue is built from source, which requires Go and about 7 CPU minutes. Its CRDs and webhook configurations come from the
same source tree. Run this command once to build it into the user's cache directory:

    PYTHONPATH=tests python -m support.kubernetes.real_kueue

Tests start Kueue as follows, and then create their own queues and resource flavors:

    with ControlPlane(directory) as plane:
        start_kueue(plane)
"""

import base64
import contextlib
import fcntl
import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import yaml

from ffd.testing.ports import free_ports
from support.kubernetes.control_plane import CACHE, ControlPlane, NotInstalled
from support.servers.lifecycle import responds

MODULE = "sigs.k8s.io/kueue"
VERSION = "v0.17.8"
KUEUE_DIR = CACHE / f"kueue-{VERSION}"
BUILD_S = 3 * 3600.0  # The build runs at low priority beside the tests, so this limit only ends one that hangs.
START_S = 60.0
FAST_BUILD = ("-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w")  # No optimization and no debug information.
BUILD_ENV = {"CGO_ENABLED": "0", "GOGC": "400"}
# These CRDs need the conversion webhook.
CONVERTED = ("localqueues", "clusterqueues", "cohorts", "workloads", "multikueueclusters")
CONCURRENCY = {"Pod": 5, "Workload.kueue.x-k8s.io": 5}  # Matches a standard Kueue installation.
NO_CONVERSION = {"strategy": "None"}
HOOKS = ("-pod", "kueue-x-k8s-io-")  # Install only the webhooks for pods and Kueue's own resources.
# Kueue requires a certificate in /etc/kueue regardless of its settings. An overlay mount provides the certificate
# without modifying the host's /etc.
OVERLAY_ETC = 'mount -t overlay overlay -o lowerdir=/etc,upperdir=$PWD/etc,workdir=$PWD/work /etc && exec "$@"'


def build() -> None:
    """Build Kueue unless it is already cached. Concurrent callers wait for the build."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(f"{KUEUE_DIR}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if KUEUE_DIR.exists():
            return
        if shutil.which("go") is None:
            raise NotInstalled("go, which builds Kueue, is not on the PATH")
        staging = KUEUE_DIR.with_suffix(".new")
        shutil.rmtree(staging, ignore_errors=True)
        env = {**os.environ, **BUILD_ENV, "GOBIN": str(staging)}
        command = ["go", "install", *FAST_BUILD, f"{MODULE}/cmd/kueue@{VERSION}"]
        subprocess.run(command, env=env, check=True, timeout=BUILD_S)
        download = subprocess.run(
            ["go", "mod", "download", "-json", f"{MODULE}@{VERSION}"], capture_output=True, check=True, text=True
        )
        sources = Path(json.loads(download.stdout)["Dir"]) / "config" / "components"
        (staging / "kinds").mkdir()
        for path in (sources / "crd" / "bases").glob("*.yaml"):
            shutil.copyfile(path, staging / "kinds" / path.name)
        shutil.copyfile(sources / "webhook" / "manifests.yaml", staging / "webhooks.yaml")
        staging.rename(KUEUE_DIR)


def start_kueue(plane: ControlPlane) -> None:
    """Start Kueue, which runs until the control plane stops.

    The webhooks are registered last because they reject every pod while Kueue is unavailable.
    """
    if not (KUEUE_DIR / "kueue").exists():
        raise NotInstalled(
            "Kueue is not built; run `PYTHONPATH=tests python -m support.kubernetes.real_kueue` (about 7 minutes)"
        )
    port, health = free_ports(2)
    ca_bundle = base64.b64encode(plane.certificate.read_bytes()).decode()
    _install_crds(plane, f"https://127.0.0.1:{port}/convert", ca_bundle)
    _run(plane, port, health)
    _add_webhooks(plane, port, ca_bundle)


def apply(plane: ControlPlane, *objects: dict[str, Any]) -> None:
    path = plane.directory / "apply.json"
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
    plane.kubectl("apply", "--server-side", "-f", str(path))


def _install_crds(plane: ControlPlane, url: str, ca_bundle: str) -> None:
    kinds = [yaml.safe_load(path.read_text()) for path in sorted((KUEUE_DIR / "kinds").glob("*.yaml"))]
    for kind in kinds:
        converter = {"conversionReviewVersions": ["v1"], "clientConfig": {"url": url, "caBundle": ca_bundle}}
        is_converted = kind["spec"]["names"]["plural"] in CONVERTED
        kind["spec"]["conversion"] = {"strategy": "Webhook", "webhook": converter} if is_converted else NO_CONVERSION
    apply(plane, *kinds, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kueue-system"}})
    plane.until_established()


def _run(plane: ControlPlane, port: int, health: int) -> None:
    directory = plane.directory / "kueue"
    for name in ("certificates", "etc/kueue/metrics/certs", "work"):
        (directory / name).mkdir(parents=True)
    for cert_dir in ("certificates", "etc/kueue/metrics/certs"):
        shutil.copyfile(plane.certificate, directory / cert_dir / "tls.crt")
        shutil.copyfile(plane.certificate.with_suffix(".key"), directory / cert_dir / "tls.key")
    settings = {
        "apiVersion": "config.kueue.x-k8s.io/v1beta2", "kind": "Configuration", "namespace": "kueue-system",
        "health": {"healthProbeBindAddress": f"127.0.0.1:{health}"}, "metrics": {"bindAddress": "0"},
        "webhook": {"host": "127.0.0.1", "port": port, "certDir": str(directory / "certificates")},
        "leaderElection": {"leaderElect": False}, "internalCertManagement": {"enable": False},
        "clientConnection": {"qps": 1000, "burst": 1000}, "integrations": {"frameworks": ["pod"]},
        "controller": {"groupKindConcurrency": CONCURRENCY},
    }  # fmt: skip
    (directory / "settings.json").write_text(json.dumps(settings))
    is_root = os.geteuid() == 0
    command = ["unshare", "--mount", *([] if is_root else ["--map-root-user"]), "sh", "-c", OVERLAY_ETC, "sh"]
    kueue_command = [
        str(KUEUE_DIR / "kueue"),
        "--config=settings.json",
        "--feature-gates=VisibilityOnDemand=false",  # This feature would listen on another port.
    ]
    process = plane.run(
        "kueue", [*command, *kueue_command], cwd=directory, env={**os.environ, "KUBECONFIG": str(plane.kubeconfig)}
    )
    deadline_s = time.monotonic() + START_S
    while not responds(f"http://127.0.0.1:{health}/readyz"):
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(0.1)
        if process.returncode is not None or time.monotonic() > deadline_s:
            raise NotInstalled(f"Kueue failed to start: {(plane.directory / 'kueue.log').read_text()[-500:]}")


def _add_webhooks(plane: ControlPlane, port: int, ca_bundle: str) -> None:
    configurations = list(yaml.safe_load_all((KUEUE_DIR / "webhooks.yaml").read_text()))
    for configuration in configurations:
        kept = [
            hook
            for hook in configuration["webhooks"]
            if any(part in hook["clientConfig"]["service"]["path"] for part in HOOKS)
        ]
        for hook in kept:
            url = f"https://127.0.0.1:{port}{hook['clientConfig']['service']['path']}"
            hook["clientConfig"] = {"url": url, "caBundle": ca_bundle}
        configuration["webhooks"] = kept
    apply(plane, *configurations)


if __name__ == "__main__":
    try:
        build()
    except NotInstalled as error:
        sys.exit(str(error))
    except subprocess.TimeoutExpired:
        sys.exit(f"Kueue was not built within {BUILD_S:.0f} s; run this command again to resume the build")
