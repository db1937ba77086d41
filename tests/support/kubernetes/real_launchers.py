"""Run real Ray and MPI jobs on two real kubelets (`./dev test-recipes kubelet-launchers`).

    real_launchers.py DIRECTORY PACKAGES [TASK...]

PACKAGES has the virtual environment `ray`, with Ray and mpi4py, and a conda environment for each name in `MPIS`. The
pods mount it at the same path, so it must be on the file system of DIRECTORY.
The cluster's network namespace has no route to any other machine.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import anyio

import ffd
from support.e2e.launcher_scenario import OUT, WAIT_S, artifact_names, await_starts, stop_when_started
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import CONFIG
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster

MPIS = {"mpich-5": "mpich=5", "openmpi-5": "openmpi=5", "openmpi-4": "openmpi=4"}
TASK = "a_name_that_makes_the_host_names_of_its_2_pods_very_long"
FAILURES = {"mpi": "exit code 7", "ray": "Ray ended unexpectedly on rank 1"}
RAY_STATUS = ("python3", "-m", "ray.scripts.scripts", "status")
JOBS = """
import os, signal, socket, time, ffd

def describe(name):
    assert os.environ["KEY"] == "a secret"
    os.makedirs("out", exist_ok=True)
    open(f"out/{name}", "w").close()
    return [ffd.current().rank, socket.gethostname(), os.getuid()]

def with_mpi():
    from mpi4py.MPI import COMM_WORLD as world
    places = world.allgather(describe(world.rank))
    return {"places": places if world.rank == 0 else "not rank 0"}

def catch_stop():
    stops = []
    signal.signal(signal.SIGTERM, lambda *_: stops.append(1))
    def await_stop():
        while not stops:
            time.sleep(0.1)
        time.sleep(5)  # Open MPI's mpirun would have killed the process by now.
    return await_stop

def stop_mpi():
    from mpi4py.MPI import COMM_WORLD as world
    await_stop = catch_stop()
    if world.allreduce(1) and world.rank == 0:
        print("started")
    await_stop()
    if (count := world.allreduce(1)) and world.rank == 0:
        print("saved on", count)

def fail_mpi():
    from mpi4py.MPI import COMM_WORLD as world
    world.Abort(7) if world.rank == 3 else signal.pause()

