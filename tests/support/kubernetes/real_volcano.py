"""Run the real Volcano scheduler against the test control plane, on the loopback interface.

The scheduler is built from source, which requires Go and about 6 CPU minutes. Its CRDs and default configuration come
from the same source tree. Run this command once to build it into the user's cache directory:

    PYTHONPATH=tests python -m support.kubernetes.real_volcano

Volcano's controllers and webhooks do not run. ffd needs neither, but tests must open their own queues:

    with ControlPlane(directory) as plane:
        start_volcano(plane)
        open_queue(plane, "research")
"""

import contextlib
import fcntl
import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from ffd.testing.ports import free_ports
from support.kubernetes.control_plane import CACHE, ControlPlane, NotInstalled
from support.kubernetes.real_kueue import BUILD_ENV, BUILD_S, FAST_BUILD, apply
from support.servers.lifecycle import responds

MODULE = "volcano.sh/volcano"
VERSION = "v1.14.1"
VOLCANO_DIR = CACHE / f"volcano-{VERSION}"
START_S = 120.0


def build(timeout_s: float = BUILD_S) -> None:
    """Build the scheduler unless it is already cached. Concurrent callers wait for the build."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(f"{VOLCANO_DIR}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if VOLCANO_DIR.exists():
            return
        if shutil.which("go") is None:
            raise NotInstalled("go, which builds Volcano, is not on the PATH")
        staging = VOLCANO_DIR.with_suffix(".new")
        shutil.rmtree(staging, ignore_errors=True)
        (staging / "kinds").mkdir(parents=True)
        download = ["go", "mod", "download", "-json", f"{MODULE}@{VERSION}"]
        sources = Path(json.loads(subprocess.check_output(download, cwd=staging))["Dir"])
        for path in (sources / "config/crd/volcano/bases").glob("*.yaml"):
            shutil.copyfile(path, staging / "kinds" / path.name)
        for name in ("go.mod", "go.sum", "installer/helm/chart/volcano/config/volcano-scheduler.conf"):
            shutil.copyfile(sources / name, staging / Path(name).name)
        # `go install` refuses modules with replace directives, and one of Volcano's points outside the module archive.
        go_mod = staging / "go.mod"
        subprocess.run(["go", "mod", "edit", f"-replace=volcano.sh/apis=volcano.sh/apis@{VERSION}", go_mod], check=True)
        command = ["go", "build", "-mod=mod", f"-modfile={go_mod}", *FAST_BUILD, "-o", str(staging / "vc-scheduler")]
        env = {**os.environ, **BUILD_ENV}
        subprocess.run([*command, "./cmd/scheduler"], cwd=sources, env=env, check=True, timeout=timeout_s)
        staging.rename(VOLCANO_DIR)


def start_volcano(plane: ControlPlane) -> None:
    """Start the scheduler with its default configuration. It runs until the control plane stops."""
    if not (VOLCANO_DIR / "vc-scheduler").exists():
        raise NotInstalled(
            "Volcano is not built; run `PYTHONPATH=tests python -m support.kubernetes.real_volcano` (about 6 minutes)"
        )
    kinds = str(VOLCANO_DIR / "kinds")
    plane.kubectl("apply", "--server-side", "-f", kinds)
    plane.until_established()
    open_queue(plane, "root")
    open_queue(plane, "default")
    (port,) = free_ports(1)
    command = [
        str(VOLCANO_DIR / "vc-scheduler"),
        f"--kubeconfig={plane.kubeconfig}",
        f"--scheduler-conf={VOLCANO_DIR / 'volcano-scheduler.conf'}",
        "--leader-elect=false",
        "--cache-dumper=false",
        "--enable-healthz",
        f"--healthz-address=127.0.0.1:{port}",
    ]
    process = plane.run("volcano", command, cwd=plane.directory, env={**os.environ, "DEBUG_SOCKET_DIR": "."})
    deadline_s = time.monotonic() + START_S
    while not responds(f"http://127.0.0.1:{port}/healthz"):
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(0.1)
        if process.returncode is not None or time.monotonic() > deadline_s:
            raise NotInstalled(f"Volcano failed to start: {(plane.directory / 'volcano.log').read_text()[-500:]}")


def open_queue(plane: ControlPlane, name: str, capability: dict[str, str] | None = None) -> None:
    """Create a queue and mark it open, as Volcano's queue controller would."""
    spec = {"weight": 1, **({"capability": capability} if capability else {})}
    queue = {"apiVersion": "scheduling.volcano.sh/v1beta1", "kind": "Queue", "metadata": {"name": name}, "spec": spec}
    apply(plane, queue)
    status = json.dumps({"status": {"state": "Open"}})
    plane.kubectl("patch", "queues.scheduling.volcano.sh", name, "--subresource=status", "--type=merge", "-p", status)


if __name__ == "__main__":
    try:
        build()
    except NotInstalled as error:
        sys.exit(str(error))
    except subprocess.TimeoutExpired:
        sys.exit(f"Volcano was not built within {BUILD_S:.0f} s; run this command again to resume the build")
