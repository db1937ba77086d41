"""A task's variables do not depend on whose terminal submitted the Slurm job that it lands in."""

import random

from ffd.host.variables import inheritable
from ffd.plugins.runtime.slurm.job_env import for_job, for_task

SET_ON_NODE = {"HOSTNAME": "node3", "TMPDIR": "/job/7", "SLURM_TMPDIR": "/job/7", "LOCAL_SCRATCH": "/nvme"}


def terminal(rng):
    names = rng.sample(["A", "B", "PATH", "TMPDIR", "SLURM_TMPDIR", "BASH_FUNC_module%%"], rng.randrange(6))
    return {"HOSTNAME": "login"} | {name: rng.choice(["", "x", "é\n="]) for name in names}


def test_a_task_gets_what_its_submitters_own_job_would_have():
    rng = random.Random(0)
    for _ in range(500):
        daemon, submitter = terminal(rng), terminal(rng)
        worker = for_job(daemon) | SET_ON_NODE
        assert inheritable(for_task(worker, submitter)) == submitter | SET_ON_NODE


def test_without_one_from_the_site_the_temporary_directory_is_the_submitters(tmp_path):
    worker = {"TMPDIR": "/first", "FFD_USER_TMPDIR": "/first"}
    assert for_task(worker, {"TMPDIR": str(tmp_path)})["TMPDIR"] == str(tmp_path)
    assert for_task(worker, {"TMPDIR": "/dev/null/unusable"})["TMPDIR"] == for_task(worker, {})["TMPDIR"] == "/tmp"
