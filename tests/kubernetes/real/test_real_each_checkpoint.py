"""Each checkpoint is scored on two real kubelets (see `evaluation_scenario`)."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path

import anyio
import pytest
from support.e2e.evaluation_scenario import check_each_checkpoint
from support.e2e.incident_scenario import Site
from support.forked_cli import run_ffd
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster

pytestmark = [pytest.mark.full, pytest.mark.safety]

KUBERNETES = f'image = "{PYTHON}"\nclaims = ["runs"]\ncheckpoint_claim = "runs"\n'
FIELDS = {"resources": {"gpus": 1}, "volumes": [{"claim": "runs", "mount": "/runs"}]}


@pytest.mark.timeout(900)
def test_each_checkpoint_of_the_final_history_is_scored(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=600)


def main(directory: Path) -> None:
    def crash() -> None:
        daemon.kill()
        anyio.run(daemon.start)

    with real_cluster(directory, 2, gpus_count=1) as plane:
        daemon = configure_daemon(plane, directory, KUBERNETES)
        anyio.run(daemon.start)
        run = partial(run_ffd, "--address", daemon.address)
        try:
            check_each_checkpoint(Site(run, crash, directory / "runs", "/runs", FIELDS))
        finally:
            print(run("describe", "each").stdout, run("logs", "each").stdout)  # shown on failure
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
