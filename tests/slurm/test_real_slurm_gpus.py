"""GPU numbers and lost GPUs on a real Slurm, with stand-ins for the GPU driver."""

import json

import pytest
from support.gpus.stand_in_machine import StandInMachine, uuid_of
from support.slurm.slurm_user import slurm_user, until

SCRIPT = """
echo $CUDA_VISIBLE_DEVICES ${CUDA_DEVICE_ORDER-} $FFD_GPU_UUIDS >>seen
[ $FFD_ATTEMPT != 1 ] || { sed -i 4s/ok/reset/ gpus; exit 1; }
"""


@pytest.mark.full
def test_a_task_gets_slurms_numbers_and_leaves_an_allocation_whose_gpu_is_lost():
    with slurm_user('[slurm]\nidle_ms = "5s"\npoll_ms = "2s"\n') as user:
        machine = StandInMachine(user.home, user.cluster.run("printenv", "PATH", env=user.env).stdout.strip())
        machine.set_states("ok " * 8)
        user.env |= machine.env
        user.occupy("--nodes=4", "--gres=gpu:3")
        user.start_daemon()
        user.submit({"name": "lost", "tasks": {"t": {"run": SCRIPT, "resources": {"gpus": 2}}}})
        ended = until(lambda: user.events("lost", "attempt.ended"), "the first attempt")
        assert ended[0]["data"]["cause"]["message"] == f"exit code 1: GPU 3 ({uuid_of(3)}) needs a reset"
        user.cluster.run("scancel", "--name=other", as_root=True)  # The next allocation gets other GPUs.
        assert user.wait("lost") == "succeeded"
        assert user.causes("lost")["t", 0] == ["gpu-error", ""]
        first, second = (user.home / "seen").read_text().splitlines()
        assert first == f"3,4 PCI_BUS_ID {uuid_of(3)},{uuid_of(4)}"
        assert second.startswith("GPU-") and uuid_of(3) not in second


@pytest.mark.full
@pytest.mark.timeout(400)
def test_tasks_avoid_a_host_whose_cuda_has_stopped_working_or_wait_for_it():
    def submit(name, replicas):
        user.submit({"name": name, "tasks": {"t": {"run": "true", "gang": replicas, "resources": {"gpus": 8}}}})

    def sick_nodes():
        nodes = json.loads(user.ffd("nodes", "-o", "json"))
        return [node["name"] for node in nodes if "CUDA has stopped working" in node["why"]]

    def advised_nodes():
        advice = " ".join(user.ffd("why", "forced").split())
        return [node for node in sick_nodes() if f"ffd nodes uncordon {node}" in advice]

    with slurm_user('[slurm]\nidle_ms = "8s"\npoll_ms = "2s"\n') as user:
        machine = StandInMachine(user.home, user.cluster.run("printenv", "PATH", env=user.env).stdout.strip())
        machine.set_states("ok " * 8)
        machine.set_cuda(delay_ms=2_500)
        user.env |= machine.env
        user.start_daemon()
        submit("healthy", 4)
        assert user.wait("healthy") == "succeeded"
        first_host = json.loads(user.ffd("nodes", "-o", "json"))[0]["name"].rpartition(".")[0]
        until(lambda: not user.jobs(), "the end of the allocation")

        machine.set_cuda()
        fault = machine.cuda_file.with_suffix(f".cuda.{first_host}")
        fault.write_text("803")
        submit("moved", 1)
        until(sick_nodes, "the first host's problem")
        assert user.wait("moved") == "succeeded" and user.causes("moved")["t", 0] == [""]
        until(lambda: not user.jobs(), "the end of the allocations")

        submit("forced", 4)
        until(sick_nodes, "the same problem in the next job")
        user.kill_daemon()
        user.start_daemon()  # If this outlasts `idle_ms`, a new job starts, whose nodes have new names.
        (node,) = until(advised_nodes, "the advice")
        user.ffd("nodes", "uncordon", node)
        assert user.wait("forced") == "succeeded" and "GPU driver problem" in user.ffd("why", "forced")
        until(lambda: not user.jobs(), "the end of the allocation")

        submit("patient", 4)
        until(sick_nodes, "the problem")
        jobs_count = user.jobs_count()
        fault.unlink()
        assert user.wait("patient") == "succeeded" and user.causes("patient")["t", 0] == [""]
        assert user.jobs_count() == jobs_count, "the gang must keep its allocation"
        assert first_host in user.ffd("nodes", "--failures")
