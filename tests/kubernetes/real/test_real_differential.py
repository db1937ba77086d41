"""Compare random pipelines in pods on real nodes with their commands run by hand (see `tests/differential`).

The same cluster tests a relative `checkpoint.path`, with a checkpoint claim that both nodes share.
"""

import os
import sys
from pathlib import Path
from random import Random

import anyio
import pytest
from support.differential.by_hand import differences, run_by_hand
from support.differential.random_pipelines import SECRET, SECRET_VALUE, Features, random_pipeline, write_launchers
from support.differential.random_workflows import MAIN_FILE
from support.e2e.checkpoint_scenario import WAIT_S, check_checkpoint_paths, pairwise_cases
from support.kubernetes.images import BUSYBOX, PYTHON
from support.kubernetes.kubelet_scripts import run_in_namespaces, volume
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.kubernetes.shared_cluster import apply

import ffd

pytestmark = [pytest.mark.full, pytest.mark.safety]

SEEDS = range(*map(int, os.environ.get("FFD_SEEDS", "1 5").split()))  # the first seed, and the one after the last
# The default image has no Python.
SETTINGS = f'image = "{BUSYBOX}"\ncheckpoint_claim = "runs"\nclaims = ["data"]\nsecrets = ["*"]\n'
WITHOUT_WRAPPER = {
    "image": BUSYBOX,
    "workdir": "/ffd/home",
    "files": {"out/step": "1"},
    "run": 'echo "found=$(cat out/step)" >$FFD_OUTPUT; echo 2 >out/step; test $FFD_ATTEMPT = 2',
    "checkpoint": {"path": "out"},
    "retry": {"max": 1, "backoff": "1ms"},
    "outputs": {"found": "int"},
}


@pytest.mark.timeout(900)
def test_pods_resume_from_checkpoints_and_equal_runs_by_hand(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=800)


def main(directory: Path) -> None:
    with real_cluster(directory, 2) as plane:
        daemon = configure_daemon(plane, directory, SETTINGS)
        apply(plane, *volume(directory, "data"))
        secret, key = SECRET.split("/")
        plane.kubectl("create", "secret", "generic", "-n", "ffd", secret, f"--from-literal={key}={SECRET_VALUE}")
        anyio.run(daemon.start)
        try:
            check_checkpoints(ffd.connect(daemon.address), directory)
            check_pipelines(ffd.connect(daemon.address), directory)
        finally:
            daemon.stop()


def check_checkpoints(client: ffd.Daemon, directory: Path) -> None:
    plain = client.submit({"tasks": {"plain": WITHOUT_WRAPPER}})
    check_checkpoint_paths(client, directory / "project", pairwise_cases()[:6], image=PYTHON)
    assert plain.wait(WAIT_S, check=True)["plain"].outputs == {"found": 2}, plain.logs()


def check_pipelines(client: ffd.Daemon, directory: Path) -> None:
    common = {"is_local": False, "python": False, "image": PYTHON, "claim": "data"}
    pipelines = {seed: random_pipeline(Random(seed), Features(**common, sub_path=f"run-{seed}")) for seed in SEEDS}
    write_launchers((dataset := directory / "data/dataset") / "bin")
    runs = {}
    for seed, pipeline in pipelines.items():
        pipeline.write(directory / f"project-{seed}")
        runs[seed] = client.submit(directory / f"project-{seed}" / MAIN_FILE, **pipeline.given)
    for seed, run in runs.items():
        expected = run_by_hand(pipelines[seed], directory, dataset=dataset)
        assert run.wait(WAIT_S).state == "succeeded", (seed, run.tasks, run.logs())
        actual = {name: seen and run[name].outputs["seen"] for name, seen in expected.items()}  # None if it fails
        assert not (found := differences(actual, expected)), (seed, found)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
