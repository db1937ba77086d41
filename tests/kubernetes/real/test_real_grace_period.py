"""The whole program gets its grace period in real pods, with and without the task wrapper and the sidecar."""

import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.grace_scenario import FORMS, TRAIN, check_all_save, write_workflow
from support.e2e.launcher_scenario import stop_when_started
from support.e2e.stateful_loader import install, stateful_tasks
from support.forked_cli import run_ffd
from support.kubernetes.images import PYTHON, _pack
from support.kubernetes.kubelet_scripts import VOLUMES, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import programs, real_cluster

import ffd

pytestmark = [pytest.mark.full, pytest.mark.safety]

BARE = "docker.io/test/bare:1"  # It has no /bin/sh.
# A program that handles the signal keeps its workers, as a data loader needs.
WORKERS = "import subprocess; worker = subprocess.Popen(['sleep', '600'])" + TRAIN.replace(
    "import colorsys", "assert worker.poll() is None"
)


@pytest.mark.timeout(1200)
def test_every_form_saves_in_a_pod(tmp_path: Path) -> None:
    install()  # The cluster has no network.
    run_in_namespaces(__file__, tmp_path)


def main(directory: Path) -> None:
    def cli(*arguments: object) -> str:
        return run_ffd("--address", daemon.address, *arguments).stdout

    def delete_pods() -> None:
        plane.kubectl("-n", "ffd", "delete", "pods", "--all", "--wait=false")

    _pack(directory / "bare.tar", BARE, {"busybox": programs() / "bin/busybox"}, {})
    settings = f'image = "{PYTHON}"\nclaims = ["runs"]\ncheckpoint_claim = "runs"\n'
    forms = FORMS | {"workers": {"command": ["python3", "-c", WORKERS, "workers"]}}
    forms["tee"] = {"command": ["sh", "-c", "python3 train.py tee | tee /dev/null; echo went on"]}
    forms["piped"] = {"run": "sh job.sh piped | tee /dev/null"}
    forms["substitution"] = {"run": "echo went on $(python3 train.py substitution 3>&1 >&2)"}
    small = {"resources": {"cpus": 0.05}}
    with real_cluster(directory, 1) as plane:
        daemon = configure_daemon(plane, directory, settings)
        anyio.run(daemon.start)
        try:
            check_all_save(cli, write_workflow(directory / "wrapped", forms, code=".", defaults=small))
            on_volume = {**small, "volumes": VOLUMES, "workdir": "/runs/plain"}
            check_all_save(cli, write_workflow(directory / "runs/plain", forms, defaults=on_volume), delete_pods)
            stateful = stateful_tasks(directory / "runs", "/runs")
            check_all_save(cli, write_workflow(directory / "runs/stateful", stateful, defaults=on_volume))
            script = "trap 'echo saved; exit' TERM; echo started; /busybox sleep 600 & wait"
            bare = {"t": {**small, "image": BARE, "command": ["/busybox", "sh", "-c", script]}}
            run = ffd.connect(daemon.address).submit(write_workflow(directory / "bare", bare))
            assert "saved" in stop_when_started(run, 1)
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
