"""`ffd restart` on a real Slurm."""

from functools import partial

import pytest
from support.e2e.restart_scenario import check_restarts
from support.slurm.slurm_faults import SMALL, settings
from support.slurm.slurm_user import slurm_user

pytestmark = [pytest.mark.full, pytest.mark.safety]


@pytest.mark.timeout(600)
def test_pipeline_is_changed_while_it_trains():
    with slurm_user(settings("main")) as user:

        def crash():
            user.kill_daemon()
            user.start_daemon()

        user.start_daemon()
        run = partial(user.cluster.run, "ffd", env=user.env, check=False)
        check_restarts(run, user.home / "llm", crash, resources=SMALL)
