"""A host of a real Slurm that lacks the tasks' mount is left alone, and returns by itself after its repair."""

import json

import pytest
from support.e2e.missing_mount import USERS, Runs
from support.slurm.slurm_user import slurm_user, until

pytestmark = [pytest.mark.full]

# The short rests last 5, 10, 20 and 40 seconds, and the long one 80.
SETTINGS = """
daemon.tokens_file = "tokens.toml"
scheduling.quarantine_ms = "50s"
[slurm]
idle_ms = "10s"
poll_ms = "2s"
[[slurm.pools]]
name = "main"
sbatch = ["--partition=main", "--exclude=n[2-3]"]
"""
DATA = "/tmp/shard"  # Each host has its own /tmp.


def jobs(user, state, field):
    """Return a field of squeue for each job in a state, by ID."""
    listing = user.cluster.run("squeue", "--noheader", f"--states={state}", f"--format=%i|%{field}").stdout
    return dict(line.split("|") for line in listing.split())


def until_excluded(user, count, hosts):
    """Wait until so many jobs are pending, all of which exclude exactly these hosts."""

    def excluded():
        lists = jobs(user, "PENDING", "x").values()
        return [sorted(user.cluster.run("scontrol", "show", "hostnames", each).stdout.split()) for each in lists]

    until(lambda: excluded() == [hosts] * count, f"{count} jobs that exclude {hosts}")


@pytest.mark.timeout(1200)
def test_a_host_without_the_mount_rests_and_returns_after_its_repair():
    with slurm_user(SETTINGS) as owner:

        def ffd(*arguments, user=""):
            login = {"FFD_TOKEN_FILE": owner.home / f"{user}.token"} if user else {}
            return owner.ffd(*arguments, env=owner.env | login)

        for name in USERS:
            token = ffd("daemon", "token", name, "--project", "*", "--config", owner.env["FFD_CONFIG"])
            (owner.home / f"{name}.token").write_text(token)
        owner.cluster.run("touch", DATA, host="n1")
        owner.start_daemon()
        runs = Runs(ffd, owner.home)
        runs.submit(13, {"resources": {"gpus": 8}, "env": {"SHARED": str(owner.home), "DATA": DATA}})
        until_excluded(owner, 2, ["n2", "n3"])
        running, queued = jobs(owner, "RUNNING", "N"), jobs(owner, "PENDING", "V")
        runs.start()

        # Short rests keep the allocation.
        node = runs.until_rest("short")["node"]
        assert node.startswith("n0.") and runs.until_rest("short", 4)["node"] == node
        assert jobs(owner, "RUNNING", "N") == running and owner.jobs_count() == 4

        # A long rest releases the host. Neither the queued jobs nor the new one get it.
        rest = runs.until_rest("long")
        assert rest["node"] == node
        until_excluded(owner, 3, ["n0", "n2", "n3"])
        assert list(jobs(owner, "RUNNING", "N").values()) == ["n1"]

        owner.kill_daemon()
        owner.start_daemon()
        [page] = [page for page in json.loads(ffd("nodes", "-o", "json")) if page["name"] == node]
        assert page["streak"]["rest_until_at_ms"] == rest["until_at_ms"]
        assert page["why"].startswith("its allocation has ended; 8 tasks in a row")
        until_excluded(owner, 3, ["n0", "n2", "n3"])

        # The oldest job has kept its place, and gets the repaired host.
        owner.cluster.run("touch", DATA, host="n0")
        runs.until_working(2)
        until_excluded(owner, 2, ["n2", "n3"])
        assert jobs(owner, "RUNNING", "N")[min(queued)] == "n0" and owner.jobs_count() == 5
        assert len(runs.finish()) == 8
