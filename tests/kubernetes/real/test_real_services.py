"""Restarts and hangs of services on real kubelets, with and without the sidecar (see `service_scenario`)."""

import sys
from functools import partial
from pathlib import Path

import anyio
import pytest
from support.e2e.incident_scenario import Site
from support.e2e.service_scenario import CRASH, Scenario
from support.forked_cli import run_ffd
from support.kubernetes.gang_role_scenario import VOLUMES
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import CONFIG, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster

pytestmark = pytest.mark.full

SETTINGS = f'image = "{PYTHON}"\nclaims = ["runs"]\nsecrets = ["*"]\n'
FIELDS = {"resources": {"gpus": 1, "cpus": 0.2}, "volumes": VOLUMES}  # one replica on each node


@pytest.mark.timeout(1200)
def test_restarts_and_hangs_are_reported(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=900)


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    with real_cluster(directory, 2, gpus_count=1) as plane:
        daemon = configure_daemon(plane, directory, SETTINGS)
        plane.kubectl("apply", "-k", str(CONFIG / "exec"))
        plane.kubectl("-n", "ffd", "create", "secret", "generic", "hub", "--from-literal=key=s3cr3t-value")
        anyio.run(daemon.start)
        try:
            run = partial(run_ffd, "--address", daemon.address)
            site = Site(run, daemon.kill, directory / "runs", "/runs", FIELDS, "python3")
            scenario = Scenario(site, daemon.kill, partial(anyio.run, daemon.start), "0.0.0.0")
            scenario.check_all()
            scenario.check_secret("hub/key", f"{CRASH}***")
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
