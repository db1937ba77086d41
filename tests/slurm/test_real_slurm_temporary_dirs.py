"""Tasks that follow each other in one job of a real Slurm do not find each other's temporary files."""

import pytest
from support.slurm.slurm_user import slurm_user, until

pytestmark = [pytest.mark.full, pytest.mark.safety]

SCRIPT = """[ -e $SLURM_TMPDIR/model ] || echo lr=${{ item }} >$SLURM_TMPDIR/model
echo $(cat $SLURM_TMPDIR/model) $TMPDIR >>~/results
"""


def test_each_task_starts_with_an_empty_slurm_tmpdir():
    with slurm_user("") as user:
        prolog, site, own = user.home / "prolog", user.home / "site", user.home / "own"
        user.cluster.run("mkdir", site, own)
        (site / "other").touch()
        prolog.write_text(f"#!/bin/sh\necho export SLURM_TMPDIR={site}\n")
        prolog.chmod(0o755)
        with (user.cluster.directory / "slurm.conf").open("a") as conf:
            print(f"TaskProlog={prolog}", file=conf)
        user.cluster.run("scontrol", "reconfigure", as_root=True)
        user.env["TMPDIR"] = own
        user.start_daemon()
        artifacts = {"model": {"path": "$SLURM_TMPDIR/model", "store": True}}
        task = {"inherit_env": True, "foreach": [1, 2, 3], "max_parallel": 1, "run": SCRIPT, "artifacts": artifacts}
        user.submit({"name": "sweep", "tasks": {"t": task}})
        assert user.wait("sweep") == "succeeded"
        assert (user.home / "results").read_text().splitlines() == [f"lr={lr} {own}" for lr in (1, 2, 3)]
        until(lambda: list(site.iterdir()) == [site / "other"], "the deletion of the attempts' directories")
