"""Stops end on a real Slurm although a process cannot be killed. This waits for the real deadline of two minutes."""

import pytest
from support.freezer import frozen, needs_freezer
from support.slurm.slurm_user import slurm_user, until

pytestmark = [pytest.mark.full, needs_freezer]

GANG_SCRIPT = """
hostname > "$HOME/host.$FFD_ATTEMPT.$FFD_RANK"
test "$FFD_ATTEMPT" = 1 || exit 0
test "$FFD_RANK" = 0 || exec sleep 7001
until test -e "$HOME/crash"; do sleep 1; done
exit 3
"""


def sleeper(user, seconds):
    def find():
        return [each for each in user.cluster.processes() if each.command == ("sleep", seconds)]

    return until(find, "the task's process")[0].pid


def test_a_gang_restarts_elsewhere_and_a_job_script_is_cancelled():
    with slurm_user('[slurm]\npoll_ms = "2s"\nidle_ms = "10s"\n', ["UnkillableStepTimeout=600"]) as user:
        user.start_daemon()
        gang = {"gang": 2, "resources": {"gpus": 1}, "retry": {"max": 1, "backoff": "10ms"}, "run": GANG_SCRIPT}
        user.submit({"name": "gang", "tasks": {"t": gang}})
        user.submit({"name": "job", "tasks": {"t": {"sbatch": ["--mem=100M", "--wrap", "exec sleep 7002"]}}})
        with frozen(sleeper(user, "7001")), frozen(sleeper(user, "7002")):
            (user.home / "crash").touch()
            user.ffd("cancel", "job")
            until(lambda: "it waits for rank 1 on " in user.ffd("why", "gang/t"), "the stop")
            user.kill_daemon()
            user.start_daemon()

            assert user.wait("gang") == "succeeded"
            assert user.causes("gang") == {("t", 0): ["error", ""]}
            hosts = {path.name: path.read_text() for path in user.home.glob("host.*")}
            assert hosts["host.1.1"] not in (hosts["host.2.0"], hosts["host.2.1"])
            assert user.wait("job") == "cancelled"
            assert "is still completing" in (user.home / "daemon.log").read_text()

            user.kill_daemon()
            user.start_daemon()
            until(lambda: "rank 1 of a stopped task cannot be killed" in user.ffd("nodes", "-o", "json"), "the node")
        user.wait_until_nothing_is_left()
