"""The row for job scripts in the table of `tests/cli/test_what_was_submitted.py`, and edits behind a cache hit."""

import os
import time

import pytest
from support.e2e.late_changes import CHANGES, check_cell, make_change, write_project
from support.servers.slurm import UID
from support.slurm.slurm_user import slurm_user

pytestmark = pytest.mark.safety


@pytest.mark.full
def test_a_job_script_gets_what_was_submitted_or_a_message_names_what_it_reads_late():
    with slurm_user("") as user:
        user.env["SETTING"] = "new"
        user.start_daemon()
        user.occupy("--nodes=4", "--exclusive")
        messages = {}
        for change in CHANGES:
            directory = user.home / change
            write_project(directory, user.home / "gate")
            os.chown(directory, UID, -1)
            submit = f"cd {change} && ffd submit --name {change} --sbatch -- job.sh"
            messages[change] = user.cluster.run("sh", "-c", submit, env=user.env | {"SETTING": "old"}).stderr
            make_change(directory, change)
        time.sleep(1)  # Slurm reports when a job started in whole seconds.
        user.cluster.run("scancel", "--name=other", as_root=True)
        for change in CHANGES:
            assert user.wait(change) == "succeeded"
            check_cell(change, user.ffd("logs", change), messages[change] + user.ffd("why", change))
        check_recorded_reads(user)


def check_recorded_reads(user):
    task = {"run": "python3 -c 'open(\"rows\" + str(1))'", "cache": True}
    for content in ("old", "old", "new"):
        (user.home / "rows1").write_text(content)
        user.submit({"name": "cached", "tasks": {"t": task}})
        assert user.wait("cached") == "succeeded"
        assert ("was made before rows1 changed" in user.ffd("why", "cached")) == (content == "new")
