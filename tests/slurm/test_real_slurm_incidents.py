"""A training run survives the common incidents on a real Slurm (see `incident_scenario`)."""

import sys
from functools import partial

import pytest
from support.e2e.incident_scenario import SETTINGS, Site, check_incidents
from support.slurm.slurm_faults import settings
from support.slurm.slurm_user import slurm_user

pytestmark = [pytest.mark.full, pytest.mark.safety]

FIELDS = {"resources": {"gpus": 1, "cpus": 20}}  # too large for two on a node


@pytest.mark.timeout(1200)
def test_a_run_keeps_its_nodes_and_ends_with_the_same_weights():
    with slurm_user(SETTINGS + settings("main")) as user:

        def crash():
            user.kill_daemon()
            user.start_daemon()

        def host_of(node):
            return node.partition(".")[0]

        user.start_daemon()
        run = partial(user.cluster.run, "ffd", env=user.env, check=False)
        check_incidents(Site(run, crash, user.home, str(user.home), FIELDS, sys.executable, host_of))
