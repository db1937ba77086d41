"""The guide's batch inference runs on a real Slurm (see `inference_scenario`)."""

from functools import partial

import pytest
from support.e2e.inference_scenario import check_on_cluster
from support.slurm.slurm_faults import settings
from support.slurm.slurm_user import slurm_user

pytestmark = [pytest.mark.full, pytest.mark.safety]

DEFAULTS = {"resources": {"cpus": 20}}  # too large for two on a node


@pytest.mark.timeout(900)
def test_workers_on_two_nodes_embed_every_shard():
    with slurm_user(settings("main")) as user:
        user.start_daemon()
        check_on_cluster(partial(user.ffd, timeout_s=700), user.home, str(user.home), DEFAULTS)
