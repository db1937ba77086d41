"""A real Kueue beside the control plane of `control_plane`, on loopback.

    python tests/kubernetes/real_kueue.py     builds it, once: 7 minutes of a processor, into the user's cache folder

    with ControlPlane(folder) as plane:
        start_kueue(plane)                    queues and flavors are for the test to make

Kueue comes as sources only, so it needs Go; its resource definitions and webhooks are those of its own sources.
"""

from __future__ import annotations

import base64
import contextlib
import fcntl
import json
import os
import shutil
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

import yaml
from control_plane import CACHE, ControlPlane, NotInstalled, free_ports

MODULE = "sigs.k8s.io/kueue"
VERSION = "v0.17.8"
FOLDER = CACHE / f"kueue-{VERSION}"
BUILD_S, START_S = 1_440.0, 60.0  # a build that takes longer leaves CI too little of its 40 minutes
CONVERTED = ("localqueues", "clusterqueues", "cohorts", "workloads", "multikueueclusters")  # between their versions
CONCURRENCY = {"Pod": 5, "Workload.kueue.x-k8s.io": 5}  # as it is installed
NO_CONVERSION = {"strategy": "None"}
HOOKS = ("-pod", "kueue-x-k8s-io-")  # of its webhooks, those for pods and for its own objects
# It wants a certificate in /etc/kueue, whatever its settings: it sees one there, and the machine's own /etc stays.
SEES_ETC = 'mount -t overlay overlay -o lowerdir=/etc,upperdir=$PWD/etc,workdir=$PWD/work /etc && exec "$@"'


def build() -> None:
    """One process builds, others wait for it."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(f"{FOLDER}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if FOLDER.exists():
            return
        if shutil.which("go") is None:
            raise NotInstalled("go, which builds Kueue, is not on the PATH")
        new = FOLDER.with_suffix(".new")
        shutil.rmtree(new, ignore_errors=True)
        env = {**os.environ, "GOBIN": str(new)}
        subprocess.run(["go", "install", f"{MODULE}/cmd/kueue@{VERSION}"], env=env, check=True, timeout=BUILD_S)
        found = subprocess.run(
            ["go", "mod", "download", "-json", f"{MODULE}@{VERSION}"], capture_output=True, check=True, text=True
        )
        sources = Path(json.loads(found.stdout)["Dir"]) / "config" / "components"
        (new / "kinds").mkdir()
        for path in (sources / "crd" / "bases").glob("*.yaml"):
            shutil.copyfile(path, new / "kinds" / path.name)
        shutil.copyfile(sources / "webhook" / "manifests.yaml", new / "webhooks.yaml")
        new.rename(FOLDER)


def start_kueue(plane: ControlPlane) -> None:
    """It ends with the control plane. Its webhooks come last: while it is away they refuse every pod."""
    if not (FOLDER / "kueue").exists():
        raise NotInstalled("Kueue is not built here: python tests/kubernetes/real_kueue.py does it, in 7 minutes")
    port, health = free_ports(2)
    authority = base64.b64encode(plane.certificate.read_bytes()).decode()
    _define_kinds(plane, f"https://127.0.0.1:{port}/convert", authority)
    _run(plane, port, health)
    _add_webhooks(plane, port, authority)


def apply(plane: ControlPlane, *objects: dict[str, Any]) -> None:
    path = plane.folder / "apply.json"
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
    plane.kubectl("apply", "--server-side", "-f", str(path))


def _define_kinds(plane: ControlPlane, url: str, authority: str) -> None:
    kinds = [yaml.safe_load(path.read_text()) for path in sorted((FOLDER / "kinds").glob("*.yaml"))]
    for kind in kinds:
        converter = {"conversionReviewVersions": ["v1"], "clientConfig": {"url": url, "caBundle": authority}}
        is_converted = kind["spec"]["names"]["plural"] in CONVERTED
        kind["spec"]["conversion"] = {"strategy": "Webhook", "webhook": converter} if is_converted else NO_CONVERSION
    apply(plane, *kinds, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kueue-system"}})
    names = [f"customresourcedefinition/{kind['metadata']['name']}" for kind in kinds]
    plane.kubectl("wait", "--for=condition=established", f"--timeout={START_S}s", *names)


def _run(plane: ControlPlane, port: int, health: int) -> None:
    folder = plane.folder / "kueue"
    for name in ("certificates", "etc/kueue/metrics/certs", "work"):
        (folder / name).mkdir(parents=True)
    for place in ("certificates", "etc/kueue/metrics/certs"):
        shutil.copyfile(plane.certificate, folder / place / "tls.crt")
        shutil.copyfile(plane.certificate.with_suffix(".key"), folder / place / "tls.key")
    settings = {
        "apiVersion": "config.kueue.x-k8s.io/v1beta2", "kind": "Configuration", "namespace": "kueue-system",
        "health": {"healthProbeBindAddress": f"127.0.0.1:{health}"}, "metrics": {"bindAddress": "0"},
        "webhook": {"host": "127.0.0.1", "port": port, "certDir": str(folder / "certificates")},
        "leaderElection": {"leaderElect": False}, "internalCertManagement": {"enable": False},
        "clientConnection": {"qps": 1000, "burst": 1000}, "integrations": {"frameworks": ["pod"]},
        "controller": {"groupKindConcurrency": CONCURRENCY},
    }  # fmt: skip
    (folder / "settings.json").write_text(json.dumps(settings))
    is_root = os.geteuid() == 0
    command = ["unshare", "--mount", *([] if is_root else ["--map-root-user"]), "sh", "-c", SEES_ETC, "sh"]
    own = [
        str(FOLDER / "kueue"),
        "--config=settings.json",
        "--feature-gates=VisibilityOnDemand=false",
    ]  # else it listens
    process = plane.run("kueue", [*command, *own], cwd=folder, env={**os.environ, "KUBECONFIG": str(plane.kubeconfig)})
    until_s = time.monotonic() + START_S
    while not _is_ready(health):
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(0.1)
        if process.returncode is not None or time.monotonic() > until_s:
            raise NotInstalled(f"Kueue does not start: {(plane.folder / 'kueue.log').read_text()[-500:]}")


def _is_ready(port: int) -> bool:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/readyz"):
            return True
    except OSError:
        return False


def _add_webhooks(plane: ControlPlane, port: int, authority: str) -> None:
    configurations = list(yaml.safe_load_all((FOLDER / "webhooks.yaml").read_text()))
    for one in configurations:
        kept = [
            hook for hook in one["webhooks"] if any(part in hook["clientConfig"]["service"]["path"] for part in HOOKS)
        ]
        for hook in kept:
            url = f"https://127.0.0.1:{port}{hook['clientConfig']['service']['path']}"
            hook["clientConfig"] = {"url": url, "caBundle": authority}
        one["webhooks"] = kept
    apply(plane, *configurations)


if __name__ == "__main__":
    try:
        build()
    except NotInstalled as why:
        sys.exit(str(why))
    except subprocess.TimeoutExpired:
        sys.exit(f"Kueue was not built within {BUILD_S:.0f} s: run this again, it continues where it stopped")
