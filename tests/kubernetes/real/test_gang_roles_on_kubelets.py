"""The long runs of the gang roles example on real kubelets. `test_real_nodes` runs two copies."""

import os
import sys
from pathlib import Path

import anyio
import pytest
from support.kubernetes.gang_role_scenario import check_example
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster

pytestmark = pytest.mark.server

SETTINGS = f'image = "{BUSYBOX}"\nclaims = ["runs"]\ntemplates.host.host_network = true\n'


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("scenario", ["twenty-copies", "host-network"])
def test_the_example_finishes(scenario: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SCENARIO", scenario)
    run_in_namespaces(__file__, tmp_path, limit_s=1500)


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    with real_cluster(directory, 2, has_node_addresses=True) as plane:
        daemon = configure_daemon(plane, directory, SETTINGS)
        anyio.run(daemon.start)
        try:
            if os.environ["SCENARIO"] == "host-network":
                plane.kubectl("label", "--overwrite", "namespace/ffd", "pod-security.kubernetes.io/enforce=privileged")
                check_example(plane, daemon, directory, 1, template="host")
            else:
                check_example(plane, daemon, directory, 20)
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
