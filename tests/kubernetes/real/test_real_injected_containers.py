"""Test injected containers, shared memory, volumes and failure causes on real kubelets."""

import json
import sys
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.daemon_runs import until_succeeded
from support.kubernetes.images import BUSYBOX, PYTHON
from support.kubernetes.kubelet_scripts import run_in_namespaces, volume
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.kubernetes.shared_cluster import apply, container, injecting

from ffd.client.client import Client
from ffd.plugins.runtime.launch import NO_BASH
from ffd.testing.polling import next_poll

pytestmark = pytest.mark.full

PATIENCE_S = 180
SETTINGS = f"""image = "{BUSYBOX}"
claims = ["*"]
run_claim = "runs"
checkpoint_claim = "runs"
templates.entrypoint.use_entrypoint = true
"""
SIDECAR = "trap exit TERM; sleep 99999 & wait"
INJECTED = {  # The containers that the webhook adds, by the name of the task.
    "sidecar": ("containers", [container("proxy", BUSYBOX, SIDECAR)]),
    "cut": ("initContainers", [container(name, BUSYBOX, "true") for name in "ab"]),
    "stopped": ("initContainers", [container("proxy", BUSYBOX, SIDECAR, restartPolicy="Always")]),
    "refused": ("initContainers", [container("vault", BUSYBOX, "exit 3")]),
}
SUCCEEDING = {
    "sidecar": {"run": "true", "foreach": [1, 2, 3], "resources": {"gpus": 8}},
    "claims": {
        "run": "touch $FFD_CHECKPOINT_DIR/a $FFD_RUN_DIR/b; test -f /all/$FFD_WORKFLOW/run/b",
        "checkpoint": True,
        "volumes": [{"claim": "runs", "mount": "/all"}],
    },
    "shm": {"run": "dd if=/dev/zero of=/dev/shm/x bs=1M count=100"},
    "memory": {"image": PYTHON, "resources": {"shm": "64Mi"}, "run": "python3 -c 'b\"x\" * (200 << 20)'"},
    "entrypoint": {"image": PYTHON, "template": "entrypoint", "run": 'test "$ACTIVATED" = yes'},
}
CUT = {"run": "printf text=%03500d 1 > $FFD_OUTPUT", "outputs": {"text": "string"}}
OVER_DISK = "dd if=/dev/zero of=$HOME/x bs=1M count=200; sleep 999"  # more than the task and its sidecar request
# The child of the script needs two seconds after SIGTERM, and then looks for the sidecar's process.
STOPPED = """sh -c 'trap "sleep 2; ps | grep -c [s]leep.99999$; exit" TERM; echo ready; sleep 999 & wait'; echo no"""


@pytest.mark.timeout(900)
def test_tasks_work_beside_injected_containers(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path)


def patch_for(pod: dict[str, Any]) -> list[dict[str, Any]]:
    name = pod["metadata"]["name"]
    return [
        {"op": "add", "path": f"/spec/{field}/-", "value": added}
        for task, (field, containers) in INJECTED.items()
        if f"-{task}-" in name
        for added in containers
    ]


def main(directory: Path) -> None:
    with real_cluster(directory, 2) as plane:
        daemon = configure_daemon(plane, directory, SETTINGS)
        missing = volume(directory, "missing")
        (directory / "missing").rmdir()
        missing[0]["spec"]["hostPath"] = {"path": str(directory / "missing"), "type": "Directory"}
        apply(plane, *missing)
        plane.kubectl("-n", "ffd", "wait", "--for=jsonpath={.status.phase}=Bound", "--timeout=90s", "pvc", "--all")
        with injecting(plane, patch_for):
            anyio.run(run_tasks, daemon)


async def run_tasks(daemon: RealDaemon) -> None:
    await daemon.start()
    async with daemon.client() as client:
        with anyio.fail_after(PATIENCE_S):
            await check_tasks(client)
    daemon.stop()


async def check_tasks(client: Client) -> None:
    async def submit(**tasks: Any) -> str:
        return str((await client.submit(json.dumps({"tasks": tasks}).encode())).workflow)

    async def failure_of(name: str) -> tuple[str, str]:
        async for _ in client.watch(name, token="0.0"):
            pass
        cause = (await client.why(name)).cause
        return cause.kind, cause.message

    full = await submit(full={"resources": {"disk": "10Mi"}, "run": OVER_DISK})
    refused, stopped = await submit(refused={"run": "true"}), await submit(stopped={"run": STOPPED})
    unmounted = await submit(unmounted={"run": "true", "volumes": [{"claim": "missing", "mount": "/d"}]})
    succeeding = await submit(**SUCCEEDING)
    cut = await submit(cut=CUT)
    log = b""
    async for batch in client.follow_log(stopped, "stopped"):
        log += b"".join(lines.data for lines in batch.lines).removeprefix(f"{NO_BASH}\n".encode())
        if log == b"ready\n":
            await client.cancel(stopped)
    assert log.startswith(b"ready\n") and b"\n1\n" in log and b"no" not in log, log
    await until_succeeded(client, succeeding)
    kind, message = await failure_of(cut)
    assert kind == "output" and "must be smaller than 3072 bytes" in message, (kind, message)
    kind, message = await failure_of(refused)
    assert (
        kind == "error"
        and "the init container vault, which the cluster added to the pod, exited with code 3" in message
    )
    while "Kubernetes reports" not in (headline := (await client.why(unmounted)).headline):
        await next_poll()
    assert "Kubernetes reports FailedMount: " in headline and "is not a directory" in headline, headline
    kind, message = await failure_of(full)
    assert kind == "error" and "more storage than it requested" in message, (kind, message)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
