"""Each checkpoint is scored on a real Slurm (see `evaluation_scenario`)."""

from functools import partial

import pytest
from support.e2e.evaluation_scenario import check_each_checkpoint
from support.e2e.incident_scenario import Site
from support.slurm.slurm_faults import settings
from support.slurm.slurm_user import slurm_user

pytestmark = [pytest.mark.full, pytest.mark.safety]

FIELDS = {"resources": {"gpus": 1, "cpus": 20}}  # too large for two on a node


@pytest.mark.timeout(900)
def test_each_checkpoint_of_the_final_history_is_scored():
    with slurm_user(settings("main")) as user:

        def crash():
            user.kill_daemon()
            user.start_daemon()

        user.start_daemon()
        run = partial(user.cluster.run, "ffd", env=user.env, check=False)
        check_each_checkpoint(Site(run, crash, user.home, str(user.home), FIELDS))
