"""`ffd shell -- COMMAND` tries a job that waits for GPUs on a real kubelet."""

import signal
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.trial_scenario import Trials
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import CONFIG, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster

pytestmark = pytest.mark.full

SETTINGS = f'image = "{PYTHON}"\nclaims = ["runs"]\ncheckpoint_claim = "runs"\n'


@pytest.mark.timeout(900)
def test_a_waiting_job_is_tried_without_gpus(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=600)


def main(directory: Path) -> None:
    with real_cluster(directory, 1) as plane:
        daemon = configure_daemon(plane, directory, SETTINGS)
        plane.kubectl("apply", "-k", str(CONFIG / "exec"))
        project = directory / "project"
        project.mkdir()
        name = "waiting"
        anyio.run(daemon.start)
        trials = Trials(lambda *rest: [sys.executable, "-m", "ffd", "--address", daemon.address, *rest], project)
        try:
            trials.submit(name, resources={"gpus": 64})  # The node has fewer.
            trials.check_offered_trial(name)
            trials.check_timeout(name)
            trials.check_signal(name, signal.SIGINT)
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
