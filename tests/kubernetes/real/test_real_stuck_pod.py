"""A task whose process cannot be killed moves to the other of two real kubelets, also if its node is lost."""

import json
import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

import anyio
import pytest
from support.forked_cli import run_ffd
from support.freezer import frozen, needs_freezer
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import kubelet_pid, real_cluster
from support.waiting import eventually

pytestmark = [pytest.mark.full, needs_freezer]

TASK = {"run": "test $FFD_ATTEMPT = 2 || exec sleep 7003", "resources": {"gpus": 8}}
NOT_READY = json.dumps({"status": {"conditions": [{"type": "Ready", "status": "False"}]}})


@pytest.mark.timeout(700)
@pytest.mark.parametrize("scenario", ["restart", "returning-nodes"])
def test_a_frozen_pod_closes_its_node_until_it_thaws(scenario: str, tmp_path: Path) -> None:
    (tmp_path / "scenario").write_text(scenario)
    run_in_namespaces(__file__, tmp_path, limit_s=600)


def task_pid() -> int:
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if path.read_bytes().split(b"\0")[:2] == [b"sleep", b"7003"]:
                return int(path.parent.name)
    return 0


def main(directory: Path) -> None:
    def ffd(*arguments: str) -> str:
        done = run_ffd("--address", daemon.address, *arguments)
        assert done.returncode == 0, done
        return done.stdout

    def health(node: str) -> tuple[str, list[str]]:
        page = json.loads(ffd("nodes", node, "-o", "json"))["node"]
        return page.get("state", "ready"), [problem["kind"] for problem in page.get("problems", ())]

    def start_task() -> str:
        """Submit the task, and return its node."""
        ffd("submit", str(directory / "w.json"))
        eventually(lambda: ffd("why", "w/t"), lambda text: "is running" in text)
        running = "--field-selector=status.phase=Running"
        return plane.kubectl("get", "pods", "-n", "ffd", running, "-o", "jsonpath={.items[0].spec.nodeName}")

    def lose_until_retried(node: str) -> None:
        os.kill(kubelet_pid(node), signal.SIGSTOP)
        plane.kubectl("patch", "node", node, "--subresource=status", "--patch", NOT_READY)
        eventually(lambda: ffd("why", "w"), lambda text: "succeeded" in text)
        assert health(node) == ("lost", ["lost-replica"])
        assert "degraded" not in ffd("daemon", "status")
        os.kill(kubelet_pid(node), signal.SIGCONT)

    def check_restart() -> None:
        start_task()
        with frozen(eventually(task_pid)):
            ffd("restart", "w/t")
            eventually(lambda: ffd("why", "w"), lambda text: "succeeded" in text, timeout_s=120)
            daemon.kill()
            anyio.run(daemon.start)
            assert "rank 0 of a stopped task cannot be killed" in ffd("nodes", "-o", "json")
        eventually(lambda: ffd("nodes"), lambda text: "cordoned" not in text)

    def check_returning_nodes() -> None:
        """Lose a node with a healthy process, and one with a frozen one. The quota has room for only one attempt."""
        plane.kubectl("create", "quota", "-n", "ffd", "gpus", "--hard=requests.nvidia.com/gpu=8")
        node = start_task()
        lose_until_retried(node)
        eventually(lambda: health(node), lambda found: found == ("ready", []))
        assert not task_pid()

        node = start_task()
        with frozen(eventually(task_pid)):
            lose_until_retried(node)
            eventually(lambda: health(node), lambda found: found == ("cordoned", ["lost-replica"]))
            daemon.kill()
            anyio.run(daemon.start)
            eventually(lambda: health(node), lambda found: found == ("cordoned", ["stuck-replica"]), timeout_s=120)
        eventually(lambda: health(node), lambda found: found == ("ready", []), timeout_s=120)
        eventually(lambda: not plane.kubectl("get", "pods", "-n", "ffd", "-o", "name"))

    with real_cluster(directory, 2) as plane:
        daemon = configure_daemon(plane, directory, f'image = "{BUSYBOX}"\npatience_ms = "30s"\nlost_ms = "2s"\n')
        anyio.run(daemon.start)
        try:
            (directory / "w.json").write_text(json.dumps({"name": "w", "tasks": {"t": TASK}}))
            scenarios = {"restart": check_restart, "returning-nodes": check_returning_nodes}
            scenarios[(directory / "scenario").read_text()]()
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
