"""A DDP program under the real torchrun survives the common incidents (see `incident_scenario`)."""

from functools import partial

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.incident_scenario import SETTINGS, Site, check_incidents
from support.forked_cli import run_ffd
from support.pytorch import pytorch_env as pytorch_env

pytestmark = [pytest.mark.server, pytest.mark.safety]


@pytest.mark.timeout(900)
@pytest.mark.full
def test_a_run_keeps_its_nodes_and_ends_with_the_same_weights(tmp_path_factory, pytorch_env):
    def crash():
        daemon.kill()
        anyio.run(daemon.start)

    directory = tmp_path_factory.mktemp("s")
    (directory / "ffd.toml").write_text(SETTINGS)
    daemon = RealDaemon(directory / "d", "--config", str(directory / "ffd.toml"), "--pretend", "4x1:H100")
    fields = {"resources": {"gpus": 1}, "env": pytorch_env}
    anyio.run(daemon.start)
    try:
        check_incidents(Site(partial(run_ffd, "--address", daemon.address), crash, directory, str(directory), fields))
    finally:
        daemon.stop()
