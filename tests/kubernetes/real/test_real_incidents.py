"""A training run survives the common incidents on three real kubelets (see `incident_scenario`)."""

import shutil
import sys
from functools import partial
from pathlib import Path

import anyio
import numpy
import pytest
from support.e2e.incident_scenario import SETTINGS, Site, check_incidents
from support.forked_cli import run_ffd
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster

pytestmark = [pytest.mark.full, pytest.mark.safety]

KUBERNETES = f'image = "{PYTHON}"\nclaims = ["runs"]\ncheckpoint_claim = "runs"\n'
FIELDS = {
    "resources": {"gpus": 1},
    "volumes": [{"claim": "runs", "mount": "/runs"}],
    "env": {"PYTHONPATH": "/runs/site"},
}


@pytest.mark.timeout(1200)
def test_a_run_keeps_its_nodes_and_ends_with_the_same_weights(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=900)


def main(directory: Path) -> None:
    def crash() -> None:
        daemon.kill()
        anyio.run(daemon.start)

    with real_cluster(directory, 3, gpus_count=1) as plane:
        daemon = configure_daemon(plane, directory, KUBERNETES + SETTINGS)
        for package in Path(numpy.__file__).parents[1].glob("numpy*"):  # The image has no packages.
            shutil.copytree(package, directory / "runs" / "site" / package.name)
        anyio.run(daemon.start)
        try:
            run = partial(run_ffd, "--address", daemon.address)
            check_incidents(Site(run, crash, directory / "runs", "/runs", FIELDS, "python3"))
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