def on_each_gpu(function):
    import ray
    ray.init()
    assert [node["Resources"]["GPU"] for node in ray.nodes()] == [5, 5]
    group = ray.util.placement_group([{"GPU": 2}] * 2, strategy="STRICT_SPREAD")
    options = [{"placement_group": group, "placement_group_bundle_index": n // 2} for n in range(4)]
    remote = ray.remote(num_cpus=0, num_gpus=1)(function)
    return lambda: ray.get([remote.options(**options[n]).remote(n) for n in range(4)])

def with_ray():
    return {"places": sorted(on_each_gpu(describe)())}

def stop_ray():
    save = on_each_gpu(describe)
    ffd.should_stop()  # This replaces the handler of `ray.init`.
    print("started")
    while not ffd.should_stop():
        time.sleep(0.1)
    print("saved on", len(save()))

def fail_ray():
    on_each_gpu(lambda n: ffd.current().rank == 1 and os.kill(os.getppid(), signal.SIGKILL))()
    signal.pause()
"""


def tasks_of(packages: Path) -> dict[str, Any]:
    """Return a task for each launcher. Five GPUs in a replica make a Ray gang span both nodes."""
    (site,) = packages.glob("ray/lib/python*/site-packages")
    env = {"PYTHONPATH": str(site), "TMPDIR": "/ffd/home"}  # The image has no /tmp.

    def task(launcher: str, prefix: Path, gpus: int) -> dict[str, Any]:
        return {
            "gang": {"replicas": 2, "launcher": launcher},
            "resources": {"gpus": gpus},
            "env": {**env, "PATH": f"/bin:{prefix}/bin", "LD_LIBRARY_PATH": f"{prefix}/lib"},
            "volumes": [{"claim": "runs", "mount": str(packages), "read_only": True}],
            "secrets": {"KEY": "mine"},
            "retry": 0,
            "timeout": {"run": f"{WAIT_S}s"},
        }

    mpi = {name: task("mpi", packages / f"conda-{name}", 2) for name in MPIS}
    return {"ray": task("ray", packages / "ray", 5), **mpi}


def submit(client: ffd.Daemon, project: Path, task: dict[str, Any]) -> ffd.Run:
    (project / "job.json").write_text(json.dumps({"code": ".", "tasks": {TASK: task}}))
    return client.submit(project / "job.json")


def check(client: ffd.Daemon, plane: ControlPlane, project: Path, name: str, task: dict[str, Any]) -> None:
    """Check one launcher's results and its grace period, and the outcome of a failed process and a deleted pod."""
    launcher, results = task["gang"]["launcher"], {"outputs": {"places": "json"}, "artifacts": OUT}
    run = submit(client, project, {**task, **results, "call": f"jobs:with_{launcher}"}).wait(WAIT_S)
    assert run.state == "succeeded", (name, run.tasks, run.logs()[-2500:])
    ranks, hosts, users = zip(*run[TASK].outputs["places"], strict=True)
    assert ranks == (0, 0, 1, 1) and len(set(hosts)) == 2 and 0 not in users, run[TASK].outputs
    assert artifact_names(run[TASK], project.parent / name) == ["0", "1", "2", "3"]
    print(f"{name} ran on {hosts[0]} and {hosts[2]}", flush=True)

    script = f"python3 -c 'import jobs; jobs.stop_{launcher}()'"
    run = submit(client, project, {**task, "run": script, "checkpoint": {"grace": "2m"}})
    await_starts(run, 1)
    if launcher == "ray":
        status = [sys.executable, "-m", "ffd.cli.main", "exec", f"{run.handle}/{TASK}", "--", *RAY_STATUS]
        result = subprocess.run(status, capture_output=True, text=True)
        assert "/10.0 GPU" in result.stdout, result
    plane.kubectl("delete", "pod", "-n", "ffd", "--wait=false", pod_of_rank_1(plane))
    log = stop_when_started(run, 2)  # The second attempt needs no `retry`, because the task is not at fault.
    assert log.count("saved on 4") == 2, log

    run = submit(client, project, {**task, "call": f"jobs:fail_{launcher}"}).wait(WAIT_S)
    assert FAILURES[launcher] in run.tasks[0]["reason"], (name, run.tasks, run.logs()[-2500:])
    print(f"{name} used its grace periods, and failed with: {run.tasks[0]['reason']}", flush=True)


def pod_of_rank_1(plane: ControlPlane) -> str:
    running = ("--field-selector=status.phase=Running", "--sort-by=.metadata.name", "-o", "name")
    return plane.kubectl("get", "pods", "-n", "ffd", *running).split()[-1].removeprefix("pod/")


def main(directory: Path, packages: Path, names: list[str]) -> None:
    with real_cluster(directory, 2, gpus_count=5) as plane:
        settings = f'image = "{PYTHON}"\nclaims = ["runs"]\ncheckpoint_claim = "runs"\nsecrets = ["mine"]\n'
        daemon = configure_daemon(plane, directory, settings)
        plane.kubectl("apply", "-k", str(CONFIG / "exec"))
        plane.kubectl("create", "secret", "generic", "-n", "ffd", "mine", "--from-literal=KEY=a secret")
        (project := directory / "project").mkdir()
        (project / "jobs.py").write_text(JOBS)
        os.environ["FFD_ADDRESS"] = daemon.address
        environments = [packages / "ray", *(packages / f"conda-{name}" for name in MPIS)]
        subprocess.run(["cp", "--archive", "--link", *environments, directory / "runs"], check=True)
        anyio.run(daemon.start)
        failed = []
        try:
            for name, task in tasks_of(packages).items():
                try:
                    if name in names or not names:
                        check(ffd.connect(daemon.address), plane, project, name, task)
                except AssertionError as error:  # The cluster took minutes to start, so check the other launchers too.
                    print(f"{name} failed: {error}", flush=True)
                    failed.append(name)
        finally:
            daemon.stop()
    assert not failed, f"these launchers failed: {', '.join(failed)}"


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:])
