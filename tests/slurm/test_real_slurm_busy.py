"""On a busy or restricted Slurm cluster, a task starts no later and holds no more GPUs than a job of its own."""

import time

import pytest
from support.servers.slurm import ACCOUNTING
from support.slurm.slurm_faults import PROLOGUE, SMALL, WAIT, closed_gate, waiting_replicas
from support.slurm.slurm_user import slurm_user, until

IDLE_S = 5
SETTINGS = f'[slurm]\nidle_ms = "{IDLE_S}s"\npoll_ms = "2s"\n'


def gated(gpus_count, **fields):
    return {"run": PROLOGUE + WAIT, "resources": SMALL | {"gpus": gpus_count}, **fields}


def running(user, count, attempt=1):
    """Wait until exactly `count` replicas with this attempt number are at the gate, and return them."""

    def found():
        replicas = sorted(each for each in waiting_replicas(user) if each.attempt == attempt)
        return len(replicas) == count and replicas

    return until(found, f"{count} replicas")


def queue(user, field):
    return user.cluster.run("squeue", "--me", "--noheader", f"--format={field}").stdout.split()


@pytest.mark.full
def test_a_sweep_uses_scattered_gpus_and_a_cpu_task_does_not_keep_them():
    score = {"run": "while squeue --me -o %b | grep -q gpu; do sleep 1; done", "needs": ["sweep"], "resources": SMALL}
    with slurm_user(SETTINGS) as user:
        user.occupy("--nodes=4", "--gres=gpu:7")
        user.start_daemon()
        with closed_gate(user):
            user.submit({"name": "busy", "tasks": {"sweep": gated(1, foreach=[*range(12)]), "score": score}})
            running(user, 4)
        assert user.wait("busy") == "succeeded"


@pytest.mark.full
def test_jobs_adapt_to_the_limits_of_a_qos():
    with slurm_user(SETTINGS, ACCOUNTING) as user:
        limits = "MaxTRESPerUser=gres/gpu=4", "MinTRESPerJob=gres/gpu=1", "MaxWall=12:00:00", "MaxSubmitJobsPerUser=6"
        user.cluster.set_qos(*limits, "Flags=DenyOnLimit")
        assert "reached this machine" in " ".join(user.ffd("doctor", "--runtime", "slurm", check=False).split())
        user.start_daemon()
        with closed_gate(user):
            tasks = {"sweep": gated(1, foreach=[*range(12)]), "score": gated(0, needs=["sweep"])}
            user.submit({"name": "qos", "tasks": tasks})
            running(user, 4)
            assert set(queue(user, "%P,%l")) == {"main,12:00:00"}
        assert user.wait("qos") == "succeeded"


@pytest.mark.full
@pytest.mark.parametrize("wait", [{}, {"wait": "8s"}])
def test_an_elastic_gang_starts_on_the_free_nodes(wait):
    with slurm_user(SETTINGS) as user:
        user.occupy("--gres=gpu:1")
        user.start_daemon()
        with closed_gate(user):
            user.submit({"name": "elastic", "tasks": {"t": gated(8, gang={"replicas": 4, "min": 2, **wait})}})
            running(user, 3)
        assert user.wait("elastic") == "succeeded"


@pytest.mark.full
def test_a_task_does_not_start_in_an_allocation_that_is_about_to_end():
    with slurm_user(f'{SETTINGS}[[slurm.pools]]\nname = "short"\nsbatch = ["--partition=short"]\n') as user:
        user.start_daemon()
        user.submit({"name": "late", "tasks": {"a": {"run": "sleep 30"}, "b": {"run": "sleep 30", "needs": ["a"]}}})
        assert user.wait("late") == "succeeded"
        assert user.causes("late") == {("a", 0): [""], ("b", 0): [""]}


@pytest.mark.full
def test_a_gang_keeps_its_job_during_a_backoff_and_a_pause_and_replaces_an_avoided_node():
    task = gated(8, gang=2, checkpoint={"grace": "1s"}, retry={"max": 1, "backoff": f"{4 * IDLE_S}s"})
    task["run"] = f'[ "$FFD_ATTEMPT" != 1 ] || exit 1\n{task["run"]}'
    with slurm_user(SETTINGS) as user:
        user.start_daemon()
        with closed_gate(user):
            user.submit({"name": "held", "tasks": {"t": task}})
            running(user, 2, attempt=2)
            user.ffd("restart", "held/t", "--pause")
            time.sleep(2 * IDLE_S)
            user.ffd("resume", "held")
            kept, avoided = running(user, 2, attempt=3)
            assert user.jobs_count() == 1
            user.ffd("restart", "held/t", "--without", f"{avoided.host}.{avoided.job}")
            jobs = {each.host: each.job for each in running(user, 2, attempt=4)}
            assert avoided.host not in jobs and jobs[kept.host] == kept.job
            until(lambda: queue(user, "%D") == ["1", "1"], "the release of the avoided node")
        assert user.wait("held") == "succeeded"
        user.wait_until_nothing_is_left()
