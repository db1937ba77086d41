"""`ffd restart` on two real kubelets."""

import sys
from functools import partial
from pathlib import Path

import anyio
import pytest
from support.e2e.restart_scenario import check_restarts
from support.forked_cli import run_ffd
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster

pytestmark = [pytest.mark.full, pytest.mark.safety]


@pytest.mark.timeout(700)
def test_pipeline_is_changed_while_it_trains(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=600)


def main(directory: Path) -> None:
    def crash() -> None:
        daemon.kill()
        anyio.run(daemon.start)

    def path_of(location: str) -> Path:
        path, claim = location.split(" on the volume claim ")
        return directory / claim / path

    with real_cluster(directory, 2) as plane:
        daemon = configure_daemon(plane, directory, f'image = "{PYTHON}"\ncheckpoint_claim = "runs"\n')
        anyio.run(daemon.start)
        try:
            check_restarts(partial(run_ffd, "--address", daemon.address), directory / "llm", crash, path_of)
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
