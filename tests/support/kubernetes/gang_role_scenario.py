"""Run config/examples/gang-roles.yaml and other gangs with services on the cluster of `real_nodes`.

The daemon must allow the claim `runs`, which holds the directory `runs` in the test's directory.
"""

import json
import os
import re
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

import ffd
from ffd.compiler.source import parse_source
from support.e2e.harness import RealDaemon
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.images import BUSYBOX, PYTHON
from support.waiting import eventually

EXAMPLE = Path(__file__).parents[3] / "config/examples/gang-roles.yaml"
WAIT_S = 180
VOLUMES = [{"claim": "runs", "mount": "/runs"}]


def submit(daemon: RealDaemon, directory: Path, document: dict[str, Any]) -> ffd.Run:
    (directory / "roles.json").write_text(json.dumps(document))
    return ffd.connect(daemon.address).submit(directory / "roles.json")


def example(**fields: Any) -> dict[str, Any]:
    """Return the example with GPUs, so that one copy fills two nodes. Its trainer waits for the file /runs/go."""
    document = parse_source(EXAMPLE.read_bytes(), EXAMPLE.name).mapping
    task = document["tasks"]["learn"]
    task |= {"image": PYTHON, "volumes": VOLUMES, **fields}
    trainer, rollout = task["roles"]["trainer"], task["roles"]["rollout"]
    trainer["resources"]["gpus"], rollout["resources"]["gpus"] = 8, 4
    trainer["run"] = f"touch /runs/started; until [ -e /runs/go ]; do sleep 0.2; done; {trainer['run']}"
    return document


def kill_one(*argv: str) -> None:
    for process in Path("/proc").glob("[0-9]*"):  # Only this cluster's processes are visible.
        with suppress(OSError):
            if (process / "cmdline").read_text().split("\0")[:-1] == list(argv):
                return os.kill(int(process.name), signal.SIGKILL)
    raise AssertionError(f"no process runs {argv}")


def pod_names(plane: ControlPlane) -> list[str]:
    return plane.kubectl("-n", "ffd", "get", "pods", "-o", "name").split()


def check_example(plane: ControlPlane, daemon: RealDaemon, directory: Path, copies_count: int, **fields: Any) -> None:
    """Submit copies to a cluster of two nodes, which fits one at a time, and kill a server of the first."""
    started, go = directory / "runs/started", directory / "runs/go"
    eventually(lambda: not pod_names(plane))  # Earlier workflows may still have pods.
    first, *others = (submit(daemon, directory, example(**fields)) for _ in range(copies_count))
    eventually(lambda: started.exists() or first.state == "failed", timeout_s=WAIT_S)
    assert started.exists(), (first.tasks, first.logs())
    labels = plane.kubectl("-n", "ffd", "get", "pods", "-l", "ffd/gang-role", "-o", "jsonpath={..ffd/gang-role}")
    assert sorted(labels.split()) == ["reward", "rollout", "rollout", "trainer"]
    kill_one("python3", "serve.py", "sample")
    go.touch()
    for run in (first, *others):
        assert run.wait(WAIT_S).state == "succeeded", (run.tasks, run.logs())
        assert run["learn"].outputs["word"] == "flowforge"
    log = first["learn"].logs()
    ports = re.findall(r"listens on port (\d+)", log)
    assert (len(ports), len(set(ports))) == (4, 3) and "restart 1 of 3" in log and "restart 2" not in log, log
    eventually(lambda: not pod_names(plane))
    started.unlink()
    go.unlink()


def check_without_python(daemon: RealDaemon, directory: Path, bare_image: str) -> None:
    """A service in an image that has only /busybox is probed, restarted and stopped."""
    crash_once = "[ -e $HOME/index.html ] || { echo hello > $HOME/index.html; exit 1; }"
    serve = ["/busybox", "sh", "-c", f"{crash_once}; exec /busybox httpd -f -p $FFD_PORT_http -h $HOME"]
    web = {"service": True, "ports": ["http"], "ready": {"port": "http", "path": "/"}, "restart": 1}
    roles = {
        "web": {"image": bare_image, "command": serve, **web},
        "client": {"image": BUSYBOX, "run": 'echo "page=$(wget -qO- http://$FFD_ADDRS_web_http/)" > $FFD_OUTPUT'},
    }
    run = submit(daemon, directory, {"tasks": {"bare": {"roles": roles, "outputs": {"page": "string"}}}})
    assert run.wait(WAIT_S).state == "succeeded" and run["bare"].outputs["page"] == "hello", (run.tasks, run.logs())
