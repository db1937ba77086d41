"""Compare a Python workflow in pods on real nodes with plain Python (see `tests/differential/test_python_forms.py`)."""

import sys
from pathlib import Path

import anyio
import pytest
from support.differential.python_forms import check_forms
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster

import ffd

pytestmark = [pytest.mark.full, pytest.mark.safety]


@pytest.mark.timeout(900)
def test_pods_give_the_results_of_plain_calls(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=800)


def main(directory: Path) -> None:
    with real_cluster(directory, 2) as plane:
        daemon = configure_daemon(plane, directory, f'image = "{PYTHON}"\n')
        anyio.run(daemon.start)
        try:
            check_forms(ffd.connect(daemon.address), directory / "forms", seed=0)
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
