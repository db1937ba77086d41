"""`ffd shell -- COMMAND` tries a job that waits for the GPUs of a real Slurm."""

from functools import partial

import pytest
from support.e2e.trial_scenario import Trials
from support.slurm.slurm_faults import SMALL, settings
from support.slurm.slurm_user import slurm_user, until


@pytest.mark.full
@pytest.mark.server
def test_a_waiting_job_is_tried_without_gpus() -> None:
    with slurm_user('[daemon]\nruntime = "slurm"\n' + settings("main")) as user:
        user.start_daemon()
        user.cluster.run("sbatch", "--job-name=other", "--nodes=4", "--gres=gpu:8", "--mem=100M", "--wrap=sleep 900")
        until(lambda: user.cluster.run("squeue", "-h", "--name=other", "--states=RUNNING").stdout, "the other job")
        project = user.home / "project"
        project.mkdir()
        trials = Trials(partial(user.cluster.command, "ffd", env=user.env), project)
        trials.submit("job", resources={**SMALL, "gpus": 1})
        trials.check_offered_trial("job")
        trials.check_timeout("job")
        user.ffd("cancel", "job")
        user.cluster.run("scancel", "--name=other")
        user.wait_until_nothing_is_left()
