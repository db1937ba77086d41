"""The properties of the test cluster that the tests of the Slurm runtime rely on."""

import subprocess
import sys

import pytest
from support.servers.slurm import ADDRESSES, CHECKOUT, LOGIN, NODES, UID, Cluster, kill, slurm_cluster, until


@pytest.fixture(scope="module")
def cluster():
    with slurm_cluster() as started:
        yield started


@pytest.mark.full
def test_each_node_is_a_separate_host_with_gpus(cluster):
    cluster.run("touch", "/tmp/on-login")
    script = 'test ! -e /tmp/on-login && echo "$(hostname) $(hostname -i) $(id -u) $CUDA_VISIBLE_DEVICES"'
    output = cluster.run("srun", "--nodes=4", "--gres=gpu:2", "sh", "-c", script).stdout
    assert sorted(output.splitlines()) == [f"{node} {ADDRESSES[node]} {UID} 0,1" for node in NODES]


@pytest.mark.full
def test_a_node_can_be_disconnected(cluster):
    connect = (sys.executable, "-c", f"import socket; socket.create_connection(('{LOGIN}', 6817), 1)")
    cluster.set_connected("n3", False)
    assert cluster.run(*connect, host="n3", check=False).returncode == 1
    cluster.set_connected("n3", True)
    until(lambda: cluster.run(*connect, host="n3", check=False).returncode == 0, "a connection")


@pytest.mark.full
def test_a_job_survives_restarts_and_can_then_be_preempted(cluster):
    def sleepers():
        return [process for process in cluster.processes() if process.command == ("/bin/sleep", "600")]

    submit = ("sbatch", "--parsable", "--nodelist=n1", "--exclusive", "--no-requeue")
    cluster.run(*submit, "--partition=low", "--job-name=to-be-preempted", "--wrap=srun /bin/sleep 600")
    [sleeper] = until(sleepers, "the job")
    assert (sleeper.host, sleeper.uid) == ("n1", UID)
    cluster.run("scontrol", "shutdown", "slurmctld", as_root=True)  # saves its state, unlike SIGKILL
    until(lambda: not any(p.command[0].endswith("slurmctld") for p in cluster.processes()), "the shutdown")
    cluster.kill_service("n1")
    assert not any(p.host == "n1" and p.command[0].endswith("slurmd") for p in cluster.processes())
    for host in (LOGIN, "n1"):
        cluster.start_service(host)
    assert cluster.run("squeue", "--noheader", "--name=to-be-preempted", "--format=%T").stdout == "RUNNING\n"
    assert sleepers() == [sleeper]
    cluster.run(*submit, "--partition=high", "--wrap=true")
    until(lambda: not sleepers(), "the preemption")


@pytest.mark.full
def test_a_second_cluster_ends_when_its_owner_is_killed(cluster):
    script = (
        "from support.servers.slurm import slurm_cluster\n"
        "with slurm_cluster() as c: print(c.directory, flush=True); input()"
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", script], cwd=CHECKOUT / "tests", **pipes) as owner:
        second = Cluster(owner.stdout.readline().strip())
        assert {process.host for process in second.processes()} == set(ADDRESSES)
        kill(owner.pid)
    until(lambda: not second.directory.exists(), "the removal of the directory")
    assert second.processes() == []
    assert cluster.run("sinfo", "--noheader", "--partition=main", "--format=%D").stdout == "4\n"
