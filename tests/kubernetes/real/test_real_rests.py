"""A real kubelet that lacks the tasks' mount is left alone, and returns by itself after its repair."""

import json
import os
import sys
import time
from pathlib import Path

import anyio
import pytest
from support.e2e.missing_mount import USERS, Runs
from support.forked_cli import run_ffd
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import VOLUMES, run_in_namespaces, volume
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import kubelet_pid, real_cluster
from support.waiting import eventually

pytestmark = [pytest.mark.full, pytest.mark.server]

BROKEN, HEALTHY = "127.0.0.1", "127.0.0.2"
SETTINGS = f"""image = "{BUSYBOX}"
claims = ["runs", "data"]
pending_ms = "45s"
[scheduling]
quarantine_ms = "150s"
"""
FIELDS = {
    "resources": {"gpus": 1},
    "volumes": [*VOLUMES, {"claim": "data", "mount": "/data"}],
    "env": {"SHARED": "/runs", "DATA": "/data/shard"},
}


@pytest.mark.timeout(1200)
def test_a_node_without_the_mount_rests_and_returns_after_its_repair(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=900)


def mount_point(node: str) -> Path:
    """Return the path of a node's own /run/data."""
    return Path(f"/proc/{kubelet_pid(node)}/root/run/data")


def add_data_claim(plane: ControlPlane, directory: Path) -> None:
    items = volume(directory, "data")
    items[0]["spec"]["hostPath"] = {"path": "/run/data", "type": "Directory"}
    (directory / "data.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    plane.kubectl("apply", "-f", str(directory / "data.json"))
    mount_point(HEALTHY).mkdir()
    (mount_point(HEALTHY) / "shard").touch()


def check_missing_directory(runs: Runs) -> None:
    """Check that a pod whose host path does not exist has a launch failure. Its run is retried, and so is not lost."""
    runs.submit(2, FIELDS)
    [end] = eventually(
        lambda: [end for name in runs.names for end in runs.events("attempt.ended", name)], timeout_s=180
    )
    assert end["cause"]["kind"] == "launch" and "/run/data is not a directory" in end["cause"]["message"], end


def check_empty_directory(plane: ControlPlane, runs: Runs) -> list[str]:
    """Check that a node with an empty mount point gets one pod between rests. Return the runs that it has failed."""
    mount_point(BROKEN).mkdir()
    runs.submit(7, FIELDS)
    runs.start()
    rest = runs.until_rest("short", 2)
    assert rest["node"] == BROKEN
    (mount_point(BROKEN) / "shard").touch()

    listings = []
    selector = f"--field-selector=spec.nodeName!={HEALTHY},status.phase!=Failed"
    while time.time() * 1000 < rest["until_at_ms"]:
        listings.append(plane.kubectl("get", "pods", "-n", "ffd", selector, "-o", "name"))
        time.sleep(2)
    assert set(listings[1:-1]) == {""}, listings  # The first and the last may overlap with a task.

    runs.until_working(2)
    return runs.finish()


def main(directory: Path) -> None:
    def ffd(*arguments: object, user: str = "") -> str:
        login = {"FFD_TOKEN_FILE": f"{directory}/{user}.token"} if user else {}
        result = run_ffd(*arguments, env=os.environ | login | {"FFD_ADDRESS": daemon.address})
        assert result.returncode == 0, result
        return result.stdout

    with real_cluster(directory, 2, gpus_count=1, with_python=False) as plane:
        daemon = configure_daemon(plane, directory, SETTINGS)
        add_data_claim(plane, directory)
        for name in USERS:
            token = ffd("daemon", "token", name, "--project", "*", "--config", directory / "ffd.toml")
            (directory / f"{name}.token").write_text(token)
        anyio.run(daemon.start)
        try:
            runs = Runs(ffd, directory / "runs")
            check_missing_directory(runs)
            failed = check_empty_directory(plane, runs)
            assert len(failed) == 5, failed
            assert "in a row" in ffd("why", failed[-1])
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
