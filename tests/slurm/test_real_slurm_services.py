"""Restarts and hangs of services on a real Slurm (see `service_scenario`)."""

import sys
from functools import partial

import pytest
from support.e2e.incident_scenario import Site
from support.e2e.service_scenario import Scenario
from support.slurm.slurm_faults import SMALL, settings
from support.slurm.slurm_user import slurm_user

pytestmark = pytest.mark.full


@pytest.mark.timeout(900)
def test_restarts_and_hangs_are_reported() -> None:
    with slurm_user(settings("main")) as user:
        user.start_daemon()
        run = partial(user.cluster.run, "ffd", env=user.env, check=False)
        site = Site(run, user.kill_daemon, user.home, str(user.home), {"resources": SMALL}, sys.executable)
        Scenario(site, user.kill_daemon, user.start_daemon, "0.0.0.0").check_all()
