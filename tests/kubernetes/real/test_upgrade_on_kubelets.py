"""Running pods survive an upgrade of the daemon."""

import os
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.releases import ROOT, for_live_upgrades, install, unpack_release
from support.e2e.upgrade_scenario import Scenario
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import CONFIG, VOLUMES, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster


@pytest.mark.full
@pytest.mark.safety
@pytest.mark.server
@for_live_upgrades()
def test_running_pods_finish(tmp_path: Path, version: str) -> None:
    unpack_release(version, tmp_path / "old")
    (tmp_path / "version").write_text(version)
    run_in_namespaces(__file__, tmp_path, limit_s=1500)


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    version = (directory / "version").read_text()
    with real_cluster(directory, 1) as plane:
        settings = f'image = "{PYTHON}"\nclaims = ["runs"]\nsecrets = ["*"]\n'
        daemon = configure_daemon(plane, directory, settings)
        for permissions in ("exec", "secrets"):
            plane.kubectl("apply", "-k", str(CONFIG / permissions))
        os.environ |= {"PYTHONPATH": str(directory / "site"), "FFD_ADDRESS": daemon.address}
        scenario = Scenario(
            "upgrade", lambda *arguments: [sys.executable, "-m", "ffd", *arguments], directory / "runs", "/runs"
        )
        install(directory / "old")
        anyio.run(daemon.start)
        scenario.start(version, resources={"cpus": 0.1}, volumes=VOLUMES)
        assert daemon.stop() == 0

        install(ROOT)
        anyio.run(daemon.start)
        scenario.check_copy()
        scenario.check_exec_and_stack()
        scenario.finish()
        assert daemon.stop() == 0


if __name__ == "__main__":
    main(Path(sys.argv[1]))
