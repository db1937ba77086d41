"""The guide's batch inference runs on two real kubelets (see `inference_scenario`)."""

import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.inference_scenario import check_on_cluster, install
from support.forked_cli import run_ffd
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import VOLUMES, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster

pytestmark = [pytest.mark.full, pytest.mark.safety]

KUBERNETES = f'image = "{PYTHON}"\nclaims = ["runs"]\nrun_claim = "runs"\n'


@pytest.mark.timeout(900)
def test_workers_on_two_nodes_embed_every_shard(tmp_path: Path) -> None:
    install()  # The cluster has no network.
    run_in_namespaces(__file__, tmp_path, limit_s=800)


def main(directory: Path) -> None:
    def ffd(*arguments: object) -> str:
        result = run_ffd("--address", daemon.address, *arguments)
        assert result.returncode == 0, result
        return result.stdout

    with real_cluster(directory, 2, gpus_count=1) as plane:
        daemon = configure_daemon(plane, directory, KUBERNETES)
        anyio.run(daemon.start)
        try:
            check_on_cluster(ffd, directory / "runs", "/runs", {"volumes": VOLUMES})
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
