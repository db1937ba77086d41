"""A hung gang names the awaited rank on a real Slurm (see `hang_scenario`)."""

import sys
from functools import partial

import pytest
from support.e2e.hang_scenario import ENDINGS, check_hang
from support.e2e.incident_scenario import Site
from support.slurm.slurm_faults import settings
from support.slurm.slurm_user import slurm_user

pytestmark = pytest.mark.full

SETTINGS = settings("main").replace('idle_ms = "10s"', 'idle_ms = "5m"')  # keeps the spare node
FIELDS = {"resources": {"gpus": 1, "cpus": 20}}  # too large for two on a node


@pytest.mark.timeout(600)
def test_the_awaited_node_is_replaced() -> None:
    with slurm_user(SETTINGS) as user:
        user.start_daemon()
        run = partial(user.cluster.run, "ffd", env=user.env, check=False)
        for ending in ENDINGS:
            check_hang(Site(run, user.kill_daemon, user.home, str(user.home), FIELDS, sys.executable), ending)
