"""A hung gang names the awaited rank on three real kubelets (see `hang_scenario`)."""

import sys
from functools import partial
from pathlib import Path

import anyio
import pytest
from support.e2e.hang_scenario import ENDINGS, check_hang
from support.e2e.incident_scenario import Site
from support.forked_cli import run_ffd
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import CONFIG, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster

pytestmark = pytest.mark.full

KUBERNETES = f'image = "{PYTHON}"\nclaims = ["runs"]\ncheckpoint_claim = "runs"\n'
FIELDS = {"resources": {"gpus": 1}}


@pytest.mark.timeout(900)
def test_the_awaited_node_is_replaced(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=600)


def main(directory: Path) -> None:
    with real_cluster(directory, 3, gpus_count=1) as plane:
        daemon = configure_daemon(plane, directory, KUBERNETES)
        plane.kubectl("apply", "-k", str(CONFIG / "exec"))
        anyio.run(daemon.start)
        try:
            run = partial(run_ffd, "--address", daemon.address)
            for ending in ENDINGS:
                check_hang(Site(run, daemon.kill, directory / "runs", "/runs", FIELDS, "python3"), ending)
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
